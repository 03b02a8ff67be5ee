//! Counts, aggregates and exports that need several pages, and the pins that keep their moment.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{
    Commit, Keyspace, Level, Number, Reason, Reduce, Scan, Session, Transaction,
};
use latitude_sim::cluster::{Crash, RowPart};
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use latitude_types::{Key, KeyspaceId, RangeId};
use tokio::time::sleep;
use tokio::try_join;

use super::script::{SECOND, Script, layout, play, regions, split_at};

/// Each pair of accounts has 200 together.
const PAIRS: [(&str, &str); 3] = [("a0", "z0"), ("a1", "n1"), ("n2", "z2")];
const TOTAL: i64 = 600;
const ORIGINAL: &str = "a0=100 a1=100 n1=100 n2=100 z0=100 z2=100";

async fn open_accounts(script: &Script) -> Result<()> {
    for key in PAIRS.into_iter().flat_map(<[&str; 2]>::from) {
        script.strict().put(key, "100").await?;
    }
    Ok(())
}

/// Adds rows without a number, so that an aggregate needs a second page.
async fn add_ballast(script: &Script) -> Result<()> {
    for row in 0..9 {
        script.strict().put(format!("b{row}"), vec![b'x'; 128 << 10]).await?;
    }
    Ok(())
}

async fn restart(script: &Script, node: u32) {
    script.on(move |cluster| cluster.crash(node, Crash::PowerLost)).await;
    script.on(move |cluster| cluster.restart(node)).await;
    sleep(5 * SECOND).await;
}

async fn transfer_until(
    keys: &Keyspace,
    (from, to): (&str, &str),
    ends: &Cell<bool>,
) -> Result<()> {
    let mut moved = 0;
    while !ends.get() {
        moved += 1;
        let (less, more) = ((100 - moved).to_string(), (100 + moved).to_string());
        let transfer = Transaction::new().put(from, less).put(to, more);
        // A transfer that fails must be whole too.
        drop(Box::pin(keys.commit(Commit::new().on(keys, transfer))).await);
    }
    ensure!(moved > 10, "only {moved} transfers ran");
    Ok(())
}

/// An export that reads two rows at a time.
struct Export {
    keys: Keyspace,
    next: Option<Scan>,
    rows: Vec<(String, i64)>,
}

impl Export {
    async fn begin(keys: Keyspace, span: Scan) -> latitude_client::Result<Self> {
        let mut export = Self { keys, next: Some(span.at_one_moment().limit(2)), rows: Vec::new() };
        export.read_page().await?;
        Ok(export)
    }

    async fn read_page(&mut self) -> latitude_client::Result<()> {
        let Some(scan) = self.next.clone() else { return Ok(()) };
        let page = Box::pin(self.keys.scan_entries(scan)).await?.value;
        for entry in page.entries {
            let key = entry.key.escape_ascii().to_string();
            self.rows.extend(entry.json::<i64>().ok().map(|number| (key, number)));
        }
        self.next = page.next;
        Ok(())
    }

    async fn keep(&self) -> Result<()> {
        let next = self.next.as_ref().context("the export has ended")?;
        Ok(Box::pin(self.keys.keep_moment(next)).await?)
    }

    /// Reads the other pages, and lists the rows that have a number.
    async fn finish(&mut self) -> latitude_client::Result<String> {
        while self.next.is_some() {
            self.read_page().await?;
        }
        let rows: Vec<_> =
            self.rows.iter().map(|(key, number)| format!("{key}={number}")).collect();
        Ok(rows.join(" "))
    }

    async fn is_lost(&mut self) -> bool {
        self.finish().await.is_err_and(|error| error.reason == Reason::PinLost)
    }
}

async fn audit(keys: Keyspace) -> Result<()> {
    let sum = Box::pin(keys.aggregate(Scan::all(), Reduce::count().sum(""))).await?.value;
    ensure!(sum.sum == Number::Integer(TOTAL.into()) && sum.count == 6 && sum.snapshot, "{sum:?}");
    let mut export = Export::begin(keys, Scan::all().reverse()).await?;
    let rows = export.finish().await?;
    ensure!(export.rows.iter().map(|(_, number)| number).sum::<i64>() == TOTAL, "{rows}");
    Ok(())
}

#[test]
fn long_reads_are_exact_beside_transfers_splits_and_elections() {
    play(layout(1, 3), split_at(&["m"]), async |script| {
        open_accounts(script).await?;
        add_ballast(script).await?;
        script.on(|cluster| cluster.skew(2, 150)).await;
        let (keys, ends) = (script.strict(), Cell::new(false));
        let transfers = try_join_all(PAIRS.map(|pair| transfer_until(&keys, pair, &ends)));
        let faults = async {
            for (key, node) in [("a1", 1), ("z", 2), ("b4", 3), ("n2", 1)] {
                script.split(key).await?;
                sleep(SECOND / 4).await;
                script.lead(key, node).await?;
            }
            let leader = script.range_of("z").await?.leader;
            script.on(move |cluster| cluster.crash(leader, Crash::Killed)).await;
            sleep(3 * SECOND).await;
            ends.set(true);
            anyhow::Ok(())
        };
        let audits = |level| {
            let (keys, ends) = (script.at(level).with_timeout(20 * SECOND), &ends);
            Box::pin(async move {
                while !ends.get() {
                    audit(keys.clone()).await.with_context(|| format!("at {level}"))?;
                }
                anyhow::Ok(())
            })
        };
        try_join!(transfers, Box::pin(faults), audits(Level::Strict), audits(Level::Sequential))?;
        Ok(())
    });
}

#[test]
fn long_reads_succeed_across_regions() {
    play(regions(2), split_at(&["m", "z"]), async |script| {
        open_accounts(script).await?;
        add_ballast(script).await?;
        let (keys, ends) = (script.strict(), Cell::new(false));
        let transfers = try_join_all(PAIRS.map(|pair| transfer_until(&keys, pair, &ends)));
        let audits = async {
            for level in [Level::Strict, Level::Sequential, Level::Strict] {
                audit(script.at(level)).await.with_context(|| format!("at {level}"))?;
            }
            ends.set(true);
            anyhow::Ok(())
        };
        try_join!(transfers, Box::pin(audits)).map(drop)
    });
}

/// A history lasts 10 s after a read, and has no row that is older than 60 s.
#[test]
fn a_pin_outlasts_the_history_a_split_a_move_and_a_restart() {
    play(layout(3, 4), split_at(&["m"]), async |script| {
        open_accounts(script).await?;
        let keys = script.strict();
        let mut export = Export::begin(keys.clone(), Scan::all()).await?;
        keys.delete("n1").await?;
        keys.put("n3", "1").await?;
        for round in 0..2 {
            keys.put("z0", round.to_string()).await?;
            sleep(40 * SECOND).await;
            export.keep().await?;
        }
        export.read_page().await?;

        // Only a node that has deleted its replica is left with the pin.
        let [first, second, third] = script.nodes_of("z").await?;
        let spare = 10 - first - second - third;
        script.split("z1").await?;
        for key in ["z0", "z2"] {
            script.place(key, [first, second, spare]).await?;
        }
        for node in [first, second] {
            export.keep().await?;
            restart(script, node).await;
        }
        keys.put("z2", "0").await?;
        assert_eq!(export.finish().await?, ORIGINAL);
        Ok(())
    });
}

#[test]
fn a_node_keeps_64_pins_until_they_are_released_or_unused() {
    play(layout(4, 3), split_at(&["b5", "m"]), async |script| {
        open_accounts(script).await?;
        add_ballast(script).await?;
        let keys = script.strict().with_timeout(2 * SECOND);
        let mut exports = Vec::new();
        for _ in 0..64 {
            exports.push(Export::begin(keys.clone(), Scan::span("m", "zz")).await?);
        }
        let refused = keys.count(Scan::all()).await.err().map(|error| error.reason);
        assert_eq!(refused, Some(Reason::TooManyRequests));
        assert_eq!(keys.count(Scan::prefix("a")).await?.value, 2, "a short read needs no pin");

        exports[0].finish().await?;
        // Each count has the last place, and reads two ranges in parallel.
        for _ in 0..3 {
            assert_eq!(keys.count(Scan::all()).await?.value, 15);
        }
        sleep(45 * SECOND).await;
        exports[63].finish().await?;
        sleep(30 * SECOND).await;
        ensure!(exports[62].is_lost().await);
        Ok(())
    });
}

#[test]
fn a_disk_that_becomes_full_drops_its_pins_but_allows_new_ones() {
    play(layout(5, 3), split_at(&["m"]), async |script| {
        open_accounts(script).await?;
        let fill = async |node| {
            let free = script.on(|cluster| cluster.layout().limits.free_space_floor / 2).await;
            script.on(move |cluster| cluster.set_free_space(node, free)).await;
            sleep(4 * SECOND).await;
        };
        let begin = || Export::begin(script.strict(), Scan::all());
        let (mut first, mut second) = (begin().await?, begin().await?);
        fill(1).await;
        fill(2).await;
        assert_eq!(first.finish().await?, ORIGINAL);
        fill(3).await;
        ensure!(second.is_lost().await);

        let mut third = begin().await?;
        sleep(3 * SECOND).await;
        assert_eq!(third.finish().await?, ORIGINAL);
        Ok(())
    });
}

#[test]
fn a_pin_outlasts_deleted_replicas_unless_the_disk_needs_their_space() {
    let mut layout = layout(9, 3);
    layout.limits.free_space_floor = 1 << 20;
    play(layout, split_at(&["m"]), async |script| {
        open_accounts(script).await?;
        let admin = script.host.client.admin();
        // Each range of such a keyspace is a replica on each node.
        let export_beside_drop = async |name: &'static str, ranges: u8, large_rows: u8| {
            let split_at = (1..ranges).map(|key| vec![key].into()).collect();
            let keyspace =
                CreateKeyspaceRequest { name: name.into(), split_at, ..Default::default() };
            admin.create_keyspace(keyspace).await?;
            for row in 0..large_rows {
                let keys = script.host.client.keyspace(name);
                keys.put(format!("b{row}"), vec![b'x'; 128 << 10]).await?;
            }
            let export = Export::begin(script.strict(), Scan::all()).await?;
            script.on(move |cluster| cluster.expect_drop(1, name)).await;
            admin.drop_keyspace(name).await?;
            sleep(10 * SECOND).await;
            anyhow::Ok(export)
        };
        assert_eq!(export_beside_drop("many", 70, 9).await?.finish().await?, ORIGINAL);
        for node in 1..=3 {
            script.on(move |cluster| cluster.set_free_space(node, 10 << 20)).await;
        }
        assert_eq!(export_beside_drop("small", 1, 7).await?.finish().await?, ORIGINAL);
        ensure!(export_beside_drop("large", 1, 9).await?.is_lost().await);
        Ok(())
    });
}

#[test]
fn a_node_drops_its_pins_before_it_rebuilds_a_damaged_replica() {
    play(Layout { rebalance: true, ..layout(10, 3) }, split_at(&["m"]), async |script| {
        open_accounts(script).await?;
        let all = script.host.client.admin().keyspaces().await?;
        let id = all.iter().find(|of| of.name == KEYSPACE).context("no keyspace")?.keyspace_id;
        let key = Key::new(b"z2").unwrap();
        let damage = move |cluster: &mut Cluster| {
            cluster.damage_row(3, KeyspaceId(id), &key, RowPart::Version)
        };
        ensure!(script.on(damage).await);
        let mut export = Export::begin(script.strict(), Scan::all()).await?;
        let range = RangeId(script.range_of("z2").await?.range_id);
        script.host.client.admin().audit(range, None).await?;
        let quarantine = async || script.host.client.status_of("node-3:7400").await;
        ensure!(quarantine().await?.quarantine.contains("cannot be read"));

        while !quarantine().await?.quarantine.is_empty() {
            export.keep().await?;
            sleep(SECOND).await;
        }
        for node in [1, 2] {
            export.keep().await?;
            restart(script, node).await;
        }
        ensure!(export.read_page().await.is_err_and(|error| error.reason == Reason::PinLost));
        Ok(())
    });
}

#[test]
fn a_count_begins_again_if_all_its_pins_are_lost() {
    play(layout(11, 1), split_at(&["b5", "m"]), async |script| {
        open_accounts(script).await?;
        add_ballast(script).await?;
        let keys = script.strict().with_timeout(30 * SECOND);
        // The restarts fall on each step of a count.
        for delay_ms in (0..150).step_by(15) {
            let fault = async {
                sleep(Duration::from_millis(delay_ms)).await;
                restart(script, 1).await;
                anyhow::Ok(())
            };
            let count =
                async { anyhow::Ok(Box::pin(keys.aggregate(Scan::all(), Reduce::count())).await?) };
            let all = try_join!(count, fault)?.0.value;
            ensure!(all.count == 15 && all.snapshot, "after {delay_ms} ms: {all:?}");
        }
        Ok(())
    });
}

#[test]
fn a_region_that_is_cut_off_exports_old_ranges_at_sequential() {
    play(regions(12), split_at(&["m", "z"]), async |script| {
        open_accounts(script).await?;
        sleep(4 * SECOND).await;
        let [near, ..] = script.nearest_first().await;
        script
            .on(move |cluster| {
                [1, 2, 3].map(|far| (far != near).then(|| cluster.partition(near, far)))
            })
            .await;
        sleep(5 * SECOND).await;
        let client = script.host.client_behind(near);
        let keys = client.keyspace(KEYSPACE).with_level(Level::Sequential);
        assert_eq!(Export::begin(keys.clone(), Scan::all()).await?.finish().await?, ORIGINAL);

        let keys = keys.with_level(Level::Strict).with_accept([Level::Causal]);
        let all = keys.aggregate(Scan::all(), Reduce::count()).await?.value;
        ensure!(all.count == 6 && !all.snapshot, "{all:?}");
        Ok(())
    });
}

#[test]
fn an_export_without_a_session_has_the_local_writes_of_its_node_if_they_can_be_folded() {
    play(regions(13), split_at(&["m"]), async |script| {
        open_accounts(script).await?;
        let [near, ..] = script.nearest_first().await;
        let keys = script.host.client_behind(near).keyspace(KEYSPACE).without_session();
        let put_and_export = async |key: &'static str| {
            keys.clone().with_level(Level::Causal).put(key, "1").await?;
            let sequential = keys.clone().with_level(Level::Sequential);
            anyhow::Ok(Export::begin(sequential, Scan::all()).await?.finish().await?)
        };
        let expected = format!("{ORIGINAL} z3=1");
        assert_eq!(Box::pin(put_and_export("z3")).await?, expected);

        sleep(4 * SECOND).await;
        for far in (1..=3).filter(|node| *node != near) {
            script.on(move |cluster| cluster.partition(near, far)).await;
        }
        sleep(5 * SECOND).await;
        assert_eq!(Box::pin(put_and_export("z4")).await?, expected);
        Ok(())
    });
}

#[test]
fn a_strict_export_has_its_local_writes_and_the_keys_that_were_not_due() {
    play(layout(6, 3), split_at(&["m"]), async |script| {
        open_accounts(script).await?;
        let (keys, session) = (script.strict(), Session::new());
        keys.clone().with_ttl(3 * SECOND).put("x", "1").await?;
        script.at(Level::Causal).with_session(session.clone()).put("w", "2").await?;
        keys.clone().with_ttl(Duration::from_millis(1)).put("y", "3").await?;
        let mut export = Export::begin(keys.clone().with_session(session), Scan::all()).await?;
        sleep(5 * SECOND).await;
        ensure!(keys.get("x").await?.value.is_none());
        assert_eq!(export.finish().await?, "a0=100 a1=100 n1=100 n2=100 w=2 x=1 z0=100 z2=100");
        Ok(())
    });
}

#[test]
fn a_partial_count_has_one_moment_unless_it_leaves_out_a_range() {
    play(layout(7, 5), split_at(&["m"]), async |script| {
        open_accounts(script).await?;
        add_ballast(script).await?;
        script.place("a", [1, 2, 3]).await?;
        script.place("z", [3, 4, 5]).await?;
        let keys = script.strict();
        let (all, missing) = keys.aggregate_partial(Scan::all(), Reduce::count()).await?.value;
        ensure!(all.count == 15 && all.snapshot && missing.is_empty(), "{all:?}");

        script.on(|cluster| [4, 5].map(|node| cluster.crash(node, Crash::Killed))).await;
        sleep(5 * SECOND).await;
        ensure!(keys.count(Scan::all()).await.is_err());
        let (rest, missing) = keys.aggregate_partial(Scan::all(), Reduce::count()).await?.value;
        ensure!(rest.count == 11 && !rest.snapshot, "{rest:?}");
        ensure!(missing.len() == 1 && missing[0].start == "m", "{missing:?}");
        Ok(())
    });
}

#[test]
fn the_pages_are_separate_reads_until_an_upgrade_is_finished() {
    play(Layout { founding_level: Some(9), ..layout(8, 3) }, split_at(&["m"]), async |script| {
        open_accounts(script).await?;
        let mut export = Export::begin(script.strict(), Scan::all()).await?;
        ensure!(!export.next.as_ref().is_some_and(Scan::has_moment));
        script.strict().put("z2", "0").await?;
        ensure!(export.finish().await?.ends_with("z2=0"));
        add_ballast(script).await?;
        let all = script.strict().aggregate(Scan::all(), Reduce::count()).await?.value;
        ensure!(all.count == 15 && !all.snapshot, "{all:?}");
        Ok(())
    });
}
