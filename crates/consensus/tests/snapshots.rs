//! A replica that is behind the purged log catches up from a snapshot, despite faults.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::common::{Cluster, RANGE, replica, written};
use bytes::Bytes;
use latitude_consensus::{
    Birth, Group, LeaderToken, SnapshotSettings, SnapshotState, SnapshotStats, Step, TransferError,
};
use latitude_range::{Entry, RangeMeta, Reader};
use latitude_storage::{Batch, Column, Engine, Scan, View, key};
use latitude_types::{Generation, Key, KeySpan, KeyspaceId, NodeId, RangeId, ReplicaId};
use tokio::time::{Instant, sleep};

const WAIT: Duration = Duration::from_secs(10);
const SMALL: SnapshotSettings = SnapshotSettings {
    log_bytes_max: 64 << 10,
    log_cache_bytes: 1 << 20,
    bytes_per_second: 32 << 20,
};

/// Three nodes whose logs are short, led by node 1.
async fn cluster() -> (Cluster, LeaderToken) {
    Cluster::with(Duration::from_millis(5), SMALL).await.lead().await
}

fn value(key: &str) -> String {
    format!("{key}:{}", "x".repeat(2_000))
}

/// Writes this many keys at a node. Every write must be acknowledged.
async fn fill(cluster: &Cluster, node: u32, token: LeaderToken, prefix: &str, keys: usize) {
    for i in 0..keys {
        let key = format!("{prefix}{i}");
        let put = cluster.put(node, token, &key, &value(&key)).await;
        assert!(written(&put.expect("a quorum is up")));
    }
}

/// All rows of a node's base.
fn rows(cluster: &Cluster, node: u32) -> Vec<(Bytes, Bytes)> {
    let base = cluster.node(node).engine.scan(Column::Base, Scan::all());
    base.map(|row| row.expect("the row reads")).collect()
}

/// Waits until a node's log begins after `index`.
async fn purged(cluster: &Cluster, node: u32, index: u64) {
    let begins_later = || (cluster.group(node).status().first_index > index + 1).then_some(());
    cluster.wait("the log is purged", begins_later).await;
}

/// Isolates node 3 until the other nodes have purged entries that it needs.
async fn behind(cluster: &Cluster, token: LeaderToken) {
    fill(cluster, 1, token, "before", 5).await;
    cluster.net.isolate(3);
    let last = cluster.group(3).status().last_index;
    fill(cluster, 1, token, "key", 150).await;
    purged(cluster, 1, last).await;
    purged(cluster, 2, last).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_behind_a_purge_is_caught_up_by_one_snapshot_and_can_lead() {
    let (cluster, token) = cluster().await;
    behind(&cluster, token).await;
    let status = cluster.group(1).status();
    assert!(status.log_bytes <= 2 * SMALL.log_bytes_max, "{status:?}");
    cluster.net.heal();
    cluster.applied_everywhere(status.applied_index).await;
    assert_eq!(rows(&cluster, 3), rows(&cluster, 1));
    let stats = |node: u32| cluster.node(node).context.snapshots.stats();
    cluster.wait("the leader knows", || (stats(1).sent() > 0).then_some(())).await;
    assert_eq!((stats(1).sent(), stats(3).received(), stats(3).installed()), (1, 1, 1));
    assert_eq!((stats(1).failed(), stats(3).failed()), (0, 0));
    assert!(stats(1).bytes_sent() > 300_000 && stats(3).bytes_received() > 300_000);
    assert_eq!(cluster.node(3).engine.staged(), Ok(vec![]), "nothing is left behind");

    // From here on it gets entries from the log.
    fill(&cluster, 1, token, "after", 5).await;
    cluster.applied_everywhere(cluster.group(1).status().applied_index).await;
    assert_eq!(stats(1).sent(), 1);
    assert_eq!(cluster.group(3).commit_ts_max(), cluster.group(1).commit_ts_max());
    let caught_up = || cluster.group(1).transfer_leader(NodeId(3));
    while caught_up().await.is_err() {
        sleep(Duration::from_millis(50)).await;
    }
    let (leader, token) = cluster.leader_other_than(1).await;
    assert_eq!(leader, 3);
    cluster.group(3).read_index(WAIT).await.expect("all are up");
    fill(&cluster, 3, token, "led by 3, ", 5).await;
    cluster.applied_everywhere(cluster.group(3).status().applied_index).await;
    assert_eq!(rows(&cluster, 1), rows(&cluster, 3));
}

#[tokio::test(start_paused = true)]
async fn leadership_is_not_transferred_to_a_follower_that_needs_a_snapshot() {
    let slow = SnapshotSettings { bytes_per_second: 32 << 10, ..SMALL };
    let (cluster, token) = Cluster::with(Duration::from_millis(5), slow).await.lead().await;
    behind(&cluster, token).await;
    cluster.net.heal();
    let group = cluster.group(1);
    cluster.wait("it answers", || group.keeps_up(&group.status(), replica(3)).then_some(())).await;
    assert_eq!(group.transfer_leader(NodeId(3)).await, Err(TransferError::Behind(NodeId(3))));
    fill(&cluster, 1, token, "after", 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_short_absence_needs_no_snapshot() {
    let (cluster, token) = cluster().await;
    fill(&cluster, 1, token, "before", 100).await;
    cluster.net.isolate(3);
    fill(&cluster, 1, token, "key", 10).await;
    sleep(Duration::from_secs(30)).await;
    cluster.net.heal();
    cluster.applied_everywhere(cluster.group(1).status().applied_index).await;
    assert_eq!(cluster.node(1).context.snapshots.stats().sent(), 0);
    assert!(cluster.node(1).context.snapshots.stats().purges() > 0);
    assert_eq!(rows(&cluster, 3), rows(&cluster, 1));
}

#[tokio::test(start_paused = true)]
async fn a_purged_replica_reopens_with_its_highest_commit_timestamp() {
    let (mut cluster, token) = cluster().await;
    fill(&cluster, 1, token, "key", 100).await;
    purged(&cluster, 2, 10).await;
    let commit_ts = cluster.group(2).commit_ts_max();
    for node in [2, 2] {
        cluster.crash(node).await;
        cluster.start(node).await.expect("a purge loses nothing that is needed");
    }
    assert!(cluster.group(2).status().first_index > 10);
    assert_eq!(cluster.group(2).commit_ts_max(), commit_ts);
    cluster.applied_everywhere(cluster.group(1).status().applied_index).await;
    assert_eq!(rows(&cluster, 2), rows(&cluster, 1));
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_an_entry_after_the_purged_ones_is_not_opened() {
    let (mut cluster, token) = cluster().await;
    fill(&cluster, 1, token, "key", 100).await;
    purged(&cluster, 3, 10).await;
    let first = cluster.group(3).status().first_index;
    cluster.node(3).group.stop().await;
    let mut batch = Batch::new();
    batch.delete(Column::Log, key::log::entry(RANGE, Generation(1), first));
    cluster.node(3).engine.write(batch).expect("the disk has space");
    cluster.shut_down(3).await;
    let error = cluster.start(3).await.expect_err("something is lost").to_string();
    assert!(error.contains(&format!("entry {first} is missing")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_respects_the_rate_limit() {
    let slow = SnapshotSettings { bytes_per_second: 10 << 10, ..SMALL };
    let (cluster, token) = Cluster::with(Duration::from_millis(5), slow).await.lead().await;
    behind(&cluster, token).await;
    let begun = Instant::now();
    cluster.net.heal();
    while cluster.node(3).context.snapshots.stats().installed() == 0 {
        assert!(begun.elapsed() < Duration::from_secs(600));
        sleep(Duration::from_secs(1)).await;
    }
    let bytes = cluster.node(1).context.snapshots.stats().bytes_sent();
    let seconds = bytes / slow.bytes_per_second;
    assert!(seconds > 20 && begun.elapsed().as_secs() + 1 >= seconds, "{:?}", begun.elapsed());
    assert_eq!(cluster.group(1).leadership().token, Some(token), "no replica gave up");
}

/// The acknowledged keys, with their values.
type Acknowledged = BTreeMap<String, String>;

/// Tries four writes while there is a leader, and records those that are acknowledged.
async fn write_some(cluster: &Cluster, acknowledged: &mut Acknowledged, round: usize) {
    for i in 0..4 {
        let leader = cluster
            .nodes()
            .into_iter()
            .find_map(|node| Some((node, cluster.group(node).leadership().token?)));
        let Some((leader, token)) = leader else { return };
        let key = format!("round {round}, {i}");
        let text = value(&key);
        let put = cluster.put(leader, token, &key, &text);
        if let Ok(Ok(appended)) = tokio::time::timeout(Duration::from_secs(2), put).await
            && written(&appended)
        {
            acknowledged.insert(key.clone(), value(&key));
        }
    }
}

/// Cuts the power of a node at this step, twice in a row. Every acknowledged write must survive.
async fn crash_twice_at(step: Step) {
    let (mut cluster, token) = cluster().await;
    let mut acknowledged = Acknowledged::new();
    behind(&cluster, token).await;
    for key in (0..5).map(|i| format!("before{i}")).chain((0..150).map(|i| format!("key{i}"))) {
        acknowledged.insert(key.clone(), value(&key));
    }
    cluster.crash_at(step, 2);
    cluster.net.heal();
    let mut crashes = 0;
    for round in 0.. {
        crashes += cluster.restart_crashed().await;
        let installed = cluster.node(3).context.snapshots.stats().installed();
        if cluster.crashes_left() == 0 && (installed > 0 || step >= Step::Mark) {
            break;
        }
        assert!(round < 600, "{crashes} crashes at {step}, and no end");
        write_some(&cluster, &mut acknowledged, round).await;
        sleep(Duration::from_millis(100)).await;
    }
    crashes += cluster.restart_crashed().await;
    assert_eq!(crashes, 2, "{step}");
    let (leader, _) = cluster.leader().await;
    let read = loop {
        match cluster.group(leader).read_index(WAIT).await {
            Ok(index) => break index,
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    };
    cluster.applied_everywhere(read).await;
    for node in 1..=3 {
        for (key, value) in &acknowledged {
            assert_eq!(cluster.value(node, key).as_ref(), Some(value), "node {node}, {step}");
        }
    }
    assert_eq!(rows(&cluster, 3), rows(&cluster, leader), "{step}");
    assert_eq!(rows(&cluster, 2), rows(&cluster, leader), "{step}");
    let marker = key::node::installing(RANGE);
    assert_eq!(cluster.node(3).engine.get(Column::Node, &marker), Ok(None), "{step}");
    assert_eq!(cluster.node(3).engine.staged(), Ok(vec![]), "{step}");
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_step_twice_in_a_row_loses_nothing_and_ends_equal() {
    for step in Step::ALL {
        crash_twice_at(step).await;
    }
}

/// Compares a point read of one register with a direct read of the store.
fn assert_reads_as_stored(cluster: &Cluster, node: u32) {
    let (group, key) = (cluster.group(node), Key::new(b"key7").expect("it is a key"));
    let read = |reader: Reader<'_>| {
        (reader.meta().clone(), reader.get(&key), group.applied_in(reader.view()).ok())
    };
    let stored = Reader::new(RANGE, &*cluster.node(node).engine);
    assert_eq!(group.base(Some(&key)).reader().map(read), stored.map(read));
}

#[tokio::test(start_paused = true)]
async fn a_register_is_read_as_it_is_stored_before_during_and_after_an_installation() {
    let (cluster, token) = cluster().await;
    behind(&cluster, token).await;
    assert_reads_as_stored(&cluster, 1);
    cluster.net.heal();
    let last = cluster.group(1).status().applied_index;
    let caught_up = || {
        assert_reads_as_stored(&cluster, 3);
        (cluster.group(3).status().applied_index >= last).then_some(())
    };
    cluster.wait("it has caught up", caught_up).await;
    assert!(cluster.group(3).summary().is_some(), "reads need no snapshot");
    cluster.group(3).stop().await;
    assert!(cluster.group(3).summary().is_none(), "its rows may be deleted now");
}

/// A snapshot of [`behind`] takes ten seconds, in about 50 chunks.
const SLOW: SnapshotSettings = SnapshotSettings { bytes_per_second: 32 << 10, ..SMALL };
const NEW: ReplicaId = ReplicaId { node: NodeId(4), generation: Generation(2) };

fn stats(cluster: &Cluster, node: u32) -> &SnapshotStats {
    cluster.node(node).context.snapshots.stats()
}

async fn has_sent(cluster: &Cluster, bytes: u64) {
    let has = || (stats(cluster, 1).bytes_sent() >= bytes).then_some(());
    cluster.wait("the leader sends rows", has).await;
}

/// A cluster in which node 3 has received about half of a snapshot.
async fn half_sent() -> (Cluster, LeaderToken) {
    let (cluster, token) = Cluster::with(Duration::from_millis(5), SLOW).await.lead().await;
    behind(&cluster, token).await;
    cluster.net.heal();
    has_sent(&cluster, 150_000).await;
    (cluster, token)
}

/// Waits until node 3 has the same base as node 2. Returns the leader's complete and failed transfers.
async fn caught_up(cluster: &Cluster) -> (u64, u64) {
    cluster.applied_everywhere(cluster.group(1).status().applied_index).await;
    assert_eq!(rows(cluster, 3), rows(cluster, 2));
    let knows = || cluster.group(1).status().caught_up.contains(&replica(3)).then_some(());
    cluster.wait("the leader knows", knows).await;
    assert_eq!(cluster.node(3).engine.staged(), Ok(vec![]));
    (stats(cluster, 1).sent(), stats(cluster, 1).failed())
}

#[tokio::test(start_paused = true)]
async fn lost_parts_lost_replies_and_timeouts_repeat_no_staged_row() {
    let (cluster, token) = half_sent().await;
    cluster.net.isolate(3);
    // More than the log's limit, so the log must last for the follower.
    fill(&cluster, 1, token, "meanwhile", 60).await;
    sleep(Duration::from_secs(200)).await;
    cluster.net.heal();
    has_sent(&cluster, 200_000).await;
    cluster.net.cut(3, 1);
    sleep(Duration::from_secs(5)).await;
    cluster.net.heal();
    has_sent(&cluster, 250_000).await;
    cluster.net.set_detour(3, Duration::from_secs(40));
    sleep(Duration::from_secs(2)).await;
    cluster.net.set_detour(3, Duration::ZERO);
    assert_eq!(caught_up(&cluster).await, (1, 0));
    let received = stats(&cluster, 3).bytes_received();
    assert_eq!(received, stats(&cluster, 1).bytes_sent());
    assert!((310_000..350_000).contains(&received), "155 values of 2 kB: {received}");
}

#[tokio::test(start_paused = true)]
async fn both_ends_abandon_a_transfer_after_a_long_interruption() {
    let (cluster, _) = half_sent().await;
    cluster.net.isolate(3);
    sleep(Duration::from_secs(400)).await;
    assert_eq!(stats(&cluster, 1).failed(), 1);
    assert_eq!(cluster.node(3).engine.staged(), Ok(vec![]));
    cluster.net.heal();
    assert_eq!(caught_up(&cluster).await, (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_transfer_starts_over_if_the_receiver_has_lost_it() {
    let (mut cluster, _) = half_sent().await;
    cluster.crash(3).await;
    sleep(Duration::from_secs(5)).await;
    cluster.start(3).await.expect("the replica is intact");
    assert_eq!(caught_up(&cluster).await, (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_transfer_starts_over_if_the_log_has_not_lasted() {
    let (cluster, token) = half_sent().await;
    cluster.net.isolate(3);
    let last = cluster.group(1).status().last_index;
    fill(&cluster, 1, token, "meanwhile", 260).await;
    purged(&cluster, 1, last).await;
    sleep(Duration::from_secs(2)).await;
    cluster.net.heal();
    assert_eq!(caught_up(&cluster).await, (1, 1), "the outdated snapshot is not completed");
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_transfer_delays_no_other() {
    let (mut cluster, token) = half_sent().await;
    cluster.net.isolate(3);
    let _expecting = cluster.expect(NEW);
    cluster.group(1).create_replica(token, NEW).await.expect("the node expects it");
    cluster.net.heal();
    assert_eq!(caught_up(&cluster).await, (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_new_replica_that_has_opened_repeats_the_lost_reply_to_its_snapshot() {
    let (mut cluster, token) = cluster().await;
    fill(&cluster, 1, token, "key", 20).await;
    cluster.net.set_delay(Duration::from_millis(50));
    let expecting = cluster.expect(NEW);
    let leader = cluster.group(1).clone();
    let (created, ()) = tokio::join!(leader.create_replica(token, NEW), async {
        cluster.open_created(expecting).await;
        cluster.net.cut(4, 1);
        sleep(Duration::from_secs(2)).await;
        cluster.net.heal();
    });
    created.expect("the replica exists");
    assert_eq!((stats(&cluster, 1).sent(), stats(&cluster, 4).installed()), (1, 1));
    assert_eq!(rows(&cluster, 4), rows(&cluster, 1));
}

#[tokio::test(start_paused = true)]
async fn progress_shows_a_snapshot_that_is_queued_interrupted_or_failing() {
    let (cluster, token) = half_sent().await;
    let progress = || cluster.node(1).context.snapshots.progress();
    let states = || progress().iter().map(|snapshot| snapshot.state).collect::<Vec<_>>();
    assert!(matches!(progress()[0].percent, Some(30..=60)), "{:?}", progress());
    tokio::select! {
        _ = Box::pin(cluster.group(1).create_replica(token, NEW)) => panic!("it waits for the slot"),
        () = async {
            sleep(Duration::from_millis(10)).await;
            assert_eq!(states(), [SnapshotState::Sending, SnapshotState::Queued]);
        } => {}
    }
    cluster.net.isolate(3);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(states(), [SnapshotState::Interrupted]);
    sleep(Duration::from_secs(340)).await;
    let stuck = progress().remove(0);
    assert!(stuck.error.is_some() && stuck.progressed.elapsed().as_secs() > 390, "{stuck:?}");
    cluster.net.heal();
    caught_up(&cluster).await;
    assert_eq!(states(), []);
}

/// Creates 24 more ranges whose only replica is on node 1, one after another. Each log stays below its own limit,
/// and together they exceed twice the node's budget.
async fn fill_other_ranges(cluster: &Cluster) -> Vec<Group> {
    let mut groups = Vec::new();
    for id in 100..124 {
        let (range, keyspace) = (RangeId(id), KeyspaceId(id as u32));
        let meta = RangeMeta::new(range, keyspace, KeySpan::all(), 1 << 20, true);
        let (node, mut batch) = (cluster.node(1), Batch::new());
        let birth = Birth { meta, voters: vec![replica(1)], learners: vec![] };
        birth.stage(replica(1), &*node.engine, &mut batch);
        node.engine.write(batch).expect("the disk has space");
        let group = Group::open(&node.context, range, replica(1)).await.expect("it was created");
        tokio::spawn(group.run_log_trimming());
        group.campaign_at_birth().await;
        let token = cluster.wait("it leads", || group.leadership().token).await;
        for _ in 0..24 {
            let entry = Entry::decode(&cluster.entry("k", &value("k")).1).expect("it decodes");
            let proposed = group.propose(token, Entry { range, keyspace, ..entry }.encode()).await;
            assert!(written(&proposed.expect("it leads").await.expect("it is the only voter")));
        }
        groups.push(group);
    }
    groups
}

#[tokio::test(start_paused = true)]
async fn the_logs_of_a_node_share_a_budget_that_also_purges_idle_ones() {
    let (cluster, _) = cluster().await;
    let groups = fill_other_ranges(&cluster).await;
    let total = || groups.iter().map(Group::log_bytes).sum::<u64>();
    cluster.wait("the logs fit", || (total() <= 8 * SMALL.log_bytes_max).then_some(())).await;
    assert!(groups[0].status().first_index > 1, "it has been idle since it was filled");
    assert!(groups.iter().all(|group| group.log_bytes() >= SMALL.log_bytes_max / 4));
}

#[tokio::test(start_paused = true)]
async fn the_budget_spares_the_entries_that_must_follow_a_snapshot() {
    let (cluster, token) = half_sent().await;
    cluster.net.isolate(3);
    fill(&cluster, 1, token, "meanwhile", 25).await;
    fill_other_ranges(&cluster).await;
    sleep(Duration::from_secs(5)).await;
    cluster.net.heal();
    assert_eq!(caught_up(&cluster).await, (1, 0));
    let is_purged = || (cluster.group(1).log_bytes() < SMALL.log_bytes_max / 2).then_some(());
    cluster.wait("the purge is only delayed", is_purged).await;
}
