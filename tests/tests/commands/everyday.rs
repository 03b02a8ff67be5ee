//! Touches, edits and partial reads.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{Edit, Event, Level, Reason, Transaction};

use super::with_node;

/// Each line has an exit code and a command. After ` => ` it has a part of the output.
const COMMANDS: &str = "\
0 admin keyspace create carts --type set --ttl 1h
0 admin keyspace create people --type map
1 touch login --ttl 1h => not found
0 set add ada milk tea milk -k carts
0 set add ada tea jam --report -k carts => jam\tdid not exist
0 set remove ada milk ham -k carts
0 set contains ada jam -k carts => yes
1 set contains ada milk -k carts --level causal => no
0 set size ada -k carts --level sequential => 2
0 persist ada -k carts
0 ttl ada -k carts => none
2 touch ada --ttl 1h -k carts --level causal => only on registers
0 map put ada city Lima born 1815 -k people
2 map put ada city Lima born -k people => has no value
0 txn --map-put ada=city=Rome --map-remove ada=born -k people
0 map get ada city -k people --level eventual => Rome
1 map get ada born -k people => not found
0 map size nobody -k people => 0
2 set remove ada city born -k people => TYPE_MISMATCH
2 set add ada city born -k people => TYPE_MISMATCH
2 map get ada tea -k carts => TYPE_MISMATCH
2 set size nobody -k people => use `latitude map`
0 map put bob low -2 high 5 -k people
2 set size ada => TYPE_MISMATCH";

#[tokio::test(flavor = "multi_thread")]
async fn sets_and_maps_are_edited_and_read_in_part() -> Result<()> {
    with_node("everyday-edits", async |cli, node| {
        for line in COMMANDS.lines() {
            let (line, expected) = line.split_once(" => ").unwrap_or((line, ""));
            let (out, err) = cli.exits(line[..1].parse()?, &line[2..]).await?;
            ensure!(format!("{out}{err}").contains(expected), "{line}: {out}{err}");
        }
        let people = node.client().keyspace("people");
        let fields = |count: usize, len: usize| {
            (0..count)
                .fold(Edit::new(), |edit, field| edit.map_put(field.to_string(), vec![0u8; len]))
        };
        for (edit, expected) in [
            (fields(1024, 1), None),
            (fields(1, 1 << 20), None),
            (fields(1025, 1), Some(Reason::BatchTooLarge)),
            (fields(2, 1 << 19), Some(Reason::BatchTooLarge)),
            (fields(0, 0), Some(Reason::ArgumentInvalid)),
            (fields(1, 1).remove("0"), Some(Reason::ArgumentInvalid)),
            (fields(1, 1).remove(""), Some(Reason::ArgumentInvalid)),
        ] {
            let error = people.edit("many", edit).await.err();
            ensure!(error.as_ref().map(|error| error.reason) == expected, "{error:?}");
        }
        ensure!(people.size("many").await?.value == 1024);
        let transaction = Transaction::new().edit("ada", fields(1, 1).remove("city").report());
        let (outcome, existed) = people.transact_and_report(transaction).await?.value;
        ensure!(outcome.is_applied() && existed == [false, true], "{existed:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn elements_beyond_one_edit_are_written_in_full_edits() -> Result<()> {
    with_node("everyday-many-elements", async |cli, node| {
        cli.ok("admin keyspace create tags --type set").await?;
        let tags = node.client().keyspace("tags");
        let elements = |count: usize, len: usize| {
            (0..count).map(|number| format!("{number:0len$}")).collect::<Vec<_>>().join(" ")
        };
        for (count, len, writes) in [(1024, 4, 1), (1025, 4, 2), (5000, 4, 5), (258, 4096, 2)] {
            for (action, size) in [("add", count), ("remove", 0)] {
                // The repeated element fills no edit.
                let line = format!("set {action} k {:0len$} {} -k tags", 0, elements(count, len));
                let printed = cli.ok(&line).await?;
                let versions: BTreeSet<_> = printed.lines().collect();
                ensure!(printed.lines().count() == count + 1, "{action} of {count}");
                ensure!(versions.len() == writes, "{action} of {count}: {versions:?}");
                ensure!(tags.size("k").await?.value == size as u64, "{action} of {count}");
            }
        }
        let line = format!("set add k {} {} last -k tags", elements(1030, 4), "x".repeat(4097));
        let (out, err) = cli.exits(2, &line).await?;
        ensure!(err.contains("failed at elements 1025 to 1032"), "{err}");
        ensure!(out.lines().count() == 1024 && tags.size("k").await?.value == 1024);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_report_touches_at_every_level() -> Result<()> {
    with_node("everyday-touches", async |_, node| {
        let strict = node.client().keyspace("default").with_level(Level::Strict);
        let version = strict.put("login", "ada").await?.value;
        let mut watch = strict.watch("login").await?;
        for level in Level::ALL {
            let keys = strict.clone().with_level(level);
            ensure!(!keys.persist("nobody").await?.value, "{level}");
            for expires in [true, false] {
                let answer = match expires {
                    true => keys.touch("login", Duration::from_secs(3600)).await?,
                    false => keys.persist("login").await?,
                };
                ensure!(answer.value, "{level}");
                // This read has the session's local write folded.
                strict.get("login").await?;
                let events = watch.barrier().await?;
                let [Event::Put { entry, .. }] = &events[..] else {
                    anyhow::bail!("{level}: {events:?}")
                };
                ensure!(entry.version == version && entry.expiry.is_some() == expires, "{entry:?}");
            }
        }
        Ok(())
    })
    .await
}
