//! Causal reads from a near cache, which follows the log.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Answer, Level, Receipt, Scan, wire};
use tokio::time::{sleep, timeout};

use super::script::{POLL_INTERVAL, SECOND, command, layout, play};

fn is_hit<T>(answer: &Answer<T>) -> bool {
    answer.receipt.as_ref().is_some_and(Receipt::is_cached)
}

fn add(key: &'static str, element: &'static str) -> Operation {
    Operation::SetAdd(wire::SetAdd { key: key.into(), element: element.into() })
}

#[test]
fn a_cached_set_shows_no_effect_without_its_cause() {
    let sets =
        wire::CreateKeyspaceRequest { r#type: wire::ValueType::Set.into(), ..Default::default() };
    play(layout(1, 3), sets, async |script| {
        let causal = script.at(Level::Causal).cached("").await?;
        let eventual = causal.clone().with_level(Level::Eventual);
        let remove = wire::SetRemove { key: "emptied".into(), element: "old".into() };
        let effects =
            [("grown", add("grown", "effect")), ("emptied", Operation::SetRemove(remove))];
        let [leader, first, second] = script.nodes_of("grown").await?;
        script.on(move |cluster| cluster.delay(first, leader, SECOND)).await;
        let mut reordered = BTreeSet::new();
        for (key, effect) in effects {
            script.strict().set_add(key, "old").await?;
            sleep(3 * SECOND).await;
            let token = script.send(first, Level::Causal, add(key, "cause")).await?.token;
            script
                .host
                .send(second, wire::Command { token, ..command(Level::Causal, effect) })
                .await?;
            let lacks_cause =
                |set: &[bytes::Bytes]| set != ["old"] && !set.contains(&"cause".into());
            let until = script.host.now() + 5 * SECOND;
            while script.host.now() < until {
                let logged = eventual.members(key).await?;
                if is_hit(&logged) && lacks_cause(&logged.value) {
                    reordered.insert(key);
                }
                // A miss may wait at a node for the cause.
                if let Ok(got) = timeout(POLL_INTERVAL, causal.members(key)).await {
                    let got = got?;
                    ensure!(!lacks_cause(&got.value), "{key} lacks its cause: {got:?}");
                }
                sleep(POLL_INTERVAL).await;
            }
            ensure!(is_hit(&causal.members(key).await?), "{key} never hits again");
        }
        ensure!(reordered.len() == 2, "the cache had the effect first only for {reordered:?}");
        Ok(())
    });
}

#[test]
fn a_cached_causal_scan_of_several_pages_is_not_closed() {
    play(layout(2, 3), wire::CreateKeyspaceRequest::default(), async |script| {
        for key in ["a", "b"] {
            script.strict().put(key, "1").await?;
        }
        let cached = script.at(Level::Causal).cached("").await?;
        sleep(2 * SECOND).await;
        let whole = cached.scan(Scan::all()).await?;
        let first = cached.scan(Scan::all().limit(1)).await?;
        let last = cached.scan(first.value.next.clone().context("a page follows")?).await?;
        for (page, not_closed) in [(whole, false), (first, true), (last, true)] {
            ensure!(is_hit(&page), "{page:?}");
            assert_eq!(page.receipt.map(|receipt| receipt.not_closed), Some(not_closed));
        }
        Ok(())
    });
}
