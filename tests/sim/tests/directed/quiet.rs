//! Faults while all ranges are quiet. No request reaches a range before its leader is checked: that would wake it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use latitude_client::{Level, NodeId, RangeId, Session, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};

use crate::common::WITHIN;

const RANGES: u8 = 6;
/// Includes the range of the default keyspace. The meta range is never quiet.
const ALL: usize = RANGES as usize + 1;
/// Long enough for elections by timeout, and a quarter of the interval at which each follower checks its
/// leader.
const ELECTION: Duration = Duration::from_millis(4_800);

fn founded(mut layout: Layout, kept_awake: usize) -> Cluster {
    layout.limits.leaders_kept_awake = kept_awake;
    let mut cluster = Cluster::new(Layout { tick: Duration::from_millis(4), ..layout });
    cluster.init().unwrap();
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let request = wire::CreateKeyspaceRequest {
        name: KEYSPACE.into(),
        ranges: RANGES.into(),
        ..wire::CreateKeyspaceRequest::default()
    };
    let created = cluster.run_client(WITHIN, |host| async move {
        host.client.admin().create_keyspace(request).await
    });
    created.unwrap().unwrap();
    cluster
}

fn quiet(layout: Layout) -> Cluster {
    let mut cluster = founded(layout, 0);
    becomes_quiet(&mut cluster);
    assert!(leaders(&mut cluster, 1).iter().any(|(leader, _)| *leader == 3));
    cluster
}

/// Waits until the replicas of all running nodes have been quiet for longer than any of Raft's timeouts.
fn becomes_quiet(cluster: &mut Cluster) {
    let (deadline, mut since) = (cluster.now() + WITHIN, cluster.now());
    while cluster.now() < since + 2 * cluster.layout().settings().election_timeout_max {
        cluster.step().unwrap();
        let quiet = [1, 2, 3].map(|node| cluster.quiet_replicas(node));
        if quiet.iter().flatten().any(|count| *count < ALL) {
            since = cluster.now();
        }
        assert!(since < deadline, "quiet replicas: {quiet:?}");
    }
}

fn ranges(cluster: &mut Cluster, node: u32) -> Vec<wire::RangeStatus> {
    let ranges = cluster.run_client(WITHIN, |mut host| async move {
        host.restart_client(Some(node - 1));
        host.client.admin().ranges(KEYSPACE).await
    });
    ranges.unwrap().unwrap()
}

/// The leader and the term of each range, as a node knows them.
fn leaders(cluster: &mut Cluster, node: u32) -> Vec<(u32, u64)> {
    ranges(cluster, node).iter().map(|range| (range.leader, range.term)).collect()
}

/// Writes to each range. Returns the most attempts that a write took.
fn write_all(cluster: &mut Cluster, level: Level) -> u32 {
    let ranges = ranges(cluster, 1);
    let attempts = cluster.run_client(WITHIN, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(level);
        let mut attempts = 0;
        for range in ranges {
            let key = [&range.start[..], b"\0"].concat();
            attempts = attempts.max(keyspace.put(key, "v").await.unwrap().attempts);
        }
        attempts
    });
    attempts.unwrap()
}

fn is_led_without(cluster: &mut Cluster, lost: u32) {
    let leaders = leaders(cluster, 1);
    assert!(leaders.iter().all(|(leader, _)| ![0, lost].contains(leader)), "{leaders:?}");
}

#[test]
fn quiet_ranges_keep_their_leaders_and_refuse_no_first_write() {
    let mut cluster = quiet(Layout::small(1));
    let before = leaders(&mut cluster, 1);
    for _ in 0..25 {
        cluster.run_for(Duration::from_secs(1)).unwrap();
        assert_eq!(cluster.quiet_replicas(1), Some(ALL), "a check of a leader wakes no range");
    }
    assert_eq!(write_all(&mut cluster, Level::Strict), 1);
    assert_eq!(cluster.quiet_replicas(1), Some(1));
    becomes_quiet(&mut cluster);
    assert_eq!(leaders(&mut cluster, 1), before);
}

#[test]
fn each_node_keeps_some_leaders_awake() {
    let mut cluster = founded(Layout::small(2), 1);
    cluster.run_for(Duration::from_secs(20)).unwrap();
    // On one node, the leader that stays awake may be that of the meta range.
    let awake = ALL - cluster.quiet_replicas(1).unwrap();
    assert!((2..=3).contains(&awake), "{awake}");
}

#[test]
fn local_writes_to_quiet_ranges_are_folded() {
    let mut cluster = quiet(Layout::small(3));
    let before = ranges(&mut cluster, 1);
    write_all(&mut cluster, Level::Causal);
    cluster.run_for(Duration::from_secs(1)).unwrap();
    for (now, before) in ranges(&mut cluster, 1).iter().zip(before) {
        assert!(now.applied_index > before.applied_index, "{now:?}");
    }
}

#[test]
fn ranges_of_a_dead_node_are_led_again_become_quiet_and_wake_for_its_return() {
    let soon = Duration::from_secs(2);
    for (layout, how, within) in [
        (Layout::small(4), Crash::Killed, soon),
        (Layout::small(5), Crash::PowerLost, soon),
        (Layout::small(6).with_leases(), Crash::PowerLost, ELECTION),
    ] {
        let mut cluster = quiet(layout);
        cluster.crash(3, how);
        cluster.run_for(within).unwrap();
        is_led_without(&mut cluster, 3);
        write_all(&mut cluster, Level::Strict);
        becomes_quiet(&mut cluster);
        cluster.restart(3);
        cluster.run_for(ELECTION).unwrap();
        becomes_quiet(&mut cluster);
        assert_eq!(cluster.applied_rows(3), cluster.applied_rows(1));
    }
}

/// The node is back before its failure is detected, but it has lost its leaderships.
#[test]
fn a_quick_restart_ends_in_elections() {
    for layout in [Layout::small(7), Layout::small(8).with_leases()] {
        let mut cluster = quiet(layout);
        let before = leaders(&mut cluster, 1);
        cluster.crash(3, Crash::Killed);
        cluster.restart(3);
        cluster.run_for(ELECTION).unwrap();
        for (now, before) in leaders(&mut cluster, 1).into_iter().zip(before) {
            assert!(before.0 != 3 || now.1 > before.1, "{before:?}, then {now:?}");
        }
        becomes_quiet(&mut cluster);
        write_all(&mut cluster, Level::Strict);
    }
}

#[test]
fn a_leader_that_cannot_send_or_cannot_receive_is_replaced() {
    for (seed, cuts) in [(9, [(3, 1), (3, 2)]), (10, [(1, 3), (2, 3)])] {
        let mut cluster = quiet(Layout::small(seed));
        for (from, to) in cuts {
            cluster.cut(from, to);
        }
        cluster.run_for(ELECTION).unwrap();
        is_led_without(&mut cluster, 3);
        cluster.heal();
        becomes_quiet(&mut cluster);
        assert_eq!(leaders(&mut cluster, 3), leaders(&mut cluster, 1));
    }
}

/// Raft's leases have ended, so Raft alone would grant the votes.
#[test]
fn one_follower_that_misses_its_leader_does_not_depose_it() {
    let mut cluster = quiet(Layout::small(11));
    let before = leaders(&mut cluster, 1);
    cluster.cut(3, 2);
    cluster.run_for(3 * ELECTION).unwrap();
    assert_eq!(leaders(&mut cluster, 1), before);
}

/// Only the directory changes, and the leader must notice that.
#[test]
fn a_replica_of_a_quiet_range_moves() {
    let mut cluster = founded(Layout { nodes: 4, ..Layout::small(12) }, 0);
    cluster.run_for(Duration::from_secs(20)).unwrap();
    let quiet: usize = (1..=4).filter_map(|node| cluster.quiet_replicas(node)).sum();
    assert_eq!(quiet, 3 * ALL);
    let range = RangeId(ranges(&mut cluster, 1)[0].range_id);
    let node = |holds| NodeId((1..=4).find(|node| cluster.holds(*node, range) == holds).unwrap());
    let (from, to) = (node(true), node(false));
    let moved = cluster.run_client(WITHIN, |host| async move {
        host.client.admin().move_replica(range, from, to, Duration::from_secs(20)).await
    });
    let moved = moved.unwrap().unwrap();
    assert!(moved.done, "{}", moved.waits_for);
}

/// Pitfall H6. The first write to a quiet range gets its commit timestamp, and then waits for a heartbeat round.
#[test]
fn h6_a_strict_read_waits_for_an_entry_that_is_not_in_the_log_yet() {
    let near = (Duration::from_millis(1), Duration::from_millis(1));
    let mut cluster = quiet(Layout { near, ..Layout::small(9) });
    let ranges = ranges(&mut cluster, 1);
    let key_of = |range: &wire::RangeStatus| [&range.start[..], b"\0"].concat();
    let (key, leader) = (key_of(&ranges[0]), ranges[0].leader);
    let elsewhere = key_of(ranges.iter().find(|range| range.leader != leader).unwrap());
    let step = Rc::new(Cell::new(0));
    let shared = Rc::clone(&step);
    let client = cluster.start_client(WITHIN, move |host| async move {
        let pause = |ms| tokio::time::sleep(Duration::from_millis(ms));
        let writer = host.client.keyspace(KEYSPACE).with_session(Session::new());
        let reader = host.client.keyspace(KEYSPACE).with_session(Session::new());
        // A leader confirms its leadership before it assigns its first timestamp. The range then becomes quiet again.
        writer.put(key.clone(), "old").await?;
        pause(15_000).await;
        reader.put(elsewhere.clone(), "awake").await?;
        shared.set(1);
        pause(10).await;
        let read = async {
            pause(20).await;
            let later = reader.put(elsewhere, "later").await?;
            shared.set(2);
            Ok::<_, latitude_client::Error>((later.value.time, reader.get(key.clone()).await?))
        };
        futures::try_join!(writer.put(key.clone(), "new").into_future(), read)
    });
    let others: Vec<u32> = (1..=3).filter(|node| *node != leader).collect();
    while step.get() < 1 {
        cluster.step().unwrap();
    }
    others.iter().for_each(|other| cluster.hold(leader, *other));
    while step.get() < 2 {
        cluster.step().unwrap();
    }
    cluster.run_for(Duration::from_millis(20)).unwrap();
    others.iter().for_each(|other| cluster.release(leader, *other));
    while !client.is_ready() {
        cluster.step().unwrap();
    }
    let (written, (session_ts, read)) = client.take().unwrap().unwrap();
    assert!(written.value.time < session_ts, "the write must precede the session");
    assert_eq!(&read.value.unwrap().bytes[..], b"new");
}
