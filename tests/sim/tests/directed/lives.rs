//! Sets and counters expire while an origin is cut off, across a split and an election.

use std::future::pending;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{EntryValue, Event, Level, Scan, TypedValue, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;

use super::consumers::drain;
use super::script::{SECOND, Script, command, get, layout, play, regions, split_at};
use super::transactions::{add, commit, counters};
use super::watches::watcher::Watcher;

const TTL: Duration = Duration::from_secs(4);
/// Longer than any test.
const LONG_TTL_MS: u64 = 3_000_000;

fn of_type(value_type: wire::ValueType) -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { r#type: value_type as i32, ..split_at(&[]) }
}

fn set_add(key: &'static str, element: &'static str) -> Operation {
    Operation::SetAdd(wire::SetAdd { key: key.into(), element: element.into() })
}

/// Cuts a follower off, once it has this many keys.
async fn cut_off_follower(script: &Script, keys: usize) -> Result<u32> {
    let [_, _, node] = script.nodes_of("x").await?;
    script.until("the node has the keys", move |c| c.rows(node).unwrap().values == keys).await?;
    script.on(move |cluster| cluster.isolate(node)).await;
    Ok(node)
}

/// Moves the keys from `m` on to a new range, and elects another leader for it.
async fn split_and_elect(script: &Script, cut_off: u32) -> Result<()> {
    script.split("m").await?;
    let [_, followers @ ..] = script.nodes_of("x").await?;
    script.lead("x", followers.into_iter().find(|node| *node != cut_off).unwrap()).await
}

/// Heals the cut, and waits until the writes of that time are folded.
async fn heal(script: &Script) -> Result<()> {
    script.on(Cluster::heal).await;
    sleep(10 * SECOND).await;
    script.until("the replicas are equal", |c| c.replicas_differ().is_none()).await
}

async fn write_at(script: &Script, node: u32, write: Operation, ttl_ms: Option<u64>) -> Result<()> {
    script.host.send(node, wire::Command { ttl_ms, ..command(Level::Causal, write) }).await?;
    Ok(())
}

async fn read_at(
    script: &Script,
    node: u32,
    level: Level,
    key: &'static str,
) -> Result<Vec<String>> {
    let result = script.send(node, level, get(key)).await?.result;
    let Some(wire::reply::Result::Get(got)) = result else { bail!("{result:?} is not of a get") };
    Ok(match got.typed.and_then(|typed| typed.value) {
        Some(wire::typed_value::Value::Set(set)) => {
            set.elements.iter().map(|element| element.escape_ascii().to_string()).collect()
        }
        Some(wire::typed_value::Value::Counter(sum)) => vec![sum.to_string()],
        other => bail!("{other:?} is neither a set nor a counter"),
    })
}

async fn ensure_members(script: &Script, key: &str, expected: &[&str]) -> Result<()> {
    let members = script.strict().members(key).await?.value;
    ensure!(members == expected, "{key} has {members:?}, not {expected:?}");
    Ok(())
}

#[test]
fn no_level_serves_an_expired_set_while_an_origin_is_cut_off() {
    play(layout(1310, 3), of_type(wire::ValueType::Set), async |script| {
        let keys = ["x/get", "x/many", "x/part", "x/scan", "x/unread"];
        for key in keys {
            script.strict().with_ttl(TTL).set_add(key, "login").await?;
        }
        let cut_off = cut_off_follower(script, keys.len()).await?;
        sleep(TTL / 2).await;
        // A new leader removes nothing in the background for 5 s.
        split_and_elect(script, cut_off).await?;
        sleep(TTL / 2).await;
        for level in [Level::Causal, Level::Eventual] {
            ensure!(read_at(script, cut_off, level, "x/get").await?.is_empty(), "at {level}");
        }
        let [leader, ..] = script.nodes_of("x").await?;
        let span =
            wire::Scan { start: "x/scan".into(), end: Some("x/t".into()), ..wire::Scan::default() };
        for read in [
            get("x/get"),
            Operation::GetMany(wire::GetMany { keys: vec!["a".into(), "x/many".into()] }),
            Operation::GetPart(wire::GetPart { key: "x/part".into(), names: vec!["login".into()] }),
            Operation::Scan(span),
        ] {
            let result = format!("{:?}", script.send(leader, Level::Strict, read).await?.result);
            ensure!(!result.contains("Expiry"), "a due key is served: {result}");
        }
        let is_empty = move |cluster: &mut Cluster| cluster.rows(leader).unwrap().values == 0;
        script.until("the log removes the unread key", is_empty).await?;
        heal(script).await
    });
}

#[test]
fn counts_and_reads_at_a_moment_omit_an_expired_counter_while_an_origin_is_cut_off() {
    play(layout(1318, 3), of_type(wire::ValueType::Counter), async |script| {
        let keyspace = &script.strict();
        keyspace.add("a", 1).await?;
        for key in ["w", "x", "y"] {
            keyspace.clone().with_ttl(TTL).add(key, 5).await?;
        }
        let cut_off = cut_off_follower(script, 4).await?;
        sleep(TTL / 2).await;
        split_and_elect(script, cut_off).await?;
        sleep(TTL / 2).await;
        let read = keyspace.read(|view| async move { view.get_many(keyspace, ["a", "w"]).await });
        assert_eq!(Box::pin(read).await?, [1, 0].map(TypedValue::Counter));
        let entries = keyspace.get_many(["a", "x"]).await?.value;
        ensure!(matches!(entries[..], [Some(_), None]), "{entries:?}");
        assert_eq!(keyspace.count(Scan::all()).await?.value, 1);
        heal(script).await
    });
}

#[test]
fn v7_an_add_does_not_count_on_an_expired_counter() {
    play(layout(1311, 3), of_type(wire::ValueType::Counter), async |script| {
        for key in ["x", "y"] {
            script.strict().with_ttl(TTL).add(key, 5).await?;
        }
        let cut_off = cut_off_follower(script, 2).await?;
        sleep(TTL / 2).await;
        split_and_elect(script, cut_off).await?;
        sleep(TTL / 2).await;
        script.strict().add("x", 1).await?;
        let local = wire::CounterAdd { key: "y".into(), amount: 2, ..wire::CounterAdd::default() };
        write_at(script, cut_off, Operation::CounterAdd(local), Some(LONG_TTL_MS)).await?;
        ensure!(read_at(script, cut_off, Level::Causal, "y").await? == ["2"]);
        heal(script).await?;
        for (key, sum) in [("x", 1), ("y", 2)] {
            ensure!(script.strict().counter(key).await?.value == sum, "{key}");
        }
        Ok(())
    });
}

#[test]
fn a_cart_that_was_refreshed_in_a_cut_comes_back_but_not_after_a_delete() {
    play(layout(1312, 3), of_type(wire::ValueType::Set), async |script| {
        let keys = ["x/kept", "x/deleted", "x/locally deleted", "x/removed"];
        for key in keys {
            script.strict().with_ttl(TTL).set_add(key, "milk").await?;
        }
        let cut_off = cut_off_follower(script, keys.len()).await?;
        for key in keys {
            write_at(script, cut_off, set_add(key, "tea"), Some(LONG_TTL_MS)).await?;
        }
        sleep(TTL).await;
        for key in keys {
            ensure_members(script, key, &[]).await?;
        }
        split_and_elect(script, cut_off).await?;
        // The leader tries to drop the hidden content meanwhile.
        sleep(10 * SECOND).await;
        script.strict().set_add("x/kept", "jam").await?;
        ensure_members(script, "x/kept", &["jam"]).await?;
        script.strict().delete("x/deleted").await?;
        let [leader, ..] = script.nodes_of("x").await?;
        let delete = wire::Delete { key: "x/locally deleted".into(), ..wire::Delete::default() };
        let remove = wire::SetRemove { key: "x/removed".into(), element: "milk".into() };
        for write in [Operation::Delete(delete), Operation::SetRemove(remove)] {
            write_at(script, leader, write, None).await?;
        }
        heal(script).await?;
        ensure_members(script, "x/kept", &["jam", "milk", "tea"]).await?;
        for key in &keys[1..] {
            ensure_members(script, key, &["tea"]).await?;
        }
        Ok(())
    });
}

#[test]
fn hidden_content_reaches_a_new_leader_in_a_snapshot_and_is_dropped_after_the_cut() {
    let place = vec![wire::RegionReplicas { region: "eu".into(), replicas: 5 }];
    let sets = wire::CreateKeyspaceRequest { place, ..of_type(wire::ValueType::Set) };
    play(layout(1313, 5), sets, async |script| {
        script.split("m").await?;
        for key in ["x", "y"] {
            script.strict().with_ttl(TTL).set_add(key, "milk").await?;
        }
        // The meta range must keep its quorum, and node 1 answers the admin calls.
        let mut ranges = script.host.client.admin().ranges("").await?;
        ranges.retain(|range| range.keyspace == "(meta)");
        let mut nodes = [5, 4, 3, 2];
        nodes.sort_by_key(|node| ranges[0].replicas.iter().any(|replica| replica.node == *node));
        let [cut_off, late, steady, ..] = nodes;
        script
            .until("the node has the keys", move |c| c.rows(cut_off).unwrap().values == 2)
            .await?;
        script.lead("x", steady).await?;
        script.on(move |c| (c.isolate(cut_off), c.crash(late, Crash::Killed))).await;
        write_at(script, cut_off, set_add("x", "tea"), Some(LONG_TTL_MS)).await?;
        script.until("both keys expire", move |c| c.rows_with_hidden_lives(steady) == 2).await?;
        // These entries replace all earlier ones in the log.
        for _ in 0..20 {
            script.strict().set_add("z", vec![0; 4 << 10]).await?;
        }
        sleep(2 * SECOND).await;
        let installed = script.on(|cluster| cluster.snapshots_installed()).await;
        script.on(move |cluster| cluster.restart(late)).await;
        script.until("it has a snapshot", move |c| c.snapshots_installed() > installed).await?;
        script.until("it has the content", move |c| c.rows_with_hidden_lives(late) == 2).await?;
        // The node catches up with the log.
        sleep(10 * SECOND).await;
        script.lead("x", late).await?;
        // The leader tries to drop the hidden content meanwhile.
        sleep(10 * SECOND).await;
        heal(script).await?;
        ensure_members(script, "x", &["milk", "tea"]).await?;
        let keeps_none = |cluster: &mut Cluster| {
            cluster.nodes().into_iter().all(|node| cluster.rows_with_hidden_lives(node) == 0)
        };
        script.until("the hidden content is dropped", keeps_none).await
    });
}

#[test]
fn a_watch_reports_the_expiry_of_a_counter_and_its_return() {
    play(layout(1317, 3), of_type(wire::ValueType::Counter), async |script| {
        script.strict().with_ttl(TTL).add("x", 5).await?;
        let [leader, ..] = script.nodes_of("x").await?;
        let mut watchers = Vec::new();
        for level in [Level::Strict, Level::Causal] {
            watchers.push(Watcher::open(script, leader, level).await?);
        }
        let cut_off = cut_off_follower(script, 1).await?;
        let refresh = wire::CounterAdd { key: "x".into(), amount: 2, ..Default::default() };
        write_at(script, cut_off, Operation::CounterAdd(refresh), Some(LONG_TTL_MS)).await?;
        for watcher in &mut watchers {
            assert_eq!(watcher.up_to("x").await?, ["x expired"]);
        }
        script.on(Cluster::heal).await;
        for watcher in &mut watchers {
            let events = watcher.up_to("x").await?;
            ensure!(events.iter().all(|event| event.starts_with("x=7")), "{events:?}");
        }
        heal(script).await
    });
}

#[test]
fn a_consumer_gets_the_expiry_of_a_set_and_its_return() {
    play(layout(1319, 3), of_type(wire::ValueType::Set), async |script| {
        let consumer = || script.strict().consumer("mail", "x").initial();
        let events = async || drain(consumer(), Duration::ZERO, pending()).await;
        script.strict().with_ttl(3 * TTL).set_add("x", "milk").await?;
        assert_eq!(events().await?.len(), 1);
        sleep(SECOND).await;
        let cut_off = cut_off_follower(script, script.rows(1).await.values).await?;
        write_at(script, cut_off, set_add("x", "tea"), Some(LONG_TTL_MS)).await?;
        split_and_elect(script, cut_off).await?;
        sleep(4 * TTL).await;
        let expired = events().await?;
        ensure!(matches!(expired[..], [Event::Delete { .. }]), "{expired:?}");
        heal(script).await?;
        let both = EntryValue::Typed(TypedValue::Set(vec!["milk".into(), "tea".into()]));
        let back = events().await?;
        ensure!(matches!(&back[..], [Event::Put { entry, .. }] if entry.value == both), "{back:?}");
        Ok(())
    });
}

#[test]
fn a_quota_that_expires_during_a_transaction_keeps_its_bound() {
    play(regions(1314), counters(), async |script| {
        let mut commits = 0;
        for round in 0..12 {
            if round == 6 {
                script.split("c").await?;
            }
            let (key, node) = (format!("d{round}"), 1 + round / 6);
            script.lead(&key, node).await?;
            script.lead("x", 3).await?;
            let deposit =
                wire::CounterAdd { key: key.clone().into(), amount: 5, ..Default::default() };
            let deposit = command(Level::Strict, Operation::CounterAdd(deposit));
            let sent = script.host.now();
            script.host.send(node, wire::Command { ttl_ms: Some(2_000), ..deposit }).await?;
            let early = Duration::from_millis(30) * (round % 6);
            sleep((sent + 2 * SECOND - early).saturating_sub(script.host.now())).await;
            script.host.send(node, commit(vec![add(&key, -3), add("x", 3)])).await?;
            sleep(SECOND).await;
            ensure!(script.strict().counter(&key).await?.value == 0, "round {round}");
            commits = script.strict().counter("x").await?.value / 3;
        }
        ensure!((1..12).contains(&commits), "{commits} of 12 have committed");
        Ok(())
    });
}

#[test]
fn a_range_switches_its_rules_when_the_upgrade_is_finished() {
    let layout = Layout { founding_level: Some(9), ..layout(1315, 3) };
    play(layout, of_type(wire::ValueType::Counter), async |script| {
        for key in ["a", "x"] {
            script.strict().with_ttl(TTL).add(key, 5).await?;
        }
        let cut_off = cut_off_follower(script, 2).await?;
        sleep(2 * TTL).await;
        ensure!(script.strict().counter("x").await?.value == 5, "release 0.6 waits for the origin");
        ensure!(read_at(script, cut_off, Level::Eventual, "x").await? == ["5"]);
        heal(script).await?;
        script.strict().with_ttl(3 * TTL).add("x", 5).await?;
        script.split("m").await?;
        script.host.client.admin().finish_upgrade().await?;
        // Every node polls the directory meanwhile.
        sleep(3 * SECOND).await;
        let cut_off = cut_off_follower(script, 1).await?;
        sleep(3 * TTL).await;
        ensure!(read_at(script, cut_off, Level::Eventual, "x").await? == ["0"]);
        script.strict().add("x", 1).await?;
        ensure!(script.strict().counter("x").await?.value == 1);
        heal(script).await
    });
}
