//! When a cluster serves reads by lease, and when it does not.

use std::time::Duration;

use latitude_client::{Level, Proof, wire};
use latitude_node::ReadMode;
use latitude_sim::cluster::Crash;
use latitude_sim::{Cluster, Layout};

const WITHIN: Duration = Duration::from_secs(20);
/// Longer than any election or timeout of this layout.
const SETTLED: Duration = Duration::from_secs(6);

/// The proof in the receipt of a new client's strict read.
fn proof(cluster: &mut Cluster) -> Proof {
    let read = cluster.run_client(WITHIN, |host| async move {
        let keyspace = host.client.keyspace("default").with_level(Level::Strict);
        keyspace.with_receipt(latitude_client::ReceiptDetail::Full).get("k").await
    });
    let answer = read.expect("the client finishes").expect("it is served");
    assert_eq!(&answer.value.expect("it was written").bytes[..], b"v");
    answer.receipt.and_then(|receipt| receipt.proof).expect("a full receipt")
}

fn founded(layout: Layout) -> Cluster {
    let mut cluster = Cluster::new(layout);
    cluster.init().expect("the cluster initializes");
    cluster.run_for(Duration::from_secs(3)).expect("the invariants hold");
    let put = cluster.run_client(WITHIN, |host| async move {
        host.client.keyspace("default").with_level(Level::Strict).put("k", "v").await.map(drop)
    });
    put.expect("the client finishes").expect("it is served");
    cluster.run_for(SETTLED).expect("the invariants hold");
    cluster
}

fn restart(cluster: &mut Cluster, node: u32, read_mode: ReadMode) {
    cluster.set_read_mode(node, read_mode);
    cluster.crash(node, Crash::Killed);
    cluster.restart(node);
    cluster.run_for(SETTLED).expect("the invariants hold");
}

#[test]
fn leases_begin_with_the_last_node_that_is_restarted_with_them_and_end_with_the_first_without() {
    let mut cluster = founded(Layout::small(1));
    assert_eq!(proof(&mut cluster), Proof::ReadIndex);
    for node in 1..=3 {
        restart(&mut cluster, node, ReadMode::Lease);
        let expected = if node == 3 { Proof::Lease } else { Proof::ReadIndex };
        assert_eq!(proof(&mut cluster), expected, "after node {node}");
    }
    for node in 1..=3 {
        restart(&mut cluster, node, ReadMode::ReadIndex);
        assert_eq!(proof(&mut cluster), Proof::ReadIndex, "after node {node}");
    }
}

#[test]
fn a_wall_clock_that_is_set_ends_a_lease_until_a_quorum_has_answered_again() {
    let mut cluster = founded(Layout::small(2).with_leases());
    assert_eq!(proof(&mut cluster), Proof::Lease);
    // Less than the allowed clock offset, and more than a tenth of a lease.
    for node in 1..=3 {
        cluster.skew(node, 200);
    }
    assert_eq!(proof(&mut cluster), Proof::ReadIndex);
    cluster.run_for(Duration::from_secs(1)).expect("the invariants hold");
    assert_eq!(proof(&mut cluster), Proof::Lease);
}

/// A strict command that must not be forwarded.
fn strict(operation: wire::command::Operation) -> wire::Command {
    wire::Command {
        level: wire::Level::Strict as i32,
        timeout_ms: 300,
        receipt: wire::ReceiptDetail::Full as i32,
        no_forward: true,
        operation: Some(operation),
        ..wire::Command::default()
    }
}

fn get() -> wire::Command {
    strict(wire::command::Operation::Get(wire::Get { key: "k".into() }))
}

fn put(value: &'static str) -> wire::Command {
    let put = wire::Put { key: "k".into(), value: value.into(), ..wire::Put::default() };
    strict(wire::command::Operation::Put(put))
}

/// The receipt of a command, if the node serves it.
fn receipt_at(cluster: &mut Cluster, node: u32, command: wire::Command) -> Option<wire::Receipt> {
    let reply = cluster.run_client(WITHIN, |host| async move { host.send(node, command).await });
    reply.expect("the client finishes").ok()?.receipt
}

/// Pitfall 33: the leader does not learn that a voter has restarted without leases, and keeps its lease with
/// the other voter. When the leader is cut off, the restarted voter would make the other one, whose log is
/// longer, campaign.
#[test]
fn p33_an_early_election_bypasses_no_lease() {
    // Timeouts are planned for two regions, but all nodes are near: a lease outlasts the detection of a lost leader.
    let far = Duration::from_millis(125);
    let layout = Layout { regions: vec!["eu".into(); 2], far: (far, far), ..Layout::small(3) };
    let mut cluster = founded(layout.with_leases());
    // In a range with recent writes, every voter compares logs.
    let leader = (1..=3).find(|node| receipt_at(&mut cluster, *node, put("older")).is_some());
    let leader = leader.expect("the range has a leader");
    let (restarted, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.run_for(Duration::from_millis(200)).expect("the invariants hold");

    cluster.partition(leader, restarted);
    restart(&mut cluster, restarted, ReadMode::ReadIndex);
    receipt_at(&mut cluster, leader, put("old")).expect("two voters are a quorum");
    let read = receipt_at(&mut cluster, leader, get()).expect("it still leads");
    assert_eq!(read.proof(), wire::Proof::Lease);

    cluster.partition(leader, other);
    let read = cluster.run_client(WITHIN, |host| async move {
        for node in [restarted, other].into_iter().cycle() {
            if host.send(node, put("new")).await.is_ok() {
                break;
            }
        }
        host.send(leader, get()).await
    });
    let read = read.expect("the two voters elect a leader");
    assert!(read.is_err(), "the former leader answered after a newer write: {read:?}");
}
