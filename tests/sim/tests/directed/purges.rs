//! Purges. Each deleted key and value has the text `SECRET`, so one search of the disks finds any place that a purge forgets.

use std::future::pending;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{
    Batch, Commit, Event, Expected, HandlerError, Keyspace, Level, NodeId, Operation, RangeId,
    Transaction, wire,
};
use latitude_node::Thresholds;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use tokio::time::{Instant, sleep};
use wire::ValueType::{Counter, Map, Set, Siblings};

use super::consumers::drain;
use super::everyday::with_id;
use super::script::{SECOND, Script, layout, play, put, regions, split_at};

const DAY: Duration = Duration::from_secs(86_400);
const RECENT: &str = "recent deletions";

fn keeping() -> wire::CreateKeyspaceRequest {
    let day_ms = DAY.as_millis() as u64;
    wire::CreateKeyspaceRequest {
        keep_changes_ms: day_ms,
        keep_deletes_ms: day_ms,
        ..split_at(&[])
    }
}

impl Script {
    async fn call_purge(&self, keyspace: &str, status_only: bool) -> Result<wire::PurgeReply> {
        let request = wire::PurgeRequest { keyspace: keyspace.into(), status_only };
        Ok(self.host.client.admin().purge(request).await?)
    }

    /// Polls the latest purge. It skips the time for which recent deletions stay, unless the caller waits for that.
    async fn follow_purge(&self, obstacle: Option<&str>) -> Result<wire::PurgeReply> {
        let (deadline, mut last) = (Instant::now() + 150 * SECOND, None);
        loop {
            ensure!(Instant::now() < deadline, "the purge is stuck: {last:?}");
            sleep(SECOND).await;
            let Ok(reply) = self.call_purge("", true).await else { continue };
            let waits_for = |text: &str| reply.waits_for.iter().any(|it| it.contains(text));
            let has_ended = reply.finished.as_ref().is_some_and(|it| it.number == reply.number);
            if has_ended || obstacle.is_some_and(waits_for) {
                ensure!(
                    has_ended == obstacle.is_none(),
                    "the purge has not waited for {obstacle:?}"
                );
                return Ok(reply);
            }
            if waits_for(RECENT) {
                self.on(|cluster| cluster.skip(180 * SECOND)).await;
                sleep(2 * SECOND).await;
            }
            last = Some(reply);
        }
    }

    /// Returns the places that the latest purge leaves to the operator.
    async fn end_of_purge(&self) -> Result<Vec<String>> {
        Ok(self.follow_purge(None).await?.finished.context("it has ended")?.remains)
    }

    async fn traces(&self, text: &'static str) -> Vec<String> {
        self.on(move |cluster| cluster.search_disks(text.as_bytes())).await
    }

    /// Waits for the latest purge, which must leave no secret.
    async fn ensure_purged(&self) -> Result<()> {
        let (remains, traces) = (self.end_of_purge().await?, self.traces("SECRET").await);
        ensure!(remains.is_empty() && traces.is_empty(), "{remains:?} {traces:#?}");
        self.until("the replicas are equal", |cluster| cluster.replicas_differ().is_none()).await
    }

    async fn typed(&self, name: &str, value_type: wire::ValueType) -> Result<Keyspace> {
        let request = wire::CreateKeyspaceRequest {
            name: name.into(),
            r#type: value_type as i32,
            ..keeping()
        };
        self.host.client.admin().create_keyspace(request).await?;
        Ok(self.host.client.keyspace(name))
    }
}

/// Writes and removes secrets in registers.
async fn litter_registers(script: &Script) -> Result<()> {
    let session = script.host.client.keyspace(KEYSPACE);
    for (name, level) in
        [("strict", Level::Strict), ("causal", Level::Causal), ("eventual", Level::Eventual)]
    {
        let keys = session.clone().with_level(level);
        keys.put(name, "SECRET overwritten").await?;
        keys.put(name, "live").await?;
        keys.clone().with_ttl(30 * DAY).put(format!("SECRET {name}"), "SECRET deleted").await?;
        keys.delete(format!("SECRET {name}")).await?;
        keys.with_ttl(SECOND).put(format!("SECRET due {name}"), "SECRET expired").await?;
    }
    session.put("cas", "SECRET compared").await?;
    session.compare_and_set("cas", Expected::Absent, Some("SECRET refused".into())).await?;
    session
        .compare_and_set("cas", Expected::Value("SECRET compared".into()), Some("live".into()))
        .await?;
    script.host.client.locks().lock("SECRET lock", 5 * SECOND).await?.release().await?;
    // A purge covers only the keys that are due at its call.
    sleep(SECOND).await;
    Ok(())
}

/// Writes and removes secrets in the other types. Returns the map.
async fn litter_collections(script: &Script) -> Result<Keyspace> {
    let (sets, maps) = (script.typed("sets", Set).await?, script.typed("maps", Map).await?);
    let (counters, siblings) =
        (script.typed("counters", Counter).await?, script.typed("siblings", Siblings).await?);
    let (sets, maps) = (sets.with_level(Level::Causal), maps.with_level(Level::Causal));
    for element in ["SECRET element", "live"] {
        sets.set_add("set", element).await?;
    }
    sets.set_remove("set", "SECRET element").await?;
    sets.clone().with_ttl(SECOND).set_add("lives", "SECRET life").await?;
    for value in ["SECRET hidden", "SECRET hidden too", "live"] {
        maps.map_put("map", "field", value).await?;
    }
    counters.clone().with_level(Level::Causal).add("SECRET counter", 1).await?;
    counters.delete("SECRET counter").await?;
    siblings.put_sibling("cart", "SECRET sibling", Default::default()).await?;
    siblings.put_sibling("cart", "live", siblings.siblings("cart").await?.value.context).await?;
    sleep(SECOND).await;
    sets.set_add("lives", "live").await?;
    Ok(maps)
}

/// Drops a keyspace with a secret bound, whose keys a transaction has copied into another keyspace's log.
async fn litter_dropped(script: &Script) -> Result<()> {
    let (client, gone) =
        (&script.host.client, script.typed("gone", wire::ValueType::Register).await?);
    client.admin().split_range("gone", "SECRET bound").await?;
    let own = script.host.client.keyspace(KEYSPACE);
    let commit = Commit::new().on(&gone, Transaction::new().put("SECRET key", "SECRET committed"));
    ensure!(
        client
            .commit(commit.on(&own, Transaction::new().put("other", "live")))
            .await?
            .value
            .is_applied()
    );
    gone.with_ttl(30 * DAY).put("SECRET hint", "v").await?;
    sleep(2 * SECOND).await;
    script.on(|cluster| cluster.expect_drop(1, "gone")).await;
    Ok(client.admin().drop_keyspace("gone").await.map(drop)?)
}

#[test]
fn a_purge_leaves_no_trace_of_any_feature_and_changes_no_live_key() {
    play(regions(1), keeping(), async |script| {
        litter_registers(script).await?;
        litter_dropped(script).await?;
        let maps = litter_collections(script).await?;
        let kinds = [
            "SECRET overwritten",
            "SECRET deleted",
            "SECRET expired",
            "SECRET due",
            "SECRET compared",
            "SECRET lock",
            "SECRET element",
            "SECRET life",
            "SECRET hidden",
            "SECRET counter",
            "SECRET sibling",
            "SECRET bound",
            "SECRET committed",
            "SECRET hint",
        ];
        for kind in kinds {
            ensure!(!script.traces(kind).await.is_empty(), "the search does not find {kind}");
        }
        let position = script.strict().watch("").every_change().await?.position();
        script.call_purge("", false).await?;
        script.follow_purge(Some(RECENT)).await?;
        // The kept change of this write has the field's old state.
        maps.map_put("map", "field", "later").await?;
        script.strict().put("strict", "later").await?;
        script.ensure_purged().await?;

        ensure!(maps.fields("map").await?.value == [("field".into(), "later".into())]);
        for key in ["set", "lives"] {
            ensure!(script.host.client.keyspace("sets").members(key).await?.value == ["live"]);
        }
        for key in ["causal", "eventual", "cas", "other"] {
            ensure!(
                script.strict().get(key).await?.value.is_some_and(|it| it.bytes == "live"),
                "{key}"
            );
        }
        let events =
            script.strict().watch("").every_change().from(position).await?.barrier().await?;
        let is_reset = |event: &Event| matches!(event, Event::Reset { .. });
        ensure!(events.len() == 1 || events.iter().any(is_reset), "{events:?}");
        ensure!(script.rows(1).await.changes == 2, "only the changes after the call stay");
        Ok(())
    });
}

#[test]
fn a_purge_covers_many_pages_and_a_key_with_more_rows_than_a_page() {
    play(layout(8, 3), keeping(), async |script| {
        let keys = script.strict();
        // Live and deleted keys alternate, so that pages end at both.
        let deleted = |number: u32| format!("{number:04} SECRET");
        let mut puts = Vec::from_iter((0..2500).map(|_| Operation::put("0700 hot", "SECRET")));
        for number in 0..1500 {
            puts.push(Operation::put(format!("{number:04}"), "live"));
            puts.push(Operation::put(deleted(number), "SECRET"));
        }
        let deletes = Vec::from_iter((0..1500).map(deleted).map(Operation::delete));
        for writes in puts.chunks(500).chain(deletes.chunks(500)) {
            keys.batch(writes.to_vec()).await.into_iter().try_for_each(|it| it.map(drop))?;
        }
        keys.put("0700 hot", "live").await?;
        script.call_purge("", false).await?;
        script.ensure_purged().await?;
        ensure!(keys.delete_prefix("0").await? + keys.delete_prefix("1").await? == 1501);
        Ok(())
    });
}

#[test]
fn a_purge_lets_no_late_retry_bring_a_value_back() {
    play(layout(2, 3), split_at(&[]), async |script| {
        let write = with_id(script, put("SECRET key", "SECRET value"));
        script.host.send(1, write.clone()).await?;
        sleep(SECOND).await;
        script.strict().delete("SECRET key").await?;
        script.call_purge("", false).await?;
        sleep(40 * SECOND).await;
        script.host.send(2, write).await?;
        sleep(2 * SECOND).await;
        ensure!(
            script.strict().get("SECRET key").await?.value.is_none(),
            "the retry has undone the deletion"
        );
        script.ensure_purged().await
    });
}

#[test]
fn a_purge_waits_for_a_node_that_is_away_and_covers_its_unfolded_deletion() {
    play(regions(3), split_at(&[]), async |script| {
        let [.., away] = script.nodes_of("k").await?;
        script.strict().put("k", "SECRET").await?;
        sleep(SECOND).await;
        script.on(move |cluster| cluster.isolate(away)).await;
        script.send(away, Level::Causal, put("k", "live")).await?;
        sleep(5 * SECOND).await;
        script.call_purge(KEYSPACE, false).await?;
        script.follow_purge(Some(&format!("n{away} is down"))).await?;
        script.on(Cluster::heal).await;
        script.ensure_purged().await
    });
}

#[test]
fn a_purge_resumes_after_a_power_cut_a_move_and_a_split_in_each_step() {
    play(Layout { distinct_zones: true, ..layout(4, 4) }, keeping(), async |script| {
        litter_registers(script).await?;
        script.call_purge("", false).await?;
        let mut seen = 0;
        while seen < 5 {
            sleep(SECOND / 20).await;
            let Ok(reply) = script.call_purge("", true).await else { continue };
            if reply.finished.is_some() {
                break;
            }
            if reply.waits_for.iter().any(|it| it.contains(RECENT)) {
                script.on(|cluster| cluster.skip(60 * SECOND)).await;
                sleep(SECOND).await;
            }
            if reply.step > std::mem::replace(&mut seen, reply.step) {
                script
                    .on(|cluster| (1..=4).for_each(|node| cluster.crash(node, Crash::PowerLost)))
                    .await;
                script.on(|cluster| (1..=4).for_each(|node| cluster.restart(node))).await;
                sleep(4 * SECOND).await;
                let nodes = script.nodes_of("A").await?;
                let spare = (1..=4)
                    .find(|node| !nodes.contains(node))
                    .context("one node has no replica")?;
                let range = RangeId(script.range_of("A").await?.range_id);
                let admin = script.host.client.admin();
                admin.move_replica(range, NodeId(nodes[2]), NodeId(spare), 30 * SECOND).await?;
                script
                    .split(["strict", "eventual", "causal", "cas", "ca"][5 - seen as usize])
                    .await?;
            }
        }
        ensure!(seen >= 4, "the faults have missed the steps after {seen}");
        script.ensure_purged().await
    });
}

#[test]
fn a_former_leader_does_not_keep_its_log_for_the_recipient_of_its_snapshot() {
    play(Layout { distinct_zones: true, ..layout(7, 4) }, split_at(&[]), async |script| {
        for value in ["SECRET", "live"] {
            script.strict().put("k", value).await?;
        }
        let nodes @ [leader, follower, _] = script.nodes_of("k").await?;
        let spare =
            (1..=4).find(|node| !nodes.contains(node)).context("one node has no replica")?;
        script.place("k", [leader, follower, spare]).await?;
        script.lead("k", follower).await?;
        script.call_purge("", false).await?;
        script.ensure_purged().await
    });
}

#[test]
fn a_purge_waits_for_a_consumer_and_names_its_dead_letter() {
    play(layout(5, 3), split_at(&[]), async |script| {
        let consumer = || script.strict().consumer("billing", "").initial();
        script.strict().put("SECRET key", "v").await?;
        script.strict().put("stays", "v").await?;
        let reject = async |_: Batch| Err(HandlerError::Rejected("no".into()));
        Box::pin(consumer().until_idle().run(reject, pending())).await?;
        script.strict().delete("SECRET key").await?;
        script.call_purge(KEYSPACE, false).await?;
        script.follow_purge(Some("consumer billing has not read")).await?;
        script.age("k").await?;
        // The retry of a dead letter would deliver the deletion too, so the handler rejects that as well.
        Box::pin(consumer().until_idle().run(reject, pending())).await?;
        let remains = script.end_of_purge().await?;
        ensure!(
            matches!(&remains[..], [it] if it.contains("dead letters of deleted or changed keys (1)")),
            "{remains:?}"
        );

        script.host.client.consumers().retry("billing").await?;
        let events = drain(consumer(), Duration::ZERO, pending()).await?;
        ensure!(events.iter().any(|it| matches!(it, Event::Delete { .. })), "{events:?}");
        script.call_purge(KEYSPACE, false).await?;
        script.ensure_purged().await
    });
}

#[test]
fn a_purge_moves_automatic_bounds_off_deleted_keys_and_names_a_manual_one() {
    let thresholds = Thresholds { bytes: 16 << 10, grows: false, hot: 1000.0, window: SECOND };
    let layout = Layout {
        rebalance: true,
        thresholds,
        snapshots: Layout::small(6).snapshots,
        ..layout(6, 3)
    };
    play(layout, keeping(), async |script| {
        let (admin, key) = (script.host.client.admin(), |number: u32| format!("SECRET{number:02}"));
        for name in (0..8).map(key).chain((0..2).map(|number| format!("live{number}"))) {
            script.strict().put(name, vec![b'v'; 5 << 10]).await?;
        }
        sleep(30 * SECOND).await;
        let bounds = async || {
            let ranges = admin.ranges(KEYSPACE).await?.into_iter();
            anyhow::Ok(Vec::from_iter(ranges.filter(|range| range.start.starts_with(b"SECRET"))))
        };
        ensure!(bounds().await?.len() > 1, "automatic splits have chosen the keys");
        script.split("SECRET99").await?;
        for number in 0..8 {
            script.strict().delete(key(number)).await?;
        }
        script.call_purge("", false).await?;
        let (remains, bounds) = (script.end_of_purge().await?, bounds().await?);
        ensure!(bounds.len() == 1 && remains.len() == 1, "{bounds:?} {remains:?}");
        let traces = script.traces("SECRET0").await;
        ensure!(traces.is_empty(), "{traces:#?}");

        let range_id = script.range_of("SECRET0").await?.range_id;
        ensure!(
            remains[0].ends_with(&format!("`latitude admin range merge r{range_id}`")),
            "{remains:?}"
        );
        while admin
            .merge_ranges(wire::MergeRangesRequest { range_id, ..Default::default() })
            .await?
            .has_more
        {}
        script.call_purge("", false).await?;
        script.ensure_purged().await
    });
}
