//! A watch at a follower does not wait for the leader's batches, unless its range has many writes.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use futures::future::try_join_all;
use latitude_client::wire;
use latitude_sim::Layout;
use latitude_sim::workload::KEYSPACE;
use tokio::time::{Instant, sleep, sleep_until};

use super::script::{SECOND, Script, play, split_at};

const MS: Duration = Duration::from_millis(1);

/// The median time by which the events at a node follow the replies to their puts. It omits the first second of
/// puts, because batching resumes only 400 ms after the last prompt entry.
async fn median_delay(script: &Script, node: u32, per_second: u32) -> Result<Duration> {
    let request = wire::WatchRequest { keyspace: KEYSPACE.into(), ..Default::default() };
    let mut frames = script.host.watch(node, request).await?;
    while !frames.next().await.context("the watch has ended")??.caught_up {}
    sleep(SECOND / 10).await;

    let (began, keys) = (Instant::now(), &script.strict());
    let puts = (0..2 * per_second).map(|number| async move {
        sleep_until(began + SECOND * number / per_second).await;
        keys.put(number.to_string(), "v").await?;
        anyhow::Ok(Instant::now())
    });
    let events = async {
        let mut arrivals = Vec::new();
        while arrivals.len() < 2 * per_second as usize {
            let frame = frames.next().await.context("the watch has ended")??;
            arrivals.extend(frame.events.iter().map(|_| Instant::now()));
        }
        Ok(arrivals)
    };
    let (replies, arrivals) = futures::try_join!(try_join_all(puts), events)?;
    let delays = arrivals.into_iter().zip(replies).map(|(event, reply)| event - reply);
    let mut delays: Vec<_> = delays.skip(per_second as usize).collect();
    delays.sort();
    Ok(delays[delays.len() / 2])
}

#[test]
fn a_watched_follower_gets_each_commit_at_once_up_to_300_writes_a_second() {
    play(Layout { near: (MS, MS), ..Layout::small(1) }, split_at(&[]), async |script| {
        let [_, follower, _] = script.nodes_of("k").await?;
        let prompt = median_delay(script, follower, 200).await?;
        let batched = median_delay(script, follower, 800).await?;
        assert!(prompt <= 4 * MS && batched > 8 * MS, "{prompt:?} and {batched:?}");
        Ok(())
    });
}
