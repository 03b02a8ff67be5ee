//! Membership changes: a snapshot creates a replica, which becomes a learner, a voter and the leader. Another
//! replica leaves.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::common::{Cluster, Expecting, RANGE, replica, written};
use latitude_consensus::{Bases, LeaderToken, SnapshotSettings, Step};
use latitude_storage::{Batch, Column, Engine, View, key};
use latitude_types::{Generation, NodeId, RangeId, ReplicaId};

const WAIT: Duration = Duration::from_secs(10);
const SMALL: SnapshotSettings = SnapshotSettings {
    log_bytes_max: 64 << 10,
    log_cache_bytes: 1 << 20,
    bytes_per_second: 32 << 20,
};

/// The replica that is added.
const NEW: ReplicaId = ReplicaId { node: NodeId(4), generation: Generation(2) };

async fn cluster() -> (Cluster, LeaderToken) {
    Cluster::with(Duration::from_millis(5), SMALL).await.lead().await
}

async fn fill(cluster: &Cluster, node: u32, token: LeaderToken, prefix: &str, keys: usize) {
    for i in 0..keys {
        let value = format!("{prefix}:{}", "x".repeat(2_000));
        let put = cluster.put(node, token, &format!("{prefix}{i}"), &value).await;
        assert!(written(&put.expect("a quorum is up")));
    }
}

fn set(replicas: &[ReplicaId]) -> BTreeSet<ReplicaId> {
    replicas.iter().copied().collect()
}

/// Makes node 1 append these voters and learners.
async fn configure(
    cluster: &Cluster,
    token: LeaderToken,
    voters: &[&[ReplicaId]],
    learners: &[ReplicaId],
) {
    let group = cluster.group(1);
    let seen = group.configuration().borrow().clone();
    let voters: Vec<_> = voters.iter().map(|voters| set(voters)).collect();
    let changed = group.change_members(token, &seen, voters.clone(), &set(learners)).await;
    changed.expect("a quorum is up");
    let now = group.configuration().borrow().clone();
    assert_eq!((&now.voters, &now.learners), (&voters, &set(learners)));
    assert!(now.at() > seen.at());
}

/// Node 1 creates the new replica.
async fn make(cluster: &mut Cluster, token: LeaderToken, expecting: Expecting) {
    cluster.group(1).create_replica(token, NEW).await.expect("the node expects it");
    cluster.open_created(expecting).await;
}

#[tokio::test(start_paused = true)]
async fn the_purge_of_a_kept_log_leaves_the_entries_that_a_new_replica_needs() {
    let (mut cluster, token) = cluster().await;
    cluster.node(1).context.shared.log_room().set(1 << 30);
    cluster.net.isolate(3);
    for keys in [300, 200] {
        fill(&cluster, 1, token, "overwritten", keys).await;
    }
    let (expecting, sent) = (cluster.expect(NEW), cluster.group(1).status().applied_index);
    make(&mut cluster, token, expecting).await;
    fill(&cluster, 1, token, "between", 60).await;
    cluster.net.heal();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.group(1).status().first_index, sent + 1);
}

#[tokio::test(start_paused = true)]
async fn a_replica_created_from_a_snapshot_replaces_a_voter_and_can_lead() {
    let (mut cluster, token) = cluster().await;
    fill(&cluster, 1, token, "before", 150).await;
    let expecting = cluster.expect(NEW);
    make(&mut cluster, token, expecting).await;
    let replica_row = cluster.node(4).engine.get(Column::Node, &key::node::replica(RANGE));
    assert_eq!(replica_row.expect("the store reads").as_deref(), Some(&b"noted"[..]));
    // The replica is not a member yet. The leader must keep the following writes in its log for it.
    fill(&cluster, 1, token, "between", 60).await;
    let [one, two, three] = [1, 2, 3].map(replica);
    configure(&cluster, token, &[&[one, two, three]], &[NEW]).await;
    let read = cluster.group(1).read_index(WAIT).await.expect("all are up");
    cluster.applied_everywhere(read).await;
    let sent = cluster.node(1).context.snapshots.stats().sent();
    assert_eq!(sent, 1, "the rest came from the log");
    configure(&cluster, token, &[&[one, two, three], &[one, two, NEW]], &[]).await;
    configure(&cluster, token, &[&[one, two, NEW]], &[three]).await;
    configure(&cluster, token, &[&[one, two, NEW]], &[]).await;
    cluster.shut_down(3).await;
    cluster.shut_down(2).await;
    fill(&cluster, 1, token, "after", 5).await;
    let caught_up = || cluster.group(1).status().caught_up.contains(&NEW).then_some(());
    cluster.wait("it has caught up", caught_up).await;
    cluster.group(1).transfer_leader(NEW.node).await.expect("it has everything");
    let (leader, token) = cluster.leader_other_than(1).await;
    assert_eq!((leader, token.replica), (4, NEW));
    cluster.group(4).read_index(WAIT).await.expect("two of three are up");
    fill(&cluster, 4, token, "led by 4, ", 3).await;
    for key in ["before0", "between59", "after4"] {
        assert!(cluster.value(4, key).is_some(), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_replica_survives_the_loss_of_power_at_every_step() {
    for step in [Step::Receive, Step::Stage, Step::Mark, Step::Replace, Step::Apply, Step::Cleanup]
    {
        let (mut cluster, token) = cluster().await;
        fill(&cluster, 1, token, "key", 20).await;
        let expecting = cluster.expect(NEW);
        cluster.crash_at(step, 1);
        cluster.group(1).create_replica(token, NEW).await.expect_err("it has crashed");
        assert_eq!(cluster.crashes_left(), 0, "{step}");
        expecting.crash().await;
        let is_there = cluster.restart_created(NEW).await;
        assert_eq!(is_there, step >= Step::Mark, "{step}: it exists once its marker is durable");
        if is_there {
            let [one, two, three] = [1, 2, 3].map(replica);
            configure(&cluster, token, &[&[one, two, three]], &[NEW]).await;
            let read = cluster.group(1).read_index(WAIT).await.expect("all are up");
            cluster.applied_everywhere(read).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn m30_a_replica_is_not_made_while_another_base_has_its_keys() {
    let (mut cluster, token) = cluster().await;
    fill(&cluster, 1, token, "key", 5).await;
    let expecting = cluster.expect(NEW);
    let (mut parent, _) =
        Bases::read(&*cluster.node(1).engine, RANGE).expect("node 1 has the range");
    parent.id = RangeId(2);
    let mut batch = Batch::new();
    batch.put(Column::Node, key::node::replica(parent.id), vec![0, 0, 0, 1]);
    batch.put(Column::Base, key::local::meta(parent.id), parent.encode());
    expecting.powered.engine.write(batch).expect("there is room");
    let refused = cluster.group(1).create_replica(token, NEW).await.expect_err("INV-10");
    assert!(refused.to_string().contains("r2 on this node still holds keys"), "{refused}");
    let mut batch = Batch::new();
    batch.delete(Column::Node, key::node::replica(parent.id));
    expecting.powered.engine.write(batch).expect("there is room");
    make(&mut cluster, token, expecting).await;
}

#[tokio::test(start_paused = true)]
async fn a_second_follower_does_not_cancel_the_snapshot_of_the_first() {
    let slow = SnapshotSettings { bytes_per_second: 32 << 10, ..SMALL };
    let (mut cluster, token) = Cluster::with(Duration::from_millis(5), slow).await.lead().await;
    fill(&cluster, 1, token, "key", 100).await;
    let expecting = cluster.expect(NEW);
    let later = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.group(3).seed(NEW).await
    };
    let (first, second) = tokio::join!(cluster.group(2).seed(NEW), later);
    first.expect("it goes on");
    second.expect_err("it is refused");
    cluster.open_created(expecting).await;
}

/// The writes during the snapshot exceed the log's hard limit, and are less than the snapshot.
#[tokio::test(start_paused = true)]
async fn m20_one_snapshot_is_enough_under_steady_writes() {
    let slow = SnapshotSettings { bytes_per_second: 64 << 10, ..SMALL };
    let (mut cluster, token) = Cluster::with(Duration::from_millis(5), slow).await.lead().await;
    fill(&cluster, 1, token, "before", 500).await;
    let expecting = cluster.expect(NEW);
    let writes = async {
        for second in 0..14 {
            fill(&cluster, 1, token, &format!("{second}/"), 15).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    let (made, ()) = tokio::join!(cluster.group(1).create_replica(token, NEW), writes);
    made.expect("the node expects it");
    cluster.open_created(expecting).await;
    configure(&cluster, token, &[&[1, 2, 3].map(replica)], &[NEW]).await;
    let read = cluster.group(1).read_index(WAIT).await.expect("all are up");
    cluster.applied_everywhere(read).await;
    assert_eq!(cluster.node(1).context.snapshots.stats().sent(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_creates_only_an_expected_replica() {
    let (mut cluster, token) = cluster().await;
    fill(&cluster, 1, token, "key", 5).await;
    let expecting = cluster.expect(NEW);
    let other = ReplicaId { generation: Generation(3), ..NEW };
    cluster.group(1).create_replica(token, other).await.expect_err("another one is expected");
    expecting.powered.registry.stop_expecting(RANGE).await;
    cluster.group(1).create_replica(token, NEW).await.expect_err("its creation is cancelled");
    let engine = &expecting.powered.engine;
    assert_eq!(engine.scan(Column::Base, latitude_storage::Scan::all()).count(), 0);
    assert_eq!(engine.staged(), Ok(vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_membership_change_needs_the_latest_configuration_and_leadership() {
    let (cluster, token) = cluster().await;
    let group = cluster.group(1);
    let seen = group.configuration().borrow().clone();
    let [one, two, three] = [1, 2, 3].map(replica);
    configure(&cluster, token, &[&[one, two, three]], &[NEW]).await;
    let change = async |seen, token| {
        let voters = vec![set(&[one, two, three])];
        group.change_members(token, seen, voters, &BTreeSet::new()).await
    };
    change(&seen, token).await.expect_err("it has changed since");
    let now = group.configuration().borrow().clone();
    let earlier = LeaderToken { term: token.term - 1, ..token };
    change(&now, earlier).await.expect_err("that leadership is over");
    change(&now, token).await.expect("nothing has changed");
    cluster.applied_everywhere(group.status().applied_index).await;
    for node in 1..=3 {
        let members = cluster.group(node).configuration().borrow().members();
        assert_eq!(members, set(&[one, two, three]), "node {node}");
    }
}
