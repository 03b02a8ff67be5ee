//! Watches of the same keys at one node, which share their polls.

use anyhow::{Context, Result};
use futures::TryStreamExt;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use latitude_client::{Level, NodeId, Transaction, Watch, wire};
use latitude_consistency::Token;
use latitude_sim::Cluster;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use tokio::time::sleep;

use super::long_logs;
use super::watcher::Watcher;
use crate::directed::script::{POLL_INTERVAL, SECOND, Script, layout, play, split_at};

async fn shared_events(script: &Script, node: u32) -> Result<usize> {
    let text = script.host.client_of(node).admin().diagnose(NodeId(node)).await?.metrics;
    let count =
        text.lines().find_map(|line| line.strip_prefix("latitude_watch_shared_events_total "));
    Ok(count.context("the node does not count shared events")?.parse()?)
}

/// Opens two watches, and waits until both have joined.
async fn pair(script: &Script, node: u32) -> Result<[Watcher; 2]> {
    let first = Watcher::open(script, node, Level::Strict).await?;
    let second = Watcher::open(script, node, Level::Sequential).await?;
    sleep(3 * SECOND).await;
    Ok([first, second])
}

#[test]
fn watches_that_join_during_writes_a_split_and_a_failover_report_each_write_once() {
    const WRITES: usize = 30;
    play(long_logs(21, 3), split_at(&[]), async |script| {
        script.lead("a", 2).await?;
        let start = Watcher::open(script, 1, Level::Sequential).await?.close();
        let write = async {
            for value in 1..=WRITES {
                match value {
                    10 => script.split("m").await?,
                    20 => script.on(|cluster| cluster.crash(2, Crash::Killed)).await,
                    _ => sleep(POLL_INTERVAL).await,
                }
                for key in ["a", "x"] {
                    script.strict().put(key, value.to_string()).await?;
                }
            }
            anyhow::Ok(())
        };
        let read = async |number: u32| {
            sleep(SECOND / 8 * number).await;
            let (mut watcher, mut events) =
                (Watcher::resume(script, 1, start.clone()).await?, Vec::new());
            while events.len() < 2 * WRITES {
                events.extend(watcher.up_to("").await?);
                if number == 0 && events.len() % 7 == 0 {
                    watcher = Watcher::resume(script, 1, watcher.close()).await?;
                }
            }
            events.sort_by_key(|event| event.starts_with('x'));
            anyhow::Ok(events)
        };
        let ((), all) = futures::try_join!(Box::pin(write), try_join_all((0..5).map(&read)))?;
        let puts = |key| (1..=WRITES).map(move |value| format!("{key}={value}"));
        assert_eq!(all, vec![Vec::from_iter(puts("a").chain(puts("x"))); 5]);
        let shared = shared_events(script, 1).await?;
        assert!(shared > 3 * WRITES, "only {shared} events were shared");
        Ok(())
    });
}

#[test]
fn watches_keep_their_own_sessions_and_poll_alone_after_a_large_value() {
    play(layout(22, 3), split_at(&[]), async |script| {
        let mut plain = Watcher::open(script, 1, Level::Strict).await?;
        script.strict().put("alone", "v").await?;
        plain.up_to("alone").await?;
        let before = Token::decode(&plain.position().token)?;
        let mut session = before.clone();
        session.require_folded(NodeId(2), session.clock());
        let request = wire::WatchRequest { token: session.encode().into(), ..plain.position() };
        let mut watchers = [plain, Watcher::resume(script, 1, request).await?];
        sleep(3 * SECOND).await;

        script.strict().put("k", "v").await?;
        for (watcher, before) in watchers.iter_mut().zip([before, session]) {
            assert_eq!(watcher.up_to("k").await?, ["k=v"]);
            let token = Token::decode(&watcher.position().token)?;
            assert!(token.session_ts() > before.session_ts() && token.own() == before.own());
        }
        assert_eq!(shared_events(script, 1).await?, 2);

        script.strict().put("large", "v".repeat(20_000)).await?;
        sleep(3 * SECOND).await;
        script.strict().put("small", "v").await?;
        for watcher in &mut watchers {
            assert_eq!(watcher.up_to("small").await?.len(), 2);
        }
        assert_eq!(shared_events(script, 1).await?, 4, "only the small value is shared");
        Ok(())
    });
}

#[test]
fn a_stall_reaches_all_watches_and_outlasts_their_shared_polls() {
    play(layout(23, 3), split_at(&[]), async |script| {
        let [_, _, cut_off] = script.nodes_of("k").await?;
        let [mut staying, mut closing] = pair(script, cut_off).await?;
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        script.strict().put("k", "v").await?;
        for watcher in [&mut staying, &mut closing] {
            watcher.until(|watcher| watcher.is_stalled).await?;
        }
        drop(closing);
        for _ in 0..4 {
            staying.read_frame().await?;
            assert!(staying.is_stalled);
        }
        script.on(Cluster::heal).await;
        assert_eq!(staying.up_to("k").await?.len(), 1);
        staying.until(|watcher| !watcher.is_stalled).await.map(drop)
    });
}

/// All watches use one connection, so their events arrive in the order in which the node has built the frames.
#[test]
fn a_small_frame_overtakes_the_large_frames_of_many_watches() {
    const MANY: usize = 100;
    let grouped = wire::CreateKeyspaceRequest { group_separator: "/".into(), ..split_at(&[]) };
    play(layout(24, 3), grouped, async |script| {
        let keyspace = script.host.client_of(1).keyspace(KEYSPACE);
        let open = |prefix| keyspace.watch(prefix).into_future();
        let mut watches = try_join_all(["g/many"; MANY].map(open)).await?;
        watches.extend(try_join_all(["g/pair"; 2].map(open)).await?);
        sleep(3 * SECOND).await;

        // The limit of a small frame is 4 KiB. A batch of 300,000 bytes is too large to share.
        for (len, takes_turns) in [(3_000, false), (5_000, true), (300_000, true)] {
            let arrive = async |(index, watch): (usize, &mut Watch)| {
                while watch.next().await?.events.is_empty() {}
                anyhow::Ok(index)
            };
            let arrivals: FuturesUnordered<_> =
                watches.iter_mut().enumerate().map(arrive).collect();
            let both = Transaction::new().put("g/many", vec![7; len]).put("g/pair", "v");
            let write = async { Ok(script.strict().transact(both).await?) };
            let (order, _) = futures::try_join!(arrivals.try_collect::<Vec<_>>(), write)?;
            let before = order.iter().take_while(|index| **index < MANY).count();
            assert_eq!(before < MANY / 2, takes_turns, "{before} frames of {len} bytes came first");
            sleep(3 * SECOND).await;
        }
        Ok(())
    });
}
