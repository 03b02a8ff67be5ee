//! The spare follower of a node with eight busy ranges rests, unless a client needs it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use futures::future::try_join_all;
use latitude_client::{Level, NodeId, wire};
use latitude_sim::Layout;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use tokio::time::{Instant, sleep, sleep_until};

use super::script::{SECOND, Script, play, split_at};

const MS: Duration = Duration::from_millis(1);
/// The first keys of the ranges, so that some node leads eight.
const KEYS: &str = "a b c d e f g h i j k l m n o p q r s t u v";
/// The time between two writes to a range.
const PACE: Duration = Duration::from_millis(20);

/// Eight ranges with the same leader.
struct Ranges<'a> {
    script: &'a Script,
    keys: Vec<&'static str>,
    leader: u32,
    /// The follower that completes the quorums, because the spare one is farther away.
    near: u32,
    spare: u32,
}

fn with_ranges(seed: u64, test: impl AsyncFnOnce(Ranges<'_>) -> Result<()> + 'static) {
    let layout = Layout { tick: 2 * MS, near: (2 * MS, 2 * MS), ..Layout::small(seed) };
    let all: Vec<_> = KEYS.split(' ').collect();
    let keyspace = split_at(&all[1..]);
    play(layout, keyspace, async move |script| {
        let mut led = [Vec::new(), Vec::new(), Vec::new()];
        for key in all {
            led[script.range_of(key).await?.leader as usize - 1].push(key);
        }
        let most = (1..=3u32).zip(led).max_by_key(|(_, keys)| keys.len());
        let (leader, keys) = most.context("there is no node")?;
        let (spare, near) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        script.on(move |cluster| cluster.delay(leader, spare, 6 * MS)).await;
        test(Ranges { script, keys: keys[..8].to_vec(), leader, near, spare }).await
    });
}

impl Ranges<'_> {
    /// Writes to the first `count` ranges. Returns the longest latency.
    async fn write(&self, count: usize, duration: Duration) -> Result<Duration> {
        let (until, strict) = (Instant::now() + duration, &self.script.strict());
        let writers = self.keys[..count].iter().map(|key| async move {
            let mut longest = Duration::ZERO;
            while Instant::now() < until {
                let began = Instant::now();
                strict.put(*key, "v").await?;
                longest = longest.max(began.elapsed());
                sleep_until(began + PACE).await;
            }
            anyhow::Ok(longest)
        });
        Ok(try_join_all(writers).await?.into_iter().max().unwrap_or_default())
    }

    /// Runs `work` once all eight ranges have been busy for half a second.
    async fn under_load<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let later = async {
            sleep(SECOND / 2).await;
            work.await
        };
        tokio::select! {
            biased;
            done = later => done,
            written = self.write(8, 10 * SECOND) => anyhow::bail!("the load has ended: {written:?}"),
        }
    }

    /// The number of batches for resting followers, after the last rest has ended.
    async fn batches(&self) -> Result<u64> {
        sleep(SECOND / 5).await;
        let text = self.script.host.client.admin().diagnose(NodeId(self.leader)).await?.metrics;
        let value =
            text.lines().find_map(|line| line.strip_prefix("latitude_spare_batches_total "));
        Ok(value.context("the metric is missing")?.parse()?)
    }
}

#[test]
fn a_follower_rests_from_eight_busy_ranges_on_and_replaces_one_that_loses_power() {
    with_ranges(1, async |ranges| {
        let Ranges { script, leader, near, .. } = ranges;
        let before = ranges.batches().await?;
        ranges.write(7, SECOND / 2).await?;
        assert_eq!(ranges.batches().await?, before);

        let address = format!("node-{leader}:7400");
        let status = ranges.under_load(async { Ok(script.host.client.status_of(&address).await?) });
        let health = Box::pin(status).await?.health.context("the node is in no cluster")?;
        ensure!(health.healthy() && health.needed.is_empty(), "{health:?}");
        let batches = ranges.batches().await? - before;
        ensure!(batches >= 16, "{batches} batches");

        let crash = async {
            sleep(SECOND / 2).await;
            script.on(move |cluster| cluster.crash(near, Crash::PowerLost)).await;
        };
        let longest = futures::join!(ranges.write(8, SECOND), crash).0?;
        ensure!(longest < 100 * MS, "a write took {longest:?}");
        Ok(())
    });
}

#[test]
fn reads_and_causal_writes_do_not_wait_for_the_end_of_a_rest() {
    with_ranges(2, async |ranges| {
        let host = &ranges.script.host;
        let [at_leader, at_spare] =
            [ranges.leader, ranges.spare].map(|node| host.client_behind(node).keyspace(KEYSPACE));
        let requests = async {
            for (key, level) in ranges.keys.iter().zip([Level::Sequential, Level::Causal].repeat(2))
            {
                let key = format!("{key}/read");
                at_spare.clone().with_level(Level::Strict).put(key.as_str(), "v").await?;
                let began = Instant::now();
                let read = at_spare.clone().with_level(level).get(key.as_str()).await?;
                let took = began.elapsed();
                ensure!(read.value.is_some() && took <= 40 * MS, "{level:?} took {took:?}");
            }
            // A hidden write requests its causes within 50 ms.
            let reader = at_spare.clone().with_level(Level::Causal).without_session();
            for key in &ranges.keys[4..] {
                let effect = format!("{key}/effect");
                at_leader.clone().with_level(Level::Strict).put(*key, "cause").await?;
                at_leader.clone().with_level(Level::Causal).put(effect.as_str(), "v").await?;
                let began = Instant::now();
                while reader.get(effect.as_str()).await?.value.is_none() {
                    ensure!(began.elapsed() <= 80 * MS, "{effect} is still hidden");
                }
            }
            Ok(())
        };
        ranges.under_load(Box::pin(requests)).await?;
        ensure!(ranges.batches().await? > 0, "no follower has rested");
        Ok(())
    });
}

#[test]
fn the_followers_of_a_watched_range_do_not_rest() {
    with_ranges(3, async |ranges| {
        let request = wire::WatchRequest { keyspace: KEYSPACE.into(), ..Default::default() };
        let mut frames = ranges.script.host.watch(ranges.spare, request).await?;
        while !frames.next().await.context("the watch has ended")??.caught_up {}
        let before = ranges.batches().await?;
        // The rate is above that of prompt commits, which end after 0.7 s.
        ranges.write(8, 3 * SECOND / 2).await?;
        assert_eq!(ranges.batches().await?, before);
        Ok(())
    });
}

#[test]
fn a_resting_follower_gets_the_end_of_a_transaction_early() {
    with_ranges(4, async |ranges| {
        let Ranges { script, spare, .. } = ranges;
        let strict = &script.strict();
        let at_spare = script.host.client_behind(spare).keyspace(KEYSPACE);
        let reader = at_spare.with_level(Level::Eventual).without_session();
        let transactions = async {
            for pair in ranges.keys.chunks(2) {
                let keys = &[0, 1].map(|index| format!("{}/locked", pair[index]));
                let transaction = strict.transaction(|tx| async move {
                    for key in keys {
                        tx.put(strict, key.as_str(), "v");
                    }
                    Ok(())
                });
                transaction.await?;
                let began = Instant::now();
                while reader.get(keys[1].as_str()).await?.value.is_none() {
                    ensure!(began.elapsed() <= 50 * MS, "{keys:?} are not applied");
                }
            }
            Ok(())
        };
        ranges.under_load(Box::pin(transactions)).await?;
        ensure!(ranges.batches().await? > 0, "no follower has rested");
        Ok(())
    });
}
