//! Causal sessions at nodes that keep their replicas, while a replica of the same range moves between two other nodes
//! (pitfall M40).

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use latitude_checker::availability::{Probe, Promise, Reach, first_key, writes_in_faults};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, NodeId, RangeId, Reason, wire};
use latitude_sim::cluster::Crash;
use latitude_sim::scenario::ProbedRanges;
use latitude_sim::{Cluster, Layout};
use latitude_types::Timestamp;

use crate::common::{WITHIN, only_causes, run_near};
use crate::local::helpers::{command, put};

/// Replicas move from `OLD` to `NEW`, which share a region. The other two nodes have all ranges.
const OLD: u32 = 1;
const LEADER: u32 = 2;
const READER: u32 = 3;
const NEW: u32 = 4;

const PROBED: ProbedRanges = ProbedRanges { ranges: 2, keyspaces: 1 };
/// The probed range that moves, and the one that `NEW` has from the start.
const MOVED: u32 = 0;
const SHARED: u32 = 1;

/// Long enough for a node to checkpoint its watermarks.
const CHECKPOINT: Duration = Duration::from_millis(1_200);
/// Long enough for a stretch to arrive, and too short for an election.
const DELIVERY: Duration = Duration::from_millis(150);

struct Move {
    cluster: Cluster,
    range: RangeId,
}

impl Move {
    fn prepare(value_type: wire::ValueType) -> Self {
        let mut cluster = Cluster::new(Layout { nodes: 4, ..Layout::coarse(760) });
        cluster.init().unwrap();
        let range = run_near(&mut cluster, LEADER, |host| async move {
            let admin = host.client.admin();
            let one_in = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
            let request = wire::CreateKeyspaceRequest {
                name: PROBED.keyspace_of(MOVED),
                r#type: value_type as i32,
                split_at: vec![first_key(SHARED).into()],
                // Leaders prefer the first region.
                place: ["eu", "us", "ap"].map(one_in).into(),
                ..Default::default()
            };
            admin.create_keyspace(request).await?;
            let ranges = admin.ranges(&PROBED.keyspace_of(MOVED)).await?;
            for (range, (from, to)) in ranges.iter().zip([(NEW, OLD), (OLD, NEW)]) {
                let id = RangeId(range.range_id);
                if range.replicas.iter().any(|replica| replica.node == from) {
                    ensure!(admin.move_replica(id, NodeId(from), NodeId(to), WITHIN).await?.done);
                }
            }
            Ok(RangeId(ranges.first().context("the keyspace has no range")?.range_id))
        });
        cluster.run_for(Duration::from_secs(3)).unwrap();
        Self { cluster, range }
    }

    fn start(&mut self) {
        let range = self.range;
        self.cluster.start_client(WITHIN, move |host| async move {
            host.client.admin().move_replica(range, NodeId(OLD), NodeId(NEW), WITHIN).await
        });
    }

    /// Runs the move until the leader has admitted `NEW`, and holds the leader's messages to one node from then on.
    fn admit_without(&mut self, late: u32) {
        self.start();
        // With an offer, a follower would apply the entry before the leader does.
        self.cluster.delay(LEADER, late, Duration::from_millis(72));
        self.run_until_admitted_at(LEADER);
        self.cluster.hold(LEADER, late);
        self.cluster.remove_all_delays();
    }

    /// Lets `READER` apply the admission when it can no longer subscribe to `NEW`.
    fn admit_at_reader_in_a_cut(&mut self, after: Duration) {
        self.cluster.run_for(after).unwrap();
        assert!(!self.is_admitted_at(READER), "the admission is not late");
        self.cluster.isolate(NEW);
        self.cluster.release(LEADER, READER);
        self.run_until_admitted_at(READER);
    }

    /// Lets `NEW` write in the moved range, and then in the shared one. No fold can bring these writes to `READER`.
    fn write_before_reader_admits(&mut self) -> Bytes {
        self.admit_without(READER);
        self.run_until_admitted_at(NEW);
        for node in [OLD, LEADER] {
            self.cluster.partition(NEW, node);
        }
        let token = self.send(NEW, put(&first_key(MOVED), "early"), &Bytes::new()).unwrap();
        self.send(NEW, put(&first_key(SHARED), "later"), &Bytes::new()).unwrap();
        token
    }

    /// Cuts `READER` off, and checks these sessions and new ones.
    fn probe_in_a_cut(&mut self, mut probes: Vec<Probe>) {
        self.cluster.isolate(READER);
        probes.extend(new_sessions());
        writes_in_faults(&self.probe(probes, Reach::Minority, Duration::ZERO)).unwrap();
    }

    fn probe_after_a_restart(&mut self) {
        self.cluster.crash(READER, Crash::Killed);
        self.cluster.restart(READER);
        self.probe(new_sessions(), Reach::Minority, Duration::from_secs(10));
    }

    /// Ends all faults, and waits until the old replica is deleted.
    fn finish(&mut self) {
        self.cluster.release_all();
        self.cluster.heal();
        let deadline = self.cluster.now() + WITHIN;
        while self.cluster.holds(OLD, self.range) {
            assert!(self.cluster.now() < deadline, "the move does not end");
            self.cluster.run_for(DELIVERY).unwrap();
        }
    }

    fn visible_at_reader(&self) -> Option<Timestamp> {
        let visible = self.cluster.watermarks(READER).unwrap().visible;
        visible.into_iter().find(|(origin, _)| origin.0 == NEW).map(|(_, up_to)| up_to)
    }

    fn is_admitted_at(&self, node: u32) -> bool {
        let held = self.cluster.watermarks(node).unwrap().held;
        held.iter().any(|(range, origin, _)| (*range, origin.0) == (self.range, NEW))
    }

    fn run_until_admitted_at(&mut self, node: u32) {
        let deadline = self.cluster.now() + WITHIN;
        while !self.is_admitted_at(node) {
            assert!(self.cluster.now() < deadline, "n{node} does not apply the admission");
            self.cluster.step().unwrap();
        }
    }

    /// Sends one causal request, and returns its token.
    fn send(&mut self, node: u32, operation: Operation, token: &Bytes) -> Result<Bytes, Reason> {
        let command = command(&PROBED.keyspace_of(MOVED), Level::Causal, operation);
        let command = wire::Command { token: token.clone(), ..command };
        let reply = run_near(&mut self.cluster, node, |host| {
            let command = command.clone();
            async move { Ok(host.send(node, command).await) }
        });
        reply.map(|reply| reply.token).map_err(|error| error.reason)
    }

    /// Continues the sessions of `READER`. Causal and eventual requests must succeed within this time.
    fn probe(&mut self, probes: Vec<Probe>, reach: Reach, local_within: Duration) -> Vec<Probe> {
        let promise = Promise { reach, local_within, log_within: WITHIN, excused: &[] };
        PROBED.probe(&mut self.cluster, probes, |node| (node == READER).then_some(promise)).unwrap()
    }
}

fn new_sessions() -> Vec<Probe> {
    Probe::all_at(READER, 4, PROBED.ranges).into()
}

fn get(range: u32) -> Operation {
    Operation::Get(wire::Get { key: first_key(range).into() })
}

/// Checks the sessions of a node that has seen the new origin's stream beyond the admission, in another range.
fn probe_after_a_late_admission(reach: Reach) -> Move {
    let mut moving = Move::prepare(wire::ValueType::Register);
    let probes = moving.probe(new_sessions(), Reach::All, WITHIN);
    moving.admit_without(READER);
    moving.send(NEW, put(&first_key(SHARED), "later"), &Bytes::new()).unwrap();
    moving.admit_at_reader_in_a_cut(CHECKPOINT);
    if reach == Reach::Minority {
        moving.cluster.isolate(READER);
    }
    writes_in_faults(&moving.probe(probes, reach, Duration::ZERO)).unwrap();
    moving
}

#[test]
fn m40_a_majority_serves_its_sessions_although_a_new_origin_is_cut_off() {
    probe_after_a_late_admission(Reach::Majority);
}

#[test]
fn a_node_that_is_cut_off_after_an_admission_serves_its_sessions_also_after_a_restart() {
    probe_after_a_late_admission(Reach::Minority).probe_after_a_restart();
}

#[test]
fn m40_a_write_of_a_new_origin_blocks_no_member_that_is_cut_off_at_the_admission() {
    let mut moving = Move::prepare(wire::ValueType::Register);
    let probes = moving.probe(new_sessions(), Reach::All, WITHIN);
    let token = moving.write_before_reader_admits();
    moving.admit_at_reader_in_a_cut(CHECKPOINT);
    moving.probe_in_a_cut(probes);
    moving.probe_after_a_restart();
    moving.send(READER, get(MOVED), &token).unwrap();
    moving.finish();
}

#[test]
fn a_member_that_is_cut_off_before_the_admission_serves_its_sessions_and_keeps_early_writes() {
    let mut moving = Move::prepare(wire::ValueType::Register);
    let probes = moving.probe(new_sessions(), Reach::All, WITHIN);
    let token = moving.write_before_reader_admits();
    moving.cluster.run_for(DELIVERY).unwrap();
    moving.probe_in_a_cut(probes);
    moving.probe_after_a_restart();
    assert!(!moving.is_admitted_at(READER), "the admission is not late");
    assert_eq!(moving.send(READER, get(MOVED), &token), Err(Reason::ReplicaBehind));
    moving.cluster.release_all();
    moving.cluster.heal();
    moving.cluster.isolate(NEW);
    moving.run_until_admitted_at(READER);
    moving.send(READER, get(MOVED), &token).unwrap();
}

/// Runs a move until `READER` follows `NEW`, with which it shares no other range. Also returns its sessions.
fn follow_a_stranger() -> (Move, Vec<Probe>) {
    let mut moving = Move::prepare(wire::ValueType::Register);
    run_near(&mut moving.cluster, LEADER, |host| async move {
        let admin = host.client.admin();
        let shared = RangeId(admin.ranges(&PROBED.keyspace_of(MOVED)).await?[1].range_id);
        ensure!(admin.move_replica(shared, NodeId(NEW), NodeId(OLD), WITHIN).await?.done);
        Ok(())
    });
    let probes = moving.probe(new_sessions(), Reach::All, WITHIN);
    assert_eq!(moving.visible_at_reader(), None, "the nodes share another range");
    moving.start();
    let deadline = moving.cluster.now() + WITHIN;
    while moving.visible_at_reader().is_none() {
        assert!(moving.cluster.now() < deadline, "the newcomer is not followed");
        moving.cluster.step().unwrap();
    }
    (moving, probes)
}

/// The planner cancels a move to an unreachable node.
#[test]
fn a_member_stops_following_the_newcomer_of_a_cancelled_move() {
    let (mut moving, probes) = follow_a_stranger();
    moving.cluster.isolate(NEW);
    moving.cluster.run_for(Duration::from_secs(10)).unwrap();
    assert_eq!(moving.visible_at_reader(), None);
    moving.probe_in_a_cut(probes);
}

#[test]
fn an_unreachable_newcomer_stalls_no_stream_and_blocks_no_session() {
    let (mut moving, probes) = follow_a_stranger();
    // The voters change, so the move cannot be cancelled. The admission waits for `OLD`.
    moving.cluster.isolate(OLD);
    moving.cluster.run_for(Duration::from_secs(10)).unwrap();
    moving.cluster.isolate(NEW);
    for _ in 0..2 {
        let before = moving.visible_at_reader();
        moving.cluster.run_for(Duration::from_secs(3)).unwrap();
        assert!(moving.visible_at_reader() > before, "V has stalled");
    }
    assert!(!moving.is_admitted_at(READER), "the cut is too late");
    moving.probe_in_a_cut(probes);
    moving.probe_after_a_restart();
    moving.finish();
}

#[test]
fn the_writes_of_an_origin_become_visible_while_it_does_not_know_of_an_admission() {
    let mut moving = Move::prepare(wire::ValueType::Register);
    moving.admit_without(NEW);
    moving.run_until_admitted_at(READER);
    let token = moving.send(NEW, put(&first_key(SHARED), "later"), &Bytes::new()).unwrap();
    for range in [SHARED, MOVED] {
        moving.send(READER, get(range), &token).unwrap();
    }
    assert!(!moving.is_admitted_at(NEW), "the admission is not late");
}

#[test]
fn a_missing_write_of_a_new_origin_blocks_only_its_session() {
    let element = || Bytes::from("element");
    let add = |range| {
        Operation::SetAdd(wire::SetAdd { key: first_key(range).into(), element: element() })
    };
    let remove = |range| {
        Operation::SetRemove(wire::SetRemove { key: first_key(range).into(), element: element() })
    };
    let mut moving = Move::prepare(wire::ValueType::Set);
    moving.admit_without(READER);
    moving.run_until_admitted_at(NEW);
    moving.cluster.isolate(NEW);
    let token = moving.send(NEW, add(MOVED), &Bytes::new()).unwrap();
    moving.admit_at_reader_in_a_cut(DELIVERY);
    for blocked in [get(MOVED), remove(MOVED), add(MOVED)] {
        assert_eq!(moving.send(READER, blocked, &token), Err(Reason::ReplicaBehind));
    }
    for served in [add(SHARED), get(SHARED), remove(SHARED), get(MOVED)] {
        moving.send(READER, served, &Bytes::new()).unwrap();
    }
    moving.cluster.heal();
    moving.cluster.run_for(Duration::from_secs(10)).unwrap();
    moving.send(READER, get(MOVED), &token).unwrap();
}

#[test]
fn a_late_range_shows_no_element_without_the_one_that_it_depends_on() {
    let add = |element: &'static str| {
        Operation::SetAdd(wire::SetAdd { key: first_key(MOVED).into(), element: element.into() })
    };
    let (mut moving, new_session) = (Move::prepare(wire::ValueType::Set), Bytes::new());
    moving.admit_without(READER);
    moving.run_until_admitted_at(NEW);
    moving.cluster.isolate(NEW);
    moving.send(NEW, add("cause"), &new_session).unwrap();
    moving.admit_at_reader_in_a_cut(DELIVERY);
    let token = only_causes(&moving.send(NEW, get(MOVED), &new_session).unwrap());
    moving.send(READER, get(MOVED), &new_session).unwrap();
    run_near(&mut moving.cluster, LEADER, |host| {
        let effect = command(&PROBED.keyspace_of(MOVED), Level::Strict, add("effect"));
        let effect = wire::Command { token: token.clone(), ..effect };
        async move { Ok(host.send(LEADER, effect).await?) }
    });
    moving.cluster.run_for(CHECKPOINT).unwrap();
    assert_eq!(moving.send(READER, get(MOVED), &new_session), Err(Reason::ReplicaBehind));
    moving.cluster.heal();
    moving.cluster.run_for(Duration::from_secs(10)).unwrap();
    moving.send(READER, get(MOVED), &new_session).unwrap();
}

/// A closed timestamp has no node.
#[test]
fn a_replica_that_is_behind_a_sequential_session_names_no_placeholder_node() {
    let Move { mut cluster, .. } = Move::prepare(wire::ValueType::Register);
    let sequential = |operation| command(&PROBED.keyspace_of(MOVED), Level::Sequential, operation);
    let write_then_read = |cluster: &mut Cluster| {
        run_near(cluster, READER, |host| async move {
            let token = host.send(LEADER, sequential(put(&first_key(SHARED), "v"))).await?.token;
            Ok(host.send(READER, wire::Command { token, ..sequential(get(MOVED)) }).await)
        })
    };
    write_then_read(&mut cluster).unwrap();
    cluster.isolate(READER);
    let message = write_then_read(&mut cluster).unwrap_err().message;
    assert!(message.contains("current up to") && !message.contains("n4294967295"), "{message}");
}
