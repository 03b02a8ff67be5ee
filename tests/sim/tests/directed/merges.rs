//! Ranges that merge, while clients read and write at every level and nodes fail.

mod automatic;
mod faults;
mod long_reads;
mod storm;

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{join, try_join};
use latitude_client::wire::command::Operation;
use latitude_client::{EntryValue, Level, RangeId, Reason, Scan, TypedValue, wire};
use latitude_range::Merging;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use latitude_types::{KeyspaceId, Timestamp};
use tokio::time::{Instant, sleep};

use super::script::{SECOND, Script, command, get, layout, play, put, regions, split_at};
use super::transactions::{add, commit, counters};
use super::watches::watcher::Watcher;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// The attempt to merge in each of a node's ranges of the keyspace, in key order.
fn stages(cluster: &Cluster, node: u32) -> Vec<Option<Merging>> {
    let mut metas = cluster.metas(node);
    metas.retain(|meta| meta.keyspace >= KeyspaceId::FIRST_USER);
    metas.sort_by_key(|meta| meta.span.clone());
    metas.into_iter().map(|meta| meta.merging).collect()
}

fn is_frozen(cluster: &Cluster, node: u32) -> bool {
    matches!(stages(cluster, node)[..], [Some(Merging::Frozen(_)), Some(Merging::Frozen(_))])
}

impl Script {
    /// Makes one call that merges the range of a key with the next one.
    async fn try_merge(&self, key: &str) -> Result<wire::MergeRangesReply> {
        let range_id = self.range_of(key).await?.range_id;
        Ok(self
            .host
            .client
            .admin()
            .merge_ranges(wire::MergeRangesRequest { range_id, ..Default::default() })
            .await?)
    }

    async fn merge(&self, key: &str) -> Result<()> {
        let reply = self.try_merge(key).await?;
        ensure!(!reply.has_more, "{}", reply.waits_for);
        Ok(())
    }

    async fn range_count(&self) -> Result<usize> {
        Ok(self.host.client.admin().ranges(KEYSPACE).await?.len())
    }

    /// Waits until each of three nodes has this many ranges of the keyspace, none is frozen, and all replicas are equal.
    async fn until_ranges(&self, count: usize) -> Result<()> {
        let holds = move |cluster: &mut Cluster| {
            let has_them = |node| {
                let stages = stages(cluster, node);
                stages.len() == count
                    && stages.iter().all(|stage| stage.and_then(Merging::freeze).is_none())
            };
            (1..=3).all(has_them) && cluster.replicas_differ().is_none()
        };
        self.until("all nodes have the same ranges", holds).await
    }

    async fn metric(&self, node: u32, name: &str) -> Result<u32> {
        let metrics =
            self.host.client.admin().diagnose(latitude_client::NodeId(node)).await?.metrics;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.context("the metric is missing")?.parse()?)
    }
}

fn increment(key: &'static str) -> Operation {
    Operation::CounterAdd(wire::CounterAdd { key: key.into(), amount: 1, ..Default::default() })
}

/// Repeats requests until `done` is set. Returns the number of rounds, and the time of the slowest request.
async fn repeat(
    done: &Cell<bool>,
    mut send: impl AsyncFnMut(&'static str) -> Result<()>,
) -> Result<(i64, Duration)> {
    let (mut rounds, mut slowest) = (0, Duration::ZERO);
    while !done.get() {
        for key in ["a", "x"] {
            let began = Instant::now();
            send(key).await?;
            slowest = slowest.max(began.elapsed());
        }
        rounds += 1;
        sleep(ms(10)).await;
    }
    Ok((rounds, slowest))
}

/// Merges the first range with the next between two pauses, and then sets `done`.
async fn merge_then(script: &Script, done: &Cell<bool>) -> Result<()> {
    sleep(SECOND).await;
    script.merge("a").await?;
    sleep(SECOND).await;
    done.set(true);
    Ok(())
}

#[test]
fn rows_expiries_and_the_results_of_writes_survive_a_merge() {
    play(layout(1, 3), split_at(&["m"]), async |script| {
        script.strict().put("a", "1").await?;
        script.strict().with_ttl(8 * SECOND).put("y", "2").await?;
        let birth = Timestamp::from_unix_ms(script.host.unix_ms()).0;
        let id =
            wire::OperationId { birth, client: vec![7; 16].into(), sequence: 1, answered_below: 1 };
        let first = wire::Command { id: Some(id), ..command(Level::Strict, put("x", "first")) };
        script.host.send(1, first.clone()).await?;
        script.strict().put("x", "second").await?;
        script.merge("a").await?;
        script.until_ranges(1).await?;

        script.host.send(2, first).await?;
        let rows = async || anyhow::Ok(script.strict().scan(Scan::prefix("")).await?.value.rows);
        let values = Vec::from_iter(rows().await?.into_iter().map(|row| row.value));
        ensure!(values == ["1", "second", "2"], "{values:?}");
        sleep(8 * SECOND).await;
        ensure!(rows().await?.len() == 2);
        Ok(())
    });
}

#[test]
fn no_write_fails_during_a_merge_and_no_causal_one_waits() {
    let far = (ms(40), ms(40));
    play(
        Layout { far, snapshots: Layout::small(2).snapshots, ..regions(2) },
        counters(),
        async move |script| {
            let (done, [near, ..]) = (Cell::new(false), script.nearest_first().await);
            let session = script.host.client.keyspace(KEYSPACE).with_level(Level::Causal);
            session.add("a", 0).await?;
            let causal = repeat(&done, async |key| {
                session.add(key, 1).await?;
                Ok(session.counter(key).await.map(drop)?)
            });
            let eventual = repeat(&done, async |key| {
                Ok(script.send(near % 3 + 1, Level::Eventual, increment(key)).await.map(drop)?)
            });
            let strict =
                repeat(&done, async |key| Ok(script.strict().add(key, 1).await.map(drop)?));
            let (causal, eventual, strict, ()) = try_join!(
                Box::pin(causal),
                Box::pin(eventual),
                Box::pin(strict),
                Box::pin(merge_then(script, &done))
            )?;
            eprintln!("causal {causal:?}, strict {strict:?}");
            ensure!(causal.1 < 2 * far.0 && strict.1 < ms(1200));
            sleep(SECOND).await;
            for key in ["a", "x"] {
                ensure!(
                    script.strict().counter(key).await?.value == causal.0 + eventual.0 + strict.0
                );
            }
            script.until_ranges(1).await
        },
    );
}

#[test]
fn transfers_between_the_halves_commit_whole_during_a_merge() {
    play(regions(3), counters(), async |script| {
        for key in ["a", "b", "c"] {
            script.strict().add(key, 10_000).await?;
        }
        let done = &Cell::new(false);
        // No two transfers share a key, so only the merge could abort one.
        let pairs = [(1, "a", "x"), (2, "b", "y"), (3, "c", "z")];
        let transfers = pairs.map(|(node, from, to)| {
            repeat(done, async move |_| {
                let transfer = wire::Command { timeout_ms: 10_000, ..commit(vec![add(from, -1), add(to, 1)]) };
                let reply = script.host.send(node, transfer).await?;
                ensure!(matches!(&reply.result, Some(wire::reply::Result::Commit(result)) if result.applied), "{reply:?}");
                Ok(())
            })
        });
        let reads = repeat(done, async |_| {
            let rows =
                script.strict().scan_entries(Scan::prefix("").snapshot()).await?.value.entries;
            let sum = |entry: &latitude_client::Entry| match entry.value {
                EntryValue::Typed(TypedValue::Counter(sum)) => sum,
                _ => 0,
            };
            ensure!(rows.iter().map(sum).sum::<i64>() == 30_000, "{rows:?}");
            Ok(())
        });
        let (rounds, ..) = try_join!(
            futures::future::try_join_all(transfers),
            Box::pin(reads),
            Box::pin(merge_then(script, done))
        )?;
        for ((.., to), (rounds, _)) in pairs.into_iter().zip(rounds) {
            ensure!(script.strict().counter(to).await?.value == 2 * rounds);
        }
        script.until_ranges(1).await
    });
}

/// Nodes with an old directory divide the transaction at the bound that has gone.
#[test]
fn a_coordinator_without_the_merged_record_joins_its_parts() {
    play(layout(4, 3), counters(), async |script| {
        script.strict().add("a", 5).await?;
        let transfer = async {
            script
                .until("a range is frozen", |cluster| {
                    (1..=3).any(|node| is_frozen(cluster, node) || stages(cluster, node).len() == 1)
                })
                .await?;
            anyhow::Ok(script.host.send(2, commit(vec![add("a", -3), add("x", 3)])).await?)
        };
        script.on(|cluster| (1..=3).for_each(|node| cluster.slow_disk(node, ms(40)))).await;
        let (reply, ()) = try_join!(Box::pin(transfer), Box::pin(script.merge("a")))?;
        ensure!(
            matches!(&reply.result, Some(wire::reply::Result::Commit(result)) if result.applied),
            "{reply:?}"
        );
        ensure!(script.strict().counter("x").await?.value == 3);
        Ok(())
    });
}

#[test]
fn a_watch_reports_every_write_in_order_across_a_merge() {
    for level in [Level::Sequential, Level::Causal] {
        play(layout(5, 3), split_at(&["m"]), async move |script| {
            let mut watcher = Watcher::open(script, 1, level).await?;
            let (done, mut written) = (Cell::new(false), Vec::new());
            let writes = async {
                repeat(&done, async |key| {
                    let value = written.len().to_string();
                    script.strict().put(key, value.clone()).await?;
                    written.push(format!("{key}={value}"));
                    sleep(ms(100)).await;
                    Ok(())
                })
                .await?;
                anyhow::Ok(script.strict().put("z", "end").await?)
            };
            let (mut events, ..) = try_join!(
                Box::pin(watcher.up_to("z=end")),
                Box::pin(writes),
                Box::pin(merge_then(script, &done))
            )?;
            events.pop();
            ensure!(events == written, "{events:?}");
            Ok(())
        });
    }
}

#[test]
fn a_paused_watch_of_an_idle_half_resumes_although_the_other_half_was_swept() {
    play(layout(6, 3), split_at(&["m"]), async |script| {
        script.strict().put("x", "old").await?;
        let open = async |start: &'static str, end: Option<&'static str>| {
            let (start, end) = (start.into(), end.map(Into::into));
            let request =
                wire::WatchRequest { keyspace: KEYSPACE.into(), start, end, ..Default::default() };
            let mut watcher = Watcher::resume(script, 1, request).await?;
            watcher.until(|watcher| watcher.caught_up).await?;
            anyhow::Ok(watcher.close())
        };
        let (left, right) = (open("", Some("m")).await?, open("m", None).await?);
        script.strict().put("a", "1").await?;
        script.strict().delete("a").await?;
        script.age("a").await?;
        script.merge("a").await?;
        script.strict().put("y", "new").await?;
        let events = Watcher::resume(script, 2, right).await?.up_to("y=new").await?;
        ensure!(events.len() == 1, "{events:?}");
        Watcher::resume(script, 2, left).await?.up_to("reset").await.map(drop)
    });
}

#[test]
fn a_session_forgets_the_halves_once_every_node_has_replaced_them() {
    play(layout(7, 3), split_at(&["m"]), async |script| {
        let right = RangeId(script.range_of("x").await?.range_id);
        let mut write = command(Level::Strict, put("x", "1"));
        write.set_receipt(wire::ReceiptDetail::Full);
        let token = script.host.send(1, write).await?.token;
        script.merge("a").await?;
        let read = wire::Command { token, ..command(Level::Causal, get("x")) };
        sleep(8 * SECOND).await;
        let reply = script.host.send(3, read).await?;
        ensure!(
            matches!(&reply.result, Some(wire::reply::Result::Get(found)) if found.value.is_some())
        );
        let is_forgotten =
            move |cluster: &mut Cluster| (1..=3).all(|node| !cluster.has_report(node, right));
        script.until("the right half is retired", is_forgotten).await?;
        let again = wire::MergeRangesRequest { range_id: right.0, ..Default::default() };
        let error = script.host.client.admin().merge_ranges(again).await.unwrap_err();
        ensure!(error.reason == Reason::ArgumentInvalid, "{error}");
        Ok(())
    });
}

#[test]
fn the_command_merges_a_whole_keyspace_except_at_the_bounds_of_homes() {
    let home =
        wire::Home { prefix: "h".into(), region: "eu".into(), survive: wire::Survive::Zone as i32 };
    let keyspace = wire::CreateKeyspaceRequest {
        homes: vec![home],
        ..split_at(&["b", "c", "d", "hm", "p", "q", "r"])
    };
    play(
        Layout { rebalance: true, distinct_zones: true, ..layout(8, 4) },
        keyspace,
        async |script| {
            let admin = script.host.client.admin();
            let request = |dry_run| wire::MergeRangesRequest {
                keyspace: KEYSPACE.into(),
                range_id: 0,
                dry_run,
            };
            let preview = admin.merge_ranges(request(true)).await?;
            ensure!(
                (preview.merged, preview.ranges, script.range_count().await?) == (7, 3, 10),
                "{preview:?}"
            );
            while admin.merge_ranges(request(false)).await?.has_more {}
            let mut starts =
                Vec::from_iter(admin.ranges(KEYSPACE).await?.into_iter().map(|range| range.start));
            starts.sort();
            ensure!(starts == ["", "h", "i"], "{starts:?}");
            let refused = script.try_merge("a").await.unwrap_err().to_string();
            ensure!(refused.contains("a home begins or ends between them"), "{refused}");
            Ok(())
        },
    );
}

#[test]
fn a_home_that_is_set_during_a_merge_gets_its_bounds() {
    for delay in (0..200).step_by(40) {
        play(
            Layout { rebalance: true, distinct_zones: true, ..layout(9, 3) },
            split_at(&["m"]),
            async move |script| {
                let admin = script.host.client.admin();
                let set_home = async {
                    sleep(ms(delay)).await;
                    let (prefix, region) = ("m".into(), "eu".into());
                    admin
                        .set_home(
                            KEYSPACE,
                            wire::Home { prefix, region, survive: wire::Survive::Zone as i32 },
                        )
                        .await
                };
                let (_, set) = join!(Box::pin(script.try_merge("a")), Box::pin(set_home));
                set?;
                sleep(2 * SECOND).await;
                ensure!(
                    script.range_of("m").await?.start == "m" && script.range_count().await? == 3
                );
                Ok(())
            },
        );
    }
}

#[test]
fn no_range_merges_before_the_upgrade_is_finished() {
    play(Layout { founding_level: Some(9), ..layout(10, 3) }, split_at(&["m"]), async |script| {
        let refused = script.try_merge("a").await.unwrap_err().to_string();
        ensure!(refused.contains("upgrade finish"), "{refused}");
        script.split("t").await
    });
}
