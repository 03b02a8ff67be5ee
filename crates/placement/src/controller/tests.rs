//! Cases in which a plausible alternative rule would do harm.

use latitude_types::Generation;

use super::*;

fn r(node: u32, generation: u32) -> ReplicaId {
    ReplicaId { node: NodeId(node), generation: Generation(generation) }
}

/// The initial replicas of a range, on these nodes.
fn old<const N: usize>(nodes: [u32; N]) -> [ReplicaId; N] {
    nodes.map(|node| r(node, 1))
}

fn voters(voters: impl IntoIterator<Item = ReplicaId>) -> Replicas {
    Replicas { voters: voters.into_iter().collect(), learners: Vec::new() }
}

/// A record that lists n1, n2 and n3.
fn desired() -> Desired {
    Desired { current: voters(old([1, 2, 3])), ..Desired::default() }
}

/// A record that replaces the third replica with one on n4.
fn moving() -> Desired {
    Desired { next: Some(voters([r(1, 1), r(2, 1), r(4, 2)])), ..desired() }
}

/// A range on n1 (the leader), n2 and n3. All are reachable and caught up, and accept local writes.
fn actual() -> Actual {
    let healthy = Peer {
        is_reachable: true,
        has_data: true,
        is_caught_up: true,
        may_lead: true,
        ..Peer::default()
    };
    Actual {
        leader: r(1, 1),
        voters: vec![old([1, 2, 3]).into()],
        learners: BTreeSet::new(),
        config_index: 0,
        synced: 9,
        peers: [r(2, 1), r(3, 1)].map(|replica| (replica, healthy)).into(),
        origins: [1, 2, 3].map(|node| (NodeId(node), OriginState::Active)).into(),
        is_settled: true,
    }
}

impl Actual {
    /// Adds a healthy replica on n4, then applies `peer` to it.
    fn with_n4(mut self, peer: impl FnOnce(&mut Peer)) -> Self {
        let mut n4 = self.peers[&r(2, 1)];
        peer(&mut n4);
        self.peers.insert(r(4, 2), n4);
        self
    }

    fn led_by(mut self, leader: ReplicaId) -> Self {
        self.peers.insert(self.leader, self.peers[&leader]);
        self.leader = leader;
        self
    }

    /// Makes the node unreachable.
    fn without(mut self, node: u32) -> Self {
        let peers = self.peers.iter_mut().filter(|(replica, _)| replica.node.0 == node);
        peers.for_each(|(_, peer)| peer.is_reachable = false);
        self
    }

    fn has(mut self, voters: &[&[ReplicaId]], learners: &[ReplicaId]) -> Self {
        self.voters = voters.iter().map(|voters| set(voters)).collect();
        self.learners = set(learners);
        self.config_index = 7;
        self
    }

    /// Makes all peers report the entry as applied.
    fn confirmed(mut self, entry: u64) -> Self {
        self.peers.values_mut().for_each(|peer| peer.applied = entry);
        self
    }
}

fn configure(voters: &[&[ReplicaId]], learners: &[ReplicaId]) -> Step {
    Step::Configure {
        voters: voters.iter().map(|voters| set(voters)).collect(),
        learners: set(learners),
    }
}

const N4: &[ReplicaId] = &[ReplicaId { node: NodeId(4), generation: Generation(2) }];

#[test]
fn a_range_that_matches_its_record_needs_no_steps() {
    assert_eq!(next_steps(&desired(), &actual()), []);
}

#[test]
fn a_new_replica_gets_the_data_then_follows_then_votes() {
    let empty = actual().with_n4(|n4| (n4.has_data, n4.is_caught_up) = (false, false));
    assert_eq!(next_steps(&moving(), &empty), [Step::SendSnapshot(r(4, 2))]);
    assert_eq!(next_steps(&moving(), &empty.without(4)), []);
    let behind = actual().with_n4(|n4| n4.is_caught_up = false);
    assert_eq!(next_steps(&moving(), &behind), [configure(&[&old([1, 2, 3])], N4)]);
    let behind = behind.has(&[&old([1, 2, 3])], N4);
    assert_eq!(next_steps(&moving(), &behind), []);
    let ready = behind.with_n4(|_| {});
    let new = [r(1, 1), r(2, 1), r(4, 2)];
    assert_eq!(next_steps(&moving(), &ready), [configure(&[&old([1, 2, 3]), &new], &[])]);
}

/// An initial replica creates its own first rows, even if the range changes before the replica has started.
#[test]
fn an_initial_replica_gets_no_snapshot() {
    let mut actual = actual();
    actual.peers.insert(r(3, 1), Peer { is_reachable: true, ..Peer::default() });
    assert_eq!(next_steps(&desired(), &actual), []);
}

#[test]
fn a_departing_leader_transfers_leadership_first() {
    let next = Some(voters([r(4, 2), r(2, 1), r(3, 1)]));
    let desired = Desired { next, ..desired() };
    let actual = actual().with_n4(|_| {}).has(&[&old([1, 2, 3])], N4);
    assert_eq!(next_steps(&desired, &actual), [Step::Transfer(r(2, 1))]);
    let log_only = Desired { log_only: true, ..desired.clone() };
    assert_eq!(next_steps(&log_only, &actual), [Step::Transfer(r(2, 1))], "n4 does not vote yet");
    let mut unadmitted = actual.clone();
    unadmitted.origins.remove(&NodeId(2));
    assert_eq!(
        next_steps(&desired, &unadmitted),
        [Step::Transfer(r(3, 1))],
        "n2 is not an origin yet"
    );
    // A full disk is the last resort.
    let mut full = actual.clone();
    for (filled, target) in [(2, 3), (3, 2)] {
        full.peers.get_mut(&r(filled, 1)).unwrap().candidate.is_disk_full = true;
        assert_eq!(next_steps(&desired, &full), [Step::Transfer(r(target, 1))]);
    }
    // The leader skips a replica to which a transfer could fail, or has just failed.
    for disqualify in [
        |peer: &mut Peer| peer.is_reachable = false,
        |peer: &mut Peer| peer.is_caught_up = false,
        |peer: &mut Peer| peer.may_lead = false,
        |peer: &mut Peer| peer.candidate.has_just_started = true,
    ] {
        let mut actual = actual.clone();
        disqualify(actual.peers.get_mut(&r(2, 1)).unwrap());
        assert_eq!(next_steps(&desired, &actual), [Step::Transfer(r(3, 1))]);
        // Without another candidate, n1 remains the leader, even as a learner.
        disqualify(actual.peers.get_mut(&r(3, 1)).unwrap());
        assert!(!matches!(next_steps(&desired, &actual)[..], [Step::Transfer(_)]));
    }
}

#[test]
fn a_leader_that_is_not_an_origin_transfers_leadership() {
    let desired = Desired { current: voters([r(1, 1), r(2, 1), r(4, 2)]), ..Desired::default() };
    let actual = actual().with_n4(|_| {}).led_by(r(4, 2)).has(&[&[r(1, 1), r(2, 1), r(4, 2)]], &[]);
    assert_eq!(next_steps(&desired, &actual), [Step::Transfer(r(1, 1))]);
    let log_only = Desired { log_only: true, ..desired };
    assert_eq!(next_steps(&log_only, &actual), [], "a log-only range has no origins");
}

/// C is dead and N is replacing B. If N dies too, {A, N, C} has no quorum.
#[test]
fn voters_change_only_if_the_loss_of_a_new_one_leaves_a_quorum() {
    let next = [r(1, 1), r(3, 1), r(4, 2)];
    let desired = Desired { next: Some(voters(next)), ..desired() };
    let actual = actual().with_n4(|_| {}).has(&[&old([1, 2, 3])], N4);
    let joint = [configure(&[&old([1, 2, 3]), &next], &[])];
    assert_eq!(next_steps(&desired, &actual), joint);
    assert_eq!(
        next_steps(&desired, &actual.clone().without(2)),
        joint,
        "only the departing voter is down"
    );
    assert_eq!(next_steps(&desired, &actual.without(3)), []);
}

/// When a single voter moves, no voter stays. The move proceeds while both nodes are reachable.
#[test]
fn replacing_all_voters_requires_all_to_be_reachable() {
    let at_rest = voters(old([1]));
    let desired = Desired { current: at_rest, next: Some(voters([r(4, 2)])), ..Desired::default() };
    let actual = actual().with_n4(|_| {}).has(&[&old([1])], N4);
    assert_eq!(next_steps(&desired, &actual), [configure(&[&old([1]), N4], &[])]);
    assert_eq!(next_steps(&desired, &actual.clone().without(4)), []);
    let grown = Desired { next: Some(voters([r(1, 1), r(4, 2)])), ..desired };
    assert_eq!(next_steps(&grown, &actual.without(4)), [], "n1 stays, but is not a majority");
    let shrunk = Desired { next: Some(voters(old([1]))), ..self::desired() };
    let actual = self::actual().without(3);
    assert_eq!(next_steps(&shrunk, &actual), [configure(&[&old([1, 2, 3]), &old([1])], &[])]);
    assert_eq!(next_steps(&shrunk, &actual.without(2)), [], "it could not be committed");
}

/// Three of the five voters stay and are reachable, so the dead n5 delays nothing.
#[test]
fn one_unreachable_voter_of_five_does_not_block_a_move() {
    let five = old([1, 2, 3, 5, 6]);
    let next = [r(1, 1), r(2, 1), r(3, 1), r(5, 1), r(4, 2)];
    let desired = Desired { current: voters(five), next: Some(voters(next)), ..desired() };
    let mut actual = actual().with_n4(|_| {}).has(&[&five], N4);
    actual.peers.extend([5, 6].map(|node| (r(node, 1), actual.peers[&r(2, 1)])));
    actual.origins.extend([5, 6].map(|node| (NodeId(node), OriginState::Active)));
    assert_eq!(next_steps(&desired, &actual.without(5)), [configure(&[&five, &next], &[])]);
}

/// A change from five voters to three is almost complete when n4 dies, and is cancelled.
#[test]
fn a_change_is_reverted_although_a_departing_voter_is_unreachable() {
    let five = old([1, 2, 3, 5, 6]);
    let desired = Desired { current: voters(five), leaving: N4.to_vec(), ..desired() };
    let now = [r(1, 1), r(2, 1), r(4, 2)];
    let mut actual = actual().with_n4(|_| {}).has(&[&now], &old([3, 5, 6]));
    actual.peers.extend([5, 6].map(|node| (r(node, 1), actual.peers[&r(2, 1)])));
    actual.origins.extend([5, 6].map(|node| (NodeId(node), OriginState::Active)));
    let back = [configure(&[&now, &five], &[])];
    assert_eq!(next_steps(&desired, &actual.clone().without(4)), back);
    assert_eq!(next_steps(&desired, &actual.without(5)), []);
}

/// The leader may die between the two configurations. Any other leader resumes, even if the change was
/// cancelled.
#[test]
fn any_leader_ends_a_joint_configuration() {
    let new = [r(1, 1), r(2, 1), r(4, 2)];
    let actual = actual().with_n4(|_| {}).led_by(r(2, 1)).has(&[&old([1, 2, 3]), &new], &[]);
    assert_eq!(next_steps(&moving(), &actual), [configure(&[&new], &old([3]))]);
    let cancelled = Desired { leaving: vec![r(4, 2)], ..desired() };
    assert_eq!(next_steps(&cancelled, &actual), [configure(&[&old([1, 2, 3])], N4)]);
    // The target voters of a later change are in neither set.
    let next = Some(voters([r(1, 1), r(2, 1), r(5, 3)]));
    let replaced = Desired { next, ..cancelled };
    assert_eq!(next_steps(&replaced, &actual), [configure(&[&old([1, 2, 3])], N4)]);
    let reverting = actual.has(&[&new, &old([1, 2, 3])], &[]);
    assert_eq!(next_steps(&replaced, &reverting), [configure(&[&old([1, 2, 3])], N4)]);
}

/// n3 and n4 are unreachable. Only two of the four voters respond, but they are two of three in each set.
#[test]
fn the_voters_of_a_joint_configuration_are_counted_set_by_set() {
    let new = [r(1, 1), r(2, 1), r(4, 2)];
    let actual = actual().with_n4(|_| {}).has(&[&old([1, 2, 3]), &new], &[]);
    let actual = actual.without(3).without(4);
    assert_eq!(next_steps(&moving(), &actual), [configure(&[&new], &old([3]))]);
}

/// The range reverts to the old voters if the target voters have no quorum, because they could commit
/// nothing.
#[test]
fn a_joint_configuration_ends_with_reachable_voters() {
    let new = [r(4, 2)];
    let at_rest = voters(old([1]));
    let desired = Desired { current: at_rest, next: Some(voters(new)), ..Desired::default() };
    let actual = actual().with_n4(|_| {}).has(&[&old([1]), &new], &[]);
    assert_eq!(next_steps(&desired, &actual), [configure(&[&new], &old([1]))]);
    assert_eq!(next_steps(&desired, &actual.without(4)), [configure(&[&old([1])], &new)]);
}

#[test]
fn the_record_is_finished_when_its_voters_and_its_learners_are_members() {
    let new = [r(1, 1), r(2, 1), r(4, 2)];
    let there = actual().with_n4(|_| {}).has(&[&new], &old([3]));
    assert_eq!(next_steps(&moving(), &there), [Step::Finish]);
    let learner = Replicas { voters: old([1, 2, 3]).into(), learners: N4.to_vec() };
    let desired = Desired { next: Some(learner), ..desired() };
    let joining = actual().with_n4(|n4| (n4.has_data, n4.is_caught_up) = (false, false));
    assert_eq!(next_steps(&desired, &joining), [Step::SendSnapshot(r(4, 2))]);
}

/// After a change: n4 has joined, and n3 is leaving.
fn moved() -> (Desired, Actual) {
    let new = [r(1, 1), r(2, 1), r(4, 2)];
    let desired = Desired { current: voters(new), leaving: old([3]).into(), ..Desired::default() };
    (desired, actual().with_n4(|_| {}).has(&[&new], &old([3])))
}

/// Tokens omit the writes that all members have. A member that does not count n4 could treat a write as
/// stable that n4 lacks.
#[test]
fn a_node_takes_local_writes_once_all_other_members_count_it() {
    let (desired, actual) = moved();
    let ask = Step::ConfirmApplied { members: old([2, 3]).into(), at: 7 };
    assert_eq!(next_steps(&desired, &actual), [ask]);
    let mut one_confirmed = actual.clone();
    one_confirmed.peers.get_mut(&r(2, 1)).unwrap().applied = 7;
    let ask = Step::ConfirmApplied { members: old([3]).into(), at: 7 };
    assert_eq!(next_steps(&desired, &one_confirmed), [ask]);
    assert_eq!(next_steps(&desired, &actual.clone().confirmed(7)), [Step::Admit(NodeId(4))]);
    let unsynced = Actual { synced: 6, ..actual.clone().confirmed(7) };
    let ask = Step::ConfirmApplied { members: old([1]).into(), at: 7 };
    assert_eq!(next_steps(&desired, &unsynced), [ask], "after a crash n1 would not count it");
    one_confirmed.peers.get_mut(&r(3, 1)).unwrap().is_gone = true;
    assert_eq!(
        next_steps(&desired, &one_confirmed),
        [Step::Seal(NodeId(3))],
        "it never catches up"
    );
    one_confirmed.origins.insert(NodeId(3), OriginState::Sealed(6));
    assert_eq!(
        next_steps(&desired, &one_confirmed)[..1],
        [Step::Admit(NodeId(4))],
        "n3 need not confirm"
    );
    let behind = actual.confirmed(7).with_n4(|n4| n4.is_caught_up = false);
    assert_eq!(next_steps(&desired, &behind), [], "all its streams would stall");
}

/// A node's local writes may exist only on its own disk, and the node may serve sessions until it learns of
/// its seal.
#[test]
fn a_replica_is_removed_once_its_node_has_stopped_and_all_know() {
    let (desired, mut actual) = moved();
    let state = |actual: &mut Actual, state| actual.origins.insert(NodeId(3), state);
    assert_eq!(next_steps(&desired, &actual.clone().confirmed(7))[..], [Step::Admit(NodeId(4))]);
    actual.origins.insert(NodeId(4), OriginState::Active);
    actual.is_settled = false;
    assert_eq!(next_steps(&desired, &actual), [], "clients do not know of n4 yet");
    actual.is_settled = true;
    assert_eq!(next_steps(&desired, &actual), [Step::Seal(NodeId(3))]);
    state(&mut actual, OriginState::Sealing);
    assert_eq!(next_steps(&desired, &actual), []);
    let mut gone = actual.clone();
    gone.peers.get_mut(&r(3, 1)).unwrap().is_gone = true;
    assert_eq!(next_steps(&desired, &gone), [Step::Seal(NodeId(3))], "n3 never confirms its seal");
    state(&mut actual, OriginState::Sealed(9));
    let ask = Step::ConfirmApplied { members: [r(2, 1), r(4, 2)].into(), at: 9 };
    assert_eq!(next_steps(&desired, &actual.clone().confirmed(8)), [ask]);
    let new = [r(1, 1), r(2, 1), r(4, 2)];
    let actual = actual.confirmed(9);
    assert_eq!(next_steps(&desired, &actual), [configure(&[&new], &[])], "n3 stays in the record");
    assert_eq!(next_steps(&desired, &actual.has(&[&new], &[])), [Step::Drop(r(3, 1))]);
}

#[test]
fn a_replica_that_took_no_local_writes_is_removed_at_once() {
    let cancelled = Desired { leaving: N4.to_vec(), ..desired() };
    let actual = actual().with_n4(|_| {}).has(&[&old([1, 2, 3])], N4).without(2);
    assert_eq!(next_steps(&cancelled, &actual), [configure(&[&old([1, 2, 3])], &[])]);
    // Only one entry is appended at a time. Here another replica joins first.
    let next = Some(voters([r(1, 1), r(2, 1), r(5, 3)]));
    let mut actual = actual;
    actual.peers.insert(r(5, 3), actual.peers[&r(4, 2)]);
    let joins = configure(&[&old([1, 2, 3])], &[r(4, 2), r(5, 3)]);
    assert_eq!(next_steps(&Desired { next, ..cancelled }, &actual), [joins]);
}

/// A leader transfers leadership before it is removed.
#[test]
fn a_leader_is_not_removed() {
    let desired = Desired { current: voters(old([2, 3])), leaving: old([1]).into(), ..desired() };
    let mut actual = actual().has(&[&old([2, 3])], &old([1]));
    actual.origins.insert(NodeId(1), OriginState::Sealed(0));
    actual.peers.values_mut().for_each(|peer| peer.may_lead = false);
    assert_eq!(next_steps(&desired, &actual), []);
}

/// A damaged replica is replaced on the same node, which keeps accepting local writes.
#[test]
fn a_node_with_a_newer_replica_is_not_sealed() {
    let new = [r(1, 1), r(2, 1), r(3, 2)];
    let desired = Desired { current: voters(new), leaving: old([3]).into(), ..Desired::default() };
    let mut actual = actual().has(&[&new], &old([3]));
    actual.peers.insert(r(3, 2), actual.peers[&r(2, 1)]);
    assert_eq!(next_steps(&desired, &actual), [configure(&[&new], &[])]);
}

/// n3 is dead and is waiting to be sealed, perhaps for days. Then n2 dies.
#[test]
fn a_replica_that_cannot_leave_yet_delays_no_other_change() {
    let (mut desired, mut actual) = moved();
    actual.origins.extend([(NodeId(3), OriginState::Sealing), (NodeId(4), OriginState::Active)]);
    let next = [r(1, 1), r(4, 2), r(5, 3)];
    desired.next = Some(voters(next));
    actual.peers.insert(r(5, 3), actual.peers[&r(4, 2)]);
    let actual = actual.without(2).without(3);
    let learners = [r(3, 1), r(5, 3)];
    let now = [r(1, 1), r(2, 1), r(4, 2)];
    assert_eq!(next_steps(&desired, &actual), [configure(&[&now], &learners)]);
    let actual = actual.has(&[&now], &learners);
    assert_eq!(next_steps(&desired, &actual), [configure(&[&now, &next], &old([3]))]);
    let actual = actual.has(&[&next], &old([2, 3]));
    assert_eq!(next_steps(&desired, &actual), [Step::Finish]);
}
