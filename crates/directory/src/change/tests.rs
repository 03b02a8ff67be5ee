use latitude_crdt::ValueType;
use latitude_types::{Epoch, KeySpan, KeyspaceId, RangeId, StoreId};

use super::*;
use crate::Address;

pub(crate) fn replicas(replicas: &[(u32, u32)]) -> Vec<ReplicaId> {
    let replica = |(node, generation): &(u32, u32)| ReplicaId {
        node: NodeId(*node),
        generation: Generation(*generation),
    };
    replicas.iter().map(replica).collect()
}

pub(crate) fn record(voters: &[(u32, u32)]) -> RangeRecord {
    RangeRecord {
        id: RangeId(7),
        epoch: Epoch(1),
        keyspace: KeyspaceId::META,
        span: KeySpan::all(),
        voters: replicas(voters),
        learners: Vec::new(),
        value_type: ValueType::Register,
        value_len_max: 1,
        log_only: true,
        change: Change::default(),
    }
}

fn node(id: u32) -> NodeRecord {
    NodeRecord {
        id: NodeId(id),
        store: StoreId([id as u8; 16]),
        region: "eu".into(),
        zone: "a".into(),
        address: Address::default(),
        state: NodeState::Up,
    }
}

/// A directory of these nodes, of which the first holds the meta range.
pub(crate) fn nodes(ids: &[u32]) -> Directory {
    Directory::of_meta(record(&[(ids[0], 1)]), ids.iter().map(|id| node(*id)))
}

fn placement(voters: &[(u32, u32)]) -> Placement {
    Placement { voters: replicas(voters), learners: Vec::new() }
}

fn begin(record: &RangeRecord, voters: &[(u32, u32)]) -> Result<RangeRecord, ChangeError> {
    record.begin(placement(voters), &nodes(&[1, 2, 3, 4, 5]))
}

fn set(members: &[(u32, u32)]) -> BTreeSet<ReplicaId> {
    replicas(members).into_iter().collect()
}

#[test]
fn a_replica_moves_and_its_generation_never_returns() {
    let record = begin(&record(&[(1, 1), (2, 1), (3, 1)]), &[(1, 1), (2, 1), (4, 2)]).unwrap();
    assert_eq!(record.joining(), Some(replicas(&[(4, 2)])[0]));
    assert!(record.replicas().eq(replicas(&[(1, 1), (2, 1), (3, 1)])), "no route yet");
    assert!(record.held().eq(replicas(&[(1, 1), (2, 1), (3, 1), (4, 2)])));

    let (old, new) = (set(&[(1, 1), (2, 1), (3, 1)]), set(&[(1, 1), (2, 1), (4, 2)]));
    let (none, left) = (BTreeSet::new(), set(&[(3, 1)]));
    let joint = [old, new.clone()];
    let error = record.finish(Members { voters: &joint, learners: &none });
    assert_eq!(error, Err(ChangeError::NotCommitted), "joint");
    let voters = [new];
    let record = record.finish(Members { voters: &voters, learners: &left }).unwrap();
    assert!(record.replicas().eq(replicas(&[(1, 1), (2, 1), (4, 2), (3, 1)])));

    let gone = replicas(&[(3, 1)])[0];
    let error = record.drop_leaving(gone, Members { voters: &voters, learners: &left });
    assert_eq!(error, Err(ChangeError::NotCommitted), "still a learner");
    let members = Members { voters: &voters, learners: &none };
    let record = record.drop_leaving(gone, members).unwrap();
    assert_eq!((record.leaving().len(), record.next_generation()), (0, Generation(3)));
    assert_eq!(record.encode()[0], 3, "version 3 can represent it");

    // The newest replica is removed, and its generation is not reused.
    let record = begin(&record, &[(1, 1), (2, 1)]).unwrap();
    let voters = [set(&[(1, 1), (2, 1)])];
    let members = Members { voters: &voters, learners: &none };
    let record = record.finish(members).unwrap();
    let record = record.drop_leaving(replicas(&[(4, 2)])[0], members).unwrap();
    assert_eq!((record.next_generation(), record.encode()[0]), (Generation(4), 4));
    assert_eq!(RangeRecord::decode(&record.encode()), Ok(record));
}

#[test]
fn a_cancelled_change_leaves_its_new_replica_to_be_removed_and_never_returns() {
    let before = record(&[(1, 1), (2, 1), (3, 1)]);
    let begun = begin(&before, &[(1, 1), (2, 1), (4, 2)]).unwrap();
    assert_eq!(begin(&begun, &[(1, 1)]), Err(ChangeError::InProgress));
    assert_eq!(begun.prefer(NodeId(2)), Err(ChangeError::InProgress));
    let cancelled = begun.cancel().unwrap();
    assert_eq!(cancelled.leaving(), replicas(&[(4, 2)]));
    assert_eq!(cancelled.voters, before.voters);
    let again = begin(&cancelled, &[(1, 1), (2, 1), (4, 3)]);
    assert_eq!(again, Err(ChangeError::StillLeaving(replicas(&[(4, 2)])[0])));

    let fewer = begin(&before, &[(1, 1)]).unwrap();
    let returned = fewer.cancel().unwrap();
    assert_eq!(returned.cancel(), Err(ChangeError::AtRest));
    assert_ne!(
        begin(&returned, &[(1, 1)]).unwrap(),
        fewer,
        "a delayed compare-and-set would match it"
    );
}

#[test]
fn a_change_adds_one_replica_of_the_next_generation_on_a_node_that_is_up() {
    let record = record(&[(1, 1), (2, 1), (3, 1)]);
    for (next, why) in [
        (&[][..], "it has no voter"),
        (&[(1, 1), (2, 1), (3, 1)], "it is the current one"),
        (&[(1, 1), (1, 2)], "two replicas are on one node"),
        (&[(1, 1), (4, 2), (5, 2)], "more than one replica is new"),
        (&[(1, 1), (4, 3)], "n4g3 does not have the next generation"),
    ] {
        let Err(ChangeError::InvalidPlacement(message)) = begin(&record, next) else {
            panic!("{next:?}")
        };
        assert_eq!(message, why);
    }
    assert_eq!(begin(&record, &[(1, 1), (9, 2)]), Err(ChangeError::NotUp(NodeId(9))));
    // A damaged replica is replaced on its node.
    assert!(begin(&record, &[(1, 1), (2, 1), (3, 2)]).is_ok());

    let (leaving, gone) = (node(4).leave(), node(5).forget());
    let nodes = Directory::of_meta(record.clone(), [leaving.unwrap(), gone]);
    for id in [4, 5] {
        let begun = record.begin(placement(&[(1, 1), (id, 2)]), &nodes);
        assert_eq!(begun, Err(ChangeError::NotUp(NodeId(id))));
    }
}

#[test]
fn a_change_is_finished_once_its_voters_and_its_learners_are_committed() {
    let next = Placement { voters: replicas(&[(1, 1)]), learners: replicas(&[(2, 1)]) };
    let begun = record(&[(1, 1), (2, 1)]).begin(next, &nodes(&[1, 2])).unwrap();
    let finish = |voters: &[(u32, u32)], learners: &[(u32, u32)]| {
        begun.finish(Members { voters: &[set(voters)], learners: &set(learners) })
    };
    assert_eq!(finish(&[(1, 1), (2, 1)], &[]), Err(ChangeError::NotCommitted));
    assert_eq!(finish(&[(1, 1)], &[]), Err(ChangeError::NotCommitted), "the learner is missing");
    assert!(finish(&[(1, 1)], &[(2, 1)]).unwrap().leaving().is_empty());
}

#[test]
fn a_leaving_replica_is_dropped_once_it_is_no_member() {
    let left = replicas(&[(4, 2)])[0];
    let begun = begin(&record(&[(1, 1)]), &[(1, 1), (4, 2)]).unwrap();
    let cancelled = begun.cancel().unwrap();
    let drop = |voters: &[BTreeSet<ReplicaId>], learners: &[(u32, u32)]| {
        cancelled.drop_leaving(left, Members { voters, learners: &set(learners) })
    };
    let (old, new) = ([set(&[(1, 1)])], set(&[(1, 1), (4, 2)]));
    assert_eq!(drop(&old, &[(4, 2)]), Err(ChangeError::NotCommitted), "a learner");
    assert_eq!(
        drop(&[old[0].clone(), new], &[]),
        Err(ChangeError::NotCommitted),
        "a voter in the joint configuration"
    );
    assert!(drop(&old, &[]).unwrap().leaving().is_empty());
}

#[test]
fn the_preferred_leader_is_the_first_voter() {
    let record = record(&[(1, 1), (2, 1), (3, 1)]).prefer(NodeId(3)).unwrap();
    assert_eq!(record.voters, replicas(&[(3, 1), (1, 1), (2, 1)]));
    assert_eq!(record.prefer(NodeId(4)), Err(ChangeError::NoReplica(NodeId(4))));
}

#[test]
fn a_node_is_gone_once_it_has_no_replicas_or_is_forgotten() {
    let directory = nodes(&[1, 2]);
    let leaving = |id| node(id).leave().unwrap();
    assert_eq!(node(2).retire(&directory), Err(ChangeError::NotLeaving(NodeId(2))));
    assert_eq!(leaving(1).retire(&directory), Err(ChangeError::HasReplicas(NodeId(1), 1)));
    assert_eq!(leaving(1).stay(), Ok(node(1)));
    let gone = leaving(2).retire(&directory).unwrap();
    assert_eq!(gone.stay(), Err(ChangeError::Gone(NodeId(2))));
    assert_eq!(node(1).forget().state, NodeState::Gone);
}
