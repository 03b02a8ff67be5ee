//! How a node treats its replicas when it starts without a directory, or receives a very stale one.

use std::time::Duration;

use latitude_client::{Level, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};
use latitude_types::RangeId;

const WITHIN: Duration = Duration::from_secs(60);
/// Long enough for other nodes to consider a node dead.
const A_WHILE: Duration = Duration::from_secs(5);
/// One of the three voters of the meta range, and the first node that every lookup tries.
const FIRST: u32 = 1;
/// The other nodes; the last has no replica of the meta range.
const OTHERS: [u32; 3] = [2, 3, 4];
const LAST: u32 = 4;

fn cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(Layout { nodes: 4, ..Layout::small(seed).with_coarse_ticks() });
    cluster.init().unwrap();
    cluster.run_for(A_WHILE).unwrap();
    let meta: Vec<_> =
        cluster.nodes().into_iter().filter(|node| cluster.holds(*node, RangeId::META)).collect();
    assert_eq!(meta, [1, 2, 3]);
    cluster
}

/// Creates the keyspace through the second node, and puts a value. Returns its range.
fn create(cluster: &mut Cluster) -> RangeId {
    let request = wire::CreateKeyspaceRequest {
        name: KEYSPACE.into(),
        default_level: wire::Level::Strict as i32,
        ..wire::CreateKeyspaceRequest::default()
    };
    let ranges = cluster.run_client(WITHIN, |mut host| async move {
        host.restart_client(Some(1));
        host.client.admin().create_keyspace(request).await?;
        host.client.keyspace(KEYSPACE).put("k", "v").await?;
        host.client.admin().ranges(KEYSPACE).await
    });
    let ranges = ranges.unwrap().unwrap();
    let range = &ranges[0];
    let mut nodes: Vec<_> = range.replicas.iter().map(|replica| replica.node).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, OTHERS, "the first node was down, or seemed so");
    RangeId(range.range_id)
}

fn drop_keyspace(cluster: &mut Cluster, range: RangeId) {
    cluster.range_dropped(range);
    let dropped = cluster.run_client(WITHIN, |mut host| async move {
        host.restart_client(Some(1));
        host.client.admin().drop_keyspace(KEYSPACE).await
    });
    dropped.unwrap().unwrap();
}

fn read(cluster: &mut Cluster) -> Option<Vec<u8>> {
    let read = cluster.run_client(WITHIN, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        keyspace.with_timeout(Duration::from_secs(30)).get("k").await
    });
    read.unwrap().unwrap().value.map(|value| value.bytes.to_vec())
}

/// Checks for a while that these nodes have a replica of the range, or have none, at every moment.
fn keeps(cluster: &mut Cluster, nodes: &[u32], range: RangeId, held: bool) {
    let until = cluster.now() + 2 * A_WHILE;
    while cluster.now() < until {
        cluster.step().unwrap();
        for node in nodes {
            assert_eq!(
                cluster.holds(*node, range),
                held,
                "n{node}, {range}, after {:?}",
                cluster.now()
            );
        }
    }
}

/// Waits until these nodes have a replica of the range, or have none.
fn becomes(cluster: &mut Cluster, nodes: &[u32], range: RangeId, held: bool) {
    let deadline = cluster.now() + A_WHILE;
    while nodes.iter().any(|node| cluster.holds(*node, range) != held) {
        assert!(cluster.now() < deadline, "not in time: {nodes:?}, {range}, held: {held}");
        cluster.step().unwrap();
    }
}

/// Restarts all nodes. The first one opens its replica of the meta range before the others start, and cannot
/// catch up until they do.
fn restart_all(cluster: &mut Cluster) {
    cluster.nodes().into_iter().for_each(|node| cluster.crash(node, Crash::Killed));
    cluster.restart(FIRST);
    cluster.run_for(Duration::from_secs(1)).unwrap();
    OTHERS.into_iter().for_each(|node| cluster.restart(node));
}

#[test]
fn a_keyspace_survives_a_full_restart_with_a_stale_directory() {
    let mut cluster = cluster(1);
    cluster.crash(FIRST, Crash::Killed);
    cluster.run_for(A_WHILE).unwrap();
    let range = create(&mut cluster);
    restart_all(&mut cluster);
    // Wait until their stores are open. The invariants would also detect a replica that is deleted and
    // recreated.
    becomes(&mut cluster, &OTHERS, range, true);
    keeps(&mut cluster, &OTHERS, range, true);
    assert_eq!(read(&mut cluster).as_deref(), Some(&b"v"[..]));
}

#[test]
fn a_replica_survives_a_restart_of_its_node_with_a_stale_directory() {
    let mut cluster = cluster(2);
    // From here on the first node's directory is stale, and its messages reach only the last node.
    cluster.partition(FIRST, 2);
    cluster.partition(FIRST, 3);
    cluster.run_for(A_WHILE).unwrap();
    let range = create(&mut cluster);
    becomes(&mut cluster, &[LAST], range, true);
    cluster.crash(LAST, Crash::Killed);
    cluster.restart(LAST);
    becomes(&mut cluster, &[LAST], range, true);
    keeps(&mut cluster, &[LAST], range, true);
    cluster.heal();
    assert_eq!(read(&mut cluster).as_deref(), Some(&b"v"[..]));
}

#[test]
fn a_replica_is_deleted_if_its_keyspace_was_dropped_while_its_node_was_down() {
    let mut cluster = cluster(3);
    cluster.crash(FIRST, Crash::Killed);
    cluster.run_for(A_WHILE).unwrap();
    let range = create(&mut cluster);
    cluster.restart(FIRST);
    becomes(&mut cluster, &OTHERS, range, true);
    // A replica that was just created may not survive a crash.
    cluster.run_for(A_WHILE).unwrap();
    cluster.crash(LAST, Crash::Killed);
    drop_keyspace(&mut cluster, range);
    becomes(&mut cluster, &[2, 3], range, false);
    // It cannot learn of the drop yet.
    cluster.isolate(LAST);
    cluster.restart(LAST);
    becomes(&mut cluster, &[LAST], range, true);
    cluster.heal();
    becomes(&mut cluster, &[LAST], range, false);
    keeps(&mut cluster, &OTHERS, range, false);
}

#[test]
fn a_dropped_keyspace_stays_dropped_after_a_full_restart_with_a_stale_directory() {
    let mut cluster = cluster(4);
    cluster.crash(FIRST, Crash::Killed);
    cluster.run_for(A_WHILE).unwrap();
    let range = create(&mut cluster);
    cluster.restart(FIRST);
    cluster.run_for(A_WHILE).unwrap();
    cluster.crash(FIRST, Crash::Killed);
    drop_keyspace(&mut cluster, range);
    becomes(&mut cluster, &OTHERS, range, false);
    restart_all(&mut cluster);
    keeps(&mut cluster, &OTHERS, range, false);
}
