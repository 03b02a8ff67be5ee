//! Watches and consumers that ask for every change.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use latitude_client::{
    Batch, EntryValue, Event, HandlerError, Level, Position, Reason, TypedValue, WatchBuilder, wire,
};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;

use super::script::{SECOND, Script, layout, play, split_at};
use super::watches::watcher::Watcher;

const HOUR_MS: u64 = 3_600_000;

fn keeping(bounds: &[&'static str]) -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { keep_changes_ms: HOUR_MS, ..split_at(bounds) }
}

/// Such as `k:old>new`, `k=value` for a merged event, or `reset`.
fn describe(event: &Event) -> String {
    let text = |entry: Option<&latitude_client::Entry>| match entry.map(|entry| &entry.value) {
        None => "-".into(),
        Some(EntryValue::Register(value)) if value.len() > 100 => "large".into(),
        Some(EntryValue::Register(value)) => value.escape_ascii().to_string(),
        Some(EntryValue::Typed(TypedValue::Counter(sum))) => sum.to_string(),
        Some(other) => format!("{other:?}"),
    };
    let (key, new) = match event {
        Event::Put { entry, .. } => (entry.key.escape_ascii(), text(Some(entry))),
        Event::Delete { key, .. } => (key.escape_ascii(), text(None)),
        _ => return "reset".into(),
    };
    match event.detail() {
        Some(detail) => format!("{key}:{}>{new}", text(detail.old.as_ref())),
        None => format!("{key}={new}"),
    }
}

impl Script {
    fn every_change(&self) -> WatchBuilder {
        self.strict().with_timeout(30 * SECOND).watch("").every_change()
    }

    /// All events up to now, and the position after them.
    async fn read_changes(&self, watch: WatchBuilder) -> Result<(Vec<String>, Position)> {
        let mut watch = watch.await?;
        let events = watch.barrier().await?;
        Ok((events.iter().map(describe).collect(), watch.position()))
    }

    async fn keep_changes(&self, ms: u64) -> latitude_client::Result<()> {
        let request = wire::AlterKeyspaceRequest {
            name: KEYSPACE.into(),
            keep_changes_ms: Some(ms),
            ..Default::default()
        };
        self.host.client.admin().alter_keyspace(request).await.map(drop)
    }
}

#[test]
fn a_paused_watch_gets_every_change_after_a_split_a_move_a_merge_and_a_power_cut() {
    play(Layout { distinct_zones: true, ..layout(1, 4) }, keeping(&[]), async |script| {
        let position = script.every_change().await?.position();
        let range_id = script.range_of("a").await?.range_id;
        script.strict().put("z", "new").await?;
        script.split("m").await?;
        script.at(Level::Causal).put("z", "paid").await?;
        sleep(SECOND).await;
        let [first, second, _] = script.nodes_of("z").await?;
        let nodes = script.nodes_of("z").await?;
        let spare = (1..=4).find(|node| !nodes.contains(node)).unwrap();
        for key in ["a", "z"] {
            script.place(key, [first, second, spare]).await?;
        }
        script.strict().put("z", "shipped").await?;
        let merge = wire::MergeRangesRequest { range_id, ..Default::default() };
        while script.host.client.admin().merge_ranges(merge.clone()).await?.has_more {}
        script.strict().delete("z").await?;
        script.on(|cluster| (1..=4).for_each(|node| cluster.crash(node, Crash::PowerLost))).await;
        script.on(|cluster| (1..=4).for_each(|node| cluster.restart(node))).await;
        sleep(5 * SECOND).await;
        let at_spare =
            script.host.client_behind(spare).keyspace(KEYSPACE).with_timeout(30 * SECOND);
        let (events, _) =
            script.read_changes(at_spare.watch("").every_change().from(position)).await?;
        ensure!(events == ["z:->new", "z:new>paid", "z:paid>shipped", "z:shipped>-"], "{events:?}");
        let has_no_orphans = |cluster: &mut Cluster| {
            (1..=4).filter_map(|node| cluster.rows(node)).all(|rows| rows.changes == rows.indexed)
        };
        script.until("the index rows of deleted replicas are gone", has_no_orphans).await
    });
}

#[test]
fn a_replica_serves_no_kept_changes_before_it_has_indexed_a_snapshot() {
    play(layout(2, 3), keeping(&[]), async |script| {
        let [.., late] = script.nodes_of("a").await?;
        let request = wire::WatchRequest {
            keyspace: KEYSPACE.into(),
            every_change: true,
            ..Default::default()
        };
        let mut watcher = Watcher::resume(script, late, request).await?;
        watcher.until(|watcher| watcher.caught_up).await?;
        script.on(move |cluster| cluster.crash(late, Crash::Killed)).await;
        script.strict().put("a", "missed").await?;
        script.purge_log("filler").await?;
        script.strict().put("a", "last").await?;
        let installed = script.on(|cluster| cluster.snapshots_installed()).await;
        script.on(move |cluster| cluster.restart(late)).await;
        script
            .until("it has a snapshot", move |cluster| cluster.snapshots_installed() > installed)
            .await?;
        let events = Watcher::resume(script, late, watcher.close()).await?.up_to("a=last").await?;
        ensure!(events.len() == 23 && events[0] == "a=missed", "{} events", events.len());
        Ok(())
    });
}

#[test]
fn old_changes_are_dropped_and_only_a_watch_that_needs_them_is_reset() {
    let keyspace = wire::CreateKeyspaceRequest { keep_changes_ms: 60_000, ..split_at(&[]) };
    play(layout(3, 3), keyspace, async |script| {
        let behind = script.every_change().await?.position();
        script.strict().put("a", "1").await?;
        script.strict().put("a", "2").await?;
        let (_, current) = script.read_changes(script.every_change().from(behind.clone())).await?;
        script.age("a").await?;
        let rows = script.rows(1).await;
        ensure!((rows.changes, rows.indexed) == (0, 0), "{rows:?}");
        script.strict().put("a", "3").await?;
        let (events, _) = script.read_changes(script.every_change().from(current)).await?;
        ensure!(events == ["a:2>3"], "{events:?}");
        let (events, next) = script.read_changes(script.every_change().from(behind)).await?;
        ensure!(events == ["reset", "a=3"], "{events:?}");
        script.strict().put("a", "4").await?;
        let (events, _) = script.read_changes(script.every_change().from(next)).await?;
        ensure!(events == ["a:3>4"], "{events:?}");
        Ok(())
    });
}

#[test]
fn a_watch_begins_in_the_past_also_in_an_idle_range() {
    play(layout(4, 3), keeping(&["m"]), async |script| {
        script.strict().put("a", "early").await?;
        script.strict().put("z", "early").await?;
        sleep(20 * SECOND).await;
        script.strict().put("a", "late").await?;
        let watch = script.every_change().since(10 * SECOND).await?;
        let (events, _) = script.read_changes(script.every_change().from(watch.position())).await?;
        ensure!(events == ["a:early>late"], "{events:?}");
        let (events, _) =
            script.read_changes(script.strict().watch_key("a").since(60 * SECOND)).await?;
        ensure!(events == ["a:->early", "a:early>late"], "{events:?}");
        let too_far =
            script.every_change().since(Duration::from_millis(2 * HOUR_MS)).await.unwrap_err();
        ensure!(too_far.message.contains("for only 60 min"), "{too_far}");
        Ok(())
    });
}

#[test]
fn a_watch_needs_the_setting_and_a_level_of_the_log() {
    play(layout(5, 3), split_at(&["m"]), async |script| {
        script.strict().put("a", "before").await?;
        ensure!(script.every_change().await.unwrap_err().message.contains("--keep-changes"));
        script.keep_changes(HOUR_MS).await?;
        let causal = script.at(Level::Causal).watch("").every_change().await.unwrap_err();
        ensure!(causal.reason == Reason::ArgumentInvalid, "{causal}");
        let (events, position) = script.read_changes(script.every_change().initial()).await?;
        ensure!(events == ["a=before"], "{events:?}");
        let plain = script.strict().watch("").from(position.clone()).await.unwrap_err();
        ensure!(plain.message.contains("a watch of every change"), "{plain}");
        let mut open = script.every_change().await?;
        script.keep_changes(0).await?;
        while open.next().await.is_ok() {}
        script.strict().put("a", "lost").await?;
        script.keep_changes(HOUR_MS).await?;
        let (events, _) = script.read_changes(script.every_change().from(position)).await?;
        ensure!(events == ["reset", "a=lost"], "{events:?}");
        Ok(())
    });
}

#[test]
fn no_keyspace_keeps_changes_before_the_upgrade_is_finished() {
    play(Layout { founding_level: Some(9), ..layout(6, 3) }, split_at(&[]), async |script| {
        ensure!(script.keep_changes(HOUR_MS).await.unwrap_err().reason == Reason::NotEnabled);
        Ok(())
    });
}

#[test]
fn deletes_of_large_values_fill_several_entries_and_all_take_effect() {
    play(layout(7, 3), keeping(&[]), async |script| {
        let (keys, strict) =
            (Vec::from_iter((0..12).map(|key| format!("k{key:02}"))), script.strict());
        for key in &keys {
            strict.put(key, vec![1; 1 << 20]).await?;
        }
        let position = script.every_change().await?.position();
        let (by_log, local) =
            (&keys[..6], script.host.client.keyspace(KEYSPACE).with_level(Level::Causal));
        try_join_all(by_log.iter().map(|key| strict.delete(key))).await?;
        try_join_all(keys[6..].iter().map(|key| local.delete(key))).await?;
        // This write needs all folds of its session.
        local.with_level(Level::Strict).put("last", "1").await?;
        sleep(SECOND).await;
        let (mut events, _) = script.read_changes(script.every_change().from(position)).await?;
        events.sort();
        let expected = keys.iter().map(|key| format!("{key}:large>-")).chain(["last:->1".into()]);
        ensure!(events == Vec::from_iter(expected), "{events:?}");
        Ok(())
    });
}

#[test]
fn a_consumer_keeps_the_option_and_gets_both_changes_of_one_entry() {
    play(layout(8, 3), keeping(&[]), async |script| {
        let (consumer, seen) = (
            || script.strict().consumer("bill", "").until_idle().batch_size(1),
            RefCell::new(Vec::new()),
        );
        let handle = async |batch: Batch| {
            seen.borrow_mut().extend(batch.events);
            Ok::<_, HandlerError>(())
        };
        consumer().every_change().run(&handle, std::future::pending()).await?;
        let puts = ["1", "1", "1"].map(|value| latitude_client::Operation::put("a", value));
        script.strict().batch(puts.into()).await.into_iter().try_for_each(|put| put.map(drop))?;
        sleep(70 * SECOND).await;
        consumer().run(&handle, std::future::pending()).await?;
        let seen = seen.into_inner();
        ensure!(seen.iter().any(|event| event.detail().is_some_and(|detail| detail.index > 0)));
        let events = Vec::from_iter(seen.iter().map(describe));
        ensure!(events == ["a:->1", "a:1>1", "a:1>1"], "{events:?}");
        Ok(())
    });
}

#[test]
fn without_the_setting_a_change_buffer_outlives_the_takeover_of_a_standby() {
    play(layout(9, 3), split_at(&[]), async |script| {
        let paused = Watcher::open(script, 1, Level::Strict).await?.close();
        for value in ["new", "paid", "shipped"] {
            script.strict().put("a", value).await?;
            sleep(10 * SECOND).await;
        }
        let events = Watcher::resume(script, 2, paused).await?.up_to("a=shipped").await?;
        ensure!(events == ["a=new", "a=paid", "a=shipped"], "{events:?}");
        Ok(())
    });
}

#[test]
fn a_key_that_is_deleted_after_an_unrecorded_part_of_the_initial_content_is_reported() {
    for keyspace in [keeping(&[]), split_at(&[])] {
        let every_change = keyspace.keep_changes_ms > 0;
        play(layout(10, 3), keyspace, async move |script| {
            script.strict().put("a", "1").await?;
            script.strict().put("b", "1").await?;
            let consumer = || {
                let consumer = script.strict().consumer("copy", "").initial().until_idle();
                if every_change { consumer.every_change().rescan_on_reset() } else { consumer }
            };
            // The handler applies its events, but the runner stops before it returns.
            consumer().run(|_| std::future::pending(), sleep(3 * SECOND)).await?;
            script.strict().delete("a").await?;
            let seen = RefCell::new(Vec::new());
            let handle = async |batch: Batch| {
                seen.borrow_mut().extend(batch.events.iter().map(describe));
                Ok::<_, HandlerError>(())
            };
            consumer().run(&handle, std::future::pending()).await?;
            let expected = &["reset", "a=-", "b=1"][usize::from(!every_change)..];
            ensure!(*seen.borrow() == expected, "{seen:?}");
            Ok(())
        });
    }
}
