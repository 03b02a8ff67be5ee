//! The deletion of a prefix, page by page in the nodes.

use std::cell::Cell;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use latitude_client::{Commit, Event, Keyspace, Level, Operation, Reason, Scan, Transaction, wire};
use tokio::time::sleep;
use tokio::try_join;

use super::everyday::with_id;
use super::script::{SECOND, Script, command, layout, play, regions, split_at};

fn deletion(page: &Bytes) -> wire::command::Operation {
    let wire = wire::DeletePrefix { prefix: "k".into(), page: page.clone() };
    wire::command::Operation::DeletePrefix(wire)
}

async fn send(script: &Script, node: u32, command: wire::Command) -> Result<(u64, Bytes)> {
    match script.host.send(node, command).await?.result {
        Some(wire::reply::Result::DeletePrefix(done)) => Ok((done.deleted, done.next_page)),
        other => bail!("{other:?}"),
    }
}

/// Writes the keys `k00000` and so on.
async fn fill(keys: &Keyspace, count: usize) -> Result<()> {
    for numbers in Vec::from_iter(0..count).chunks(1000) {
        let put = |writes: Transaction, number| writes.put(format!("k{number:05}"), "old");
        let writes = numbers.iter().fold(Transaction::new(), put);
        keys.commit(Commit::new().on(keys, writes)).await?;
    }
    Ok(())
}

#[test]
fn a_command_deletes_ten_thousand_keys_and_none_outside_its_prefix() {
    play(layout(1, 3), split_at(&[]), async |script| {
        let keys = script.strict();
        fill(&keys, 10_001).await?;
        for outside in ["j", "l"] {
            keys.put(outside, "stays").await?;
        }
        let mut page = Bytes::new();
        for (node, expected) in [(1, 0), (2, 10_000), (3, 1)] {
            let deleted;
            (deleted, page) = send(script, node, command(Level::Strict, deletion(&page))).await?;
            ensure!(deleted == expected, "{deleted}");
        }
        ensure!(page.is_empty() && keys.count(Scan::all()).await?.value == 2);

        for (level, page, reason) in [
            (Level::Causal, "", Reason::LevelNotForCondition),
            (Level::Strict, "\x05\x01", Reason::ArgumentInvalid),
        ] {
            let sent = script.send(1, level, deletion(&page.into())).await;
            ensure!(sent.as_ref().is_err_and(|error| error.reason == reason), "{sent:?}");
        }
        Ok(())
    });
}

#[test]
fn a_late_copy_deletes_nothing_although_the_ranges_have_split() {
    play(layout(2, 3), split_at(&[]), async |script| {
        let keys = script.strict();
        fill(&keys, 1100).await?;
        let (_, page) = send(script, 1, command(Level::Strict, deletion(&Bytes::new()))).await?;
        // The first batch becomes a transaction on two ranges.
        script.split("k00500").await?;
        let mut delete = with_id(script, deletion(&page));
        delete.set_level(wire::Level::Strict);
        ensure!(send(script, 1, delete.clone()).await? == (1100, Bytes::new()));
        for key in ["k00001", "k00600", "k01099"] {
            keys.put(key, "new").await?;
        }
        script.split("k01050").await?;
        ensure!(send(script, 2, delete).await? == (1100, Bytes::new()), "a retry has the count");
        ensure!(keys.count(Scan::all()).await?.value == 3);
        Ok(())
    });
}

#[test]
fn a_deletion_covers_local_writes_and_ttls_in_all_ranges_and_a_watch_reports_each_key() {
    play(regions(3), split_at(&["k00020", "k00040", "k1", "k2"]), async |script| {
        let keys = script.strict();
        fill(&keys, 60).await?;
        keys.clone().with_ttl(60 * SECOND).put("k3 expires", "v").await?;
        let mut watch = keys.watch("k").await?;
        script.at(Level::Causal).put("k3 local", "v").await?;
        ensure!(keys.delete_prefix("k").await? == 62);
        let events = watch.barrier().await?;
        let deletes = events.iter().filter(|event| matches!(event, Event::Delete { .. })).count();
        ensure!(deletes == 62, "{events:?}");
        // The session has the deletes, so no replica may show it a key.
        ensure!(script.at(Level::Causal).count(Scan::all()).await?.value == 0);
        Ok(())
    });
}

#[test]
fn a_deletion_ends_beside_transactions_and_through_a_cut_of_a_leader() {
    play(layout(4, 3), split_at(&["k00500", "x"]), async |script| {
        let (keys, has_ended) = (script.strict().with_timeout(30 * SECOND), Cell::new(false));
        fill(&keys, 1000).await?;
        let locks = async {
            while !has_ended.get() {
                let both = Transaction::new().if_exists("k00700").write(Operation::put("x", "v"));
                // The cut can leave its outcome unknown.
                drop(keys.commit(Commit::new().on(&keys, both)).await);
            }
            anyhow::Ok(())
        };
        let delete = async {
            let [leader, ..] = script.nodes_of("k00700").await?;
            script.on(move |cluster| cluster.isolate(leader)).await;
            let deleted = keys.delete_prefix("k").await;
            has_ended.set(true);
            script.on(|cluster| cluster.heal()).await;
            anyhow::Ok(deleted?)
        };
        let ((), deleted) = try_join!(locks, delete)?;
        sleep(SECOND).await;
        ensure!(deleted == 1000 && keys.count(Scan::prefix("k")).await?.value == 0, "{deleted}");
        Ok(())
    });
}
