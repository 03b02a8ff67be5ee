use latitude_directory::{Change, KeyspaceRecord, KeyspaceState, key};
use latitude_range::ValueType;
use latitude_rpc::pb::v1::NeededNode;
use latitude_types::{Epoch, KeySpan, Level};

use super::*;

const RANGE: RangeId = RangeId(5);
const UNRECORDED: RangeId = RangeId(6);
const KEYSPACE: KeyspaceId = KeyspaceId(4);
const REMOVE: Verdict = Verdict::Remove { has_last_copy: false };
const KEEP_COPY: Verdict = Verdict::Remove { has_last_copy: true };

fn wait(range: RangeId) -> Verdict {
    Verdict::Wait(vec![range])
}

/// n1 loses rows of one replica, whose metadata cannot be read.
fn loss(range: RangeId) -> Loss {
    let replica =
        LostReplica { range, generation: Generation(1), keyspace: None, votes_alone: false };
    Loss {
        node: NodeId(1),
        replicas: vec![replica],
        base_rows: None,
        stored: [range].into(),
        directory_version: Some(100),
    }
}

fn record(voters: &[u32], learners: &[u32]) -> RangeRecord {
    let replica = |node: &u32| ReplicaId { node: NodeId(*node), generation: Generation(1) };
    RangeRecord {
        id: RANGE,
        epoch: Epoch(1),
        keyspace: KEYSPACE,
        span: KeySpan::all(),
        voters: voters.iter().map(replica).collect(),
        learners: learners.iter().map(replica).collect(),
        value_type: ValueType::Register,
        value_len_max: 100,
        log_only: false,
        change: Change::default(),
    }
}

/// n2 has the directory of version 100, and reports that [`RANGE`] lacks only n1.
fn evidence(voters: &[u32], learners: &[u32]) -> Evidence {
    let keyspace = KeyspaceRecord {
        id: KEYSPACE,
        name: "shop".into(),
        state: KeyspaceState::Active,
        ranges: vec![RANGE],
        place: Vec::new(),
        learners: Vec::new(),
        value_type: ValueType::Register,
        default_level: Level::Strict,
        log_only: false,
        value_len_max: 100,
        options: Default::default(),
    };
    let rows = [
        (key::keyspace("shop"), keyspace.encode()),
        (key::range(RANGE), record(voters, learners).encode()),
    ];
    let rows = rows.iter().map(|(key, value)| (key.as_bytes(), value.as_slice()));
    let meta = RangeRecord { id: RangeId::META, keyspace: KeyspaceId::META, ..record(&[2], &[]) };
    let health = ClusterHealth {
        healthy: Some(false),
        under_replicated: vec![RANGE.0],
        ..Default::default()
    };
    Evidence {
        directory: Directory::from_rows(100, meta, rows).unwrap(),
        is_current: false,
        statuses: vec![StatusReply { node: 2, health: Some(health), ..Default::default() }],
    }
}

fn health(evidence: &mut Evidence) -> &mut ClusterHealth {
    evidence.statuses[0].health.as_mut().unwrap()
}

fn needing(nodes: &[u32], mut evidence: Evidence) -> Evidence {
    health(&mut evidence).needed =
        nodes.iter().map(|&node| NeededNode { node, ranges: vec![RANGE.0] }).collect();
    evidence
}

#[test]
fn a_voter_needs_a_healthy_quorum_of_the_others() {
    assert_eq!(decide(&loss(RANGE), &needing(&[2, 3], evidence(&[1, 2, 3], &[]))), REMOVE);
    // Another voter runs, but is damaged or behind.
    assert_eq!(decide(&loss(RANGE), &needing(&[1], evidence(&[1, 2, 3], &[]))), wait(RANGE));
    let faults: [fn(&mut Evidence); 6] = [
        |peers| *peers = Evidence::default(),
        |peers| peers.statuses.clear(),
        |peers| health(peers).without_quorum.push(RANGE.0),
        |peers| health(peers).without_leader.push(RANGE.0),
        // The peer does not know the range.
        |peers| health(peers).under_replicated.clear(),
        // The reply has no verdict.
        |peers| health(peers).healthy = None,
    ];
    for (index, fault) in faults.iter().enumerate() {
        let mut peers = evidence(&[1, 2, 3], &[]);
        fault(&mut peers);
        assert_eq!(decide(&loss(RANGE), &peers), wait(RANGE), "fault {index}");
    }
}

#[test]
fn a_peer_behind_a_cut_link_does_not_outweigh_one_that_sees_the_quorum() {
    let mut peers = needing(&[1], evidence(&[1, 2, 3, 4, 5], &[]));
    peers.statuses.extend(evidence(&[1, 2, 3, 4, 5], &[]).statuses);
    assert_eq!(decide(&loss(RANGE), &peers), REMOVE);
}

#[test]
fn a_learner_needs_undamaged_voters() {
    assert_eq!(decide(&loss(RANGE), &evidence(&[2, 3, 4], &[1])), REMOVE);
    let mut peers = needing(&[2], evidence(&[2], &[1]));
    assert_eq!(decide(&loss(RANGE), &peers), REMOVE);
    peers.statuses[0].quarantine = "a replica cannot be read".into();
    assert_eq!(decide(&loss(RANGE), &peers), wait(RANGE));
}

#[test]
fn only_a_recent_directory_shows_that_a_range_was_dropped_or_has_left() {
    for range in [RANGE, UNRECORDED] {
        let mut peers = evidence(&[2, 3, 4], &[]);
        health(&mut peers).without_quorum.push(RANGE.0);
        let with = |directory_version| Loss { directory_version, ..loss(range) };
        assert_eq!(decide(&with(Some(100)), &peers), REMOVE);
        assert_eq!(decide(&with(Some(101)), &peers), wait(range));
        assert_eq!(decide(&with(Some(0)), &Evidence::default()), wait(range));
        assert_eq!(decide(&with(None), &peers), wait(range));
        peers.is_current = true;
        assert_eq!(decide(&with(None), &peers), REMOVE);
    }
}

#[test]
fn a_single_voter_keeps_its_copy_and_does_not_wait() {
    let (mut lost, mut peers) = (loss(RANGE), needing(&[1], evidence(&[1], &[2])));
    assert_eq!(decide(&lost, &peers), wait(RANGE), "the range may have gained voters");
    lost.replicas[0].votes_alone = true;
    assert_eq!(decide(&lost, &peers), KEEP_COPY);
    assert_eq!(decide(&lost, &needing(&[1], evidence(&[1, 2], &[]))), wait(RANGE));
    peers.is_current = true;
    assert_eq!(decide(&loss(RANGE), &peers), KEEP_COPY);
}

#[test]
fn the_child_of_an_unfinished_split_does_not_count_as_dropped() {
    let child = |keyspace| {
        let mut lost = loss(UNRECORDED);
        (lost.replicas[0].generation, lost.replicas[0].keyspace) = (CHILD_GENERATION, keyspace);
        lost
    };
    let (healthy, fragile) = (evidence(&[1, 2, 3], &[]), needing(&[1], evidence(&[1, 2, 3], &[])));
    assert_eq!(decide(&child(Some(KEYSPACE)), &healthy), wait(UNRECORDED));
    assert_eq!(decide(&child(Some(KeyspaceId(9))), &fragile), REMOVE);
    assert_eq!(decide(&child(None), &healthy), REMOVE);
    assert_eq!(decide(&child(None), &fragile), wait(UNRECORDED));
}

#[test]
fn a_range_whose_rows_are_still_in_its_parent_needs_a_quorum_too() {
    let peers = needing(&[1], evidence(&[1, 2, 3], &[]));
    let rows_of = |keyspace| Loss {
        base_rows: Some(base::value_span(keyspace, &KeySpan::all())),
        ..loss(UNRECORDED)
    };
    assert_eq!(decide(&rows_of(KEYSPACE), &peers), wait(RANGE));
    assert_eq!(decide(&rows_of(KeyspaceId(9)), &peers), REMOVE);
}
