//! A model of a range: the parts of its record, log and nodes that the leader's steps depend on.
//!
//! Each step asserts its safety conditions, so every test that uses the model checks them.

use std::collections::{BTreeMap, BTreeSet};

use latitude_placement::{Actual, Desired, OriginState, Peer, Replicas, Step, next_steps};
use latitude_types::{Generation, NodeId, ReplicaId};

type Voters = Vec<BTreeSet<ReplicaId>>;

#[derive(Clone, Default)]
pub(crate) struct Range {
    pub(crate) record: Desired,
    /// The record as the leader last read it.
    seen: Desired,
    pub(crate) voters: Voters,
    pub(crate) learners: BTreeSet<ReplicaId>,
    /// The log index of the configuration.
    at: u64,
    /// The index of the last committed entry.
    last: u64,
    /// An entry that the leader appended but could not commit without a majority.
    pending: Option<Step>,
    /// The replicas that have data, with the index of their last entry.
    stored: BTreeMap<ReplicaId, u64>,
    pub(crate) origins: BTreeMap<NodeId, OriginState>,
    pub(crate) leader: Option<ReplicaId>,
    /// The applied indexes that members have reported to this leader.
    reported: BTreeMap<ReplicaId, u64>,
    pub(crate) down: BTreeSet<NodeId>,
    pub(crate) gone: BTreeSet<NodeId>,
    generation: u32,
    /// An injected bug (pitfall M8): the leader chooses steps before an earlier entry is applied.
    pub(crate) ignores_pending: bool,
}

fn set(replicas: &[ReplicaId]) -> BTreeSet<ReplicaId> {
    replicas.iter().copied().collect()
}

impl Range {
    /// Creates a range on the first `voters` nodes.
    pub(crate) fn new(voters: u32, log_only: bool) -> Self {
        let replica = |node| ReplicaId { node: NodeId(node), generation: Generation(1) };
        let voters: Vec<_> = (1..=voters).map(replica).collect();
        let record = Desired {
            current: Replicas { voters: voters.clone(), learners: Vec::new() },
            log_only,
            ..Desired::default()
        };
        Self {
            voters: vec![set(&voters)],
            stored: voters.iter().map(|voter| (*voter, 0)).collect(),
            seen: record.clone(),
            record,
            generation: 1,
            ..Self::default()
        }
    }

    /// Starts a change to these nodes. A node without a replica gets one, and `renewed` gets a new
    /// generation.
    pub(crate) fn begin(&mut self, voters: &[u32], learners: &[u32], renewed: Option<u32>) {
        assert!(self.record.next.is_none(), "a change is in progress");
        self.generation += 1;
        let new =
            |node: u32| ReplicaId { node: NodeId(node), generation: Generation(self.generation) };
        let at_rest = &self.record.current;
        let replica = |node: &u32| {
            let old = at_rest.iter().find(|old| old.node.0 == *node && renewed != Some(*node));
            old.unwrap_or(new(*node))
        };
        self.record.next = Some(Replicas {
            voters: voters.iter().map(replica).collect(),
            learners: learners.iter().map(replica).collect(),
        });
    }

    /// Cancels the change in progress.
    pub(crate) fn cancel(&mut self) {
        let Some(next) = self.record.next.take() else { return };
        let new: Vec<_> = next.iter().filter(|new| !self.is_current(*new)).collect();
        self.record.leaving.extend(new);
    }

    fn is_current(&self, replica: ReplicaId) -> bool {
        self.record.current.iter().any(|other| other == replica)
    }

    /// Removes a node permanently, unless the range would lose its quorum.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.gone.insert(node);
        let left = |set: &BTreeSet<ReplicaId>| {
            let left = set.iter().filter(|voter| !self.gone.contains(&voter.node));
            left.count() * 2 > set.len()
        };
        if self.pending.is_some() || !self.voters.iter().all(left) {
            self.gone.remove(&node);
        }
    }

    fn is_up(&self, replica: ReplicaId) -> bool {
        !self.down.contains(&replica.node) && !self.gone.contains(&replica.node)
    }

    fn has_majority(&self, voters: &Voters) -> bool {
        let answer =
            |set: &BTreeSet<ReplicaId>| set.iter().filter(|voter| self.is_up(**voter)).count();
        voters.iter().all(|set| answer(set) * 2 > set.len())
    }

    /// Makes a voter the leader, if it has every committed entry and a majority could elect it.
    pub(crate) fn elect(&mut self, replica: ReplicaId) -> bool {
        let votes = self.voters.iter().any(|set| set.contains(&replica));
        let is_fit = votes && self.is_up(replica) && self.stored.get(&replica) == Some(&self.last);
        if !is_fit || !self.has_majority(&self.voters) {
            return false;
        }
        self.leader = Some(replica);
        self.reported.clear();
        self.read_record();
        true
    }

    pub(crate) fn read_record(&mut self) {
        self.seen = self.record.clone();
    }

    /// Ends the leader's term. An uncommitted entry may or may not survive.
    pub(crate) fn depose(&mut self, keeps_pending: bool) {
        self.leader = None;
        if !keeps_pending {
            self.pending = None;
        }
    }

    /// Returns whether there is a leader. If there is none, first tries to elect each voter in turn.
    pub(crate) fn has_leader(&mut self) -> bool {
        self.leader = self.leader.filter(|leader| self.is_up(*leader));
        let voters: Vec<_> = self.voters.iter().flatten().copied().collect();
        self.leader.is_some() || voters.into_iter().any(|voter| self.elect(voter))
    }

    /// Applies every entry on a node. If the node is being sealed, this completes the seal.
    pub(crate) fn catch_up(&mut self, node: NodeId) {
        if self.down.contains(&node) || self.gone.contains(&node) {
            return;
        }
        for (replica, at) in &mut self.stored {
            if replica.node == node {
                *at = self.last;
            }
        }
        let stops = self.origins.get(&node) == Some(&OriginState::Sealing);
        if stops && self.has_majority(&self.voters) {
            let at = self.append();
            self.origins.insert(node, OriginState::Sealed(at));
        }
    }

    /// Commits one entry, and replicates it to the replicas that are up and have the previous entry.
    fn append(&mut self) -> u64 {
        let current = self.last;
        self.last += 1;
        let (down, gone) = (&self.down, &self.gone);
        for (replica, at) in &mut self.stored {
            if *at == current && !down.contains(&replica.node) && !gone.contains(&replica.node) {
                *at = self.last;
            }
        }
        self.last
    }

    fn members(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().flatten().chain(&self.learners).copied()
    }

    /// The steps that the leader would execute now.
    pub(crate) fn steps(&self) -> Vec<Step> {
        let Some(leader) = self.leader.filter(|_| self.pending.is_none() || self.ignores_pending)
        else {
            return Vec::new();
        };
        let named = self.seen.next.iter().flat_map(Replicas::iter);
        let known = named.chain(self.stored.keys().copied()).chain(self.members());
        let peer = |replica| {
            let peer = Peer {
                is_reachable: self.is_up(replica),
                has_data: self.stored.contains_key(&replica),
                is_caught_up: self.stored.get(&replica) == Some(&self.last),
                may_lead: true,
                candidate: Default::default(),
                applied: self.reported.get(&replica).copied().unwrap_or(0),
                is_gone: self.gone.contains(&replica.node),
            };
            (replica, peer)
        };
        let actual = Actual {
            leader,
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            config_index: self.at,
            synced: self.reported.get(&leader).copied().unwrap_or(0),
            peers: known.filter(|other| *other != leader).map(peer).collect(),
            origins: self.origins.clone(),
            is_settled: true,
        };
        next_steps(&self.seen, &actual)
    }

    /// Executes a step. An entry without a majority stays pending. If the record has changed, the leader
    /// reads it again instead of updating it.
    pub(crate) fn take(&mut self, step: &Step) {
        if let Step::Configure { voters, .. } = step {
            self.check_voters(voters);
        }
        self.execute(step);
    }

    fn execute(&mut self, step: &Step) {
        let commits = match step {
            Step::Configure { voters, .. } => self.has_majority(voters),
            Step::Admit(_) | Step::Seal(_) => self.has_majority(&self.voters),
            _ => true,
        };
        if !commits {
            self.pending = Some(step.clone());
            return;
        }
        match step {
            Step::Configure { voters, learners } => self.configure(voters, learners),
            Step::Admit(node) => self.admit(*node),
            Step::Seal(node) => self.seal(*node),
            Step::Finish | Step::Drop(_) if self.seen != self.record => self.read_record(),
            Step::Finish => self.finish(),
            Step::Drop(replica) => {
                assert!(self.members().all(|member| member != *replica));
                self.record.leaving.retain(|leaving| leaving != replica);
                self.stored.remove(replica);
                self.read_record();
            }
            Step::Transfer(to) => {
                assert!(self.elect(*to) || !self.has_majority(&self.voters), "{to} cannot lead");
            }
            Step::SendSnapshot(to) => {
                assert!(self.is_up(*to) && !self.stored.contains_key(to));
                // The receiving node decides which replicas it accepts.
                if self.record.next.iter().flat_map(Replicas::iter).any(|next| next == *to) {
                    self.stored.insert(*to, self.last);
                }
            }
            Step::ConfirmApplied { members, .. } => {
                let answer = members.iter().filter(|member| self.is_up(**member));
                let answers: Vec<_> = answer
                    .filter_map(|member| Some((*member, *self.stored.get(member)?)))
                    .collect();
                self.reported.extend(answers);
            }
        }
    }

    /// Commits the pending entry, if a majority is available.
    pub(crate) fn retry(&mut self) {
        if let Some(step) = self.pending.take() {
            self.execute(&step);
        }
    }

    fn finish(&mut self) {
        let next = self.record.next.take().expect("a change is in progress");
        assert_eq!(self.voters, [set(&next.voters)]);
        assert!(self.learners.is_superset(&set(&next.learners)));
        let before = std::mem::replace(&mut self.record.current, next);
        let old: Vec<_> = before.iter().filter(|old| !self.is_current(*old)).collect();
        self.record.leaving.extend(old);
        self.read_record();
    }

    /// Admits a node. A write that any member treats as stable must be stable on the new node too.
    fn admit(&mut self, node: NodeId) {
        self.check_all_have(self.at);
        let can_catch_up = |(node, state): (&NodeId, &OriginState)| {
            !self.gone.contains(node) || matches!(state, OriginState::Sealed(_))
        };
        assert!(
            self.origins.iter().all(can_catch_up),
            "a fold would wait for a node that has left"
        );
        self.append();
        assert_eq!(self.origins.insert(node, OriginState::Active), None);
    }

    fn seal(&mut self, node: NodeId) {
        let serves = |replica: ReplicaId| self.origins.contains_key(&replica.node);
        let is_gone = self.gone.contains(&node);
        assert!(
            is_gone || self.seen.current.iter().all(serves),
            "clients of {node} would have no nearby origin"
        );
        let at = self.append();
        let state = if is_gone { OriginState::Sealed(at) } else { OriginState::Sealing };
        self.origins.insert(node, state);
    }

    fn configure(&mut self, voters: &Voters, learners: &BTreeSet<ReplicaId>) {
        let new: BTreeSet<_> = voters.iter().flatten().chain(learners).copied().collect();
        assert!(new.iter().all(|member| self.stored.contains_key(member)), "data first");
        assert!(self.voters.iter().flatten().all(|voter| new.contains(voter)), "still a voter");
        for left in self.learners.clone().difference(&new) {
            if new.iter().all(|member| member.node != left.node) {
                match self.origins.remove(&left.node) {
                    None => {}
                    Some(OriginState::Sealed(at)) => self.check_all_have(at),
                    _ => panic!("{left} has local writes"),
                }
            }
        }
        (self.voters, self.learners) = (voters.clone(), learners.clone());
        self.at = self.append();
    }

    fn check_all_have(&self, entry: u64) {
        for member in self.members().filter(|member| !self.gone.contains(&member.node)) {
            assert!(self.stored[&member] >= entry, "{member} has not applied {entry}");
        }
    }

    /// Checks that a change of voters survives the loss of all new voters, or of any one voter if there are
    /// three or more. Also checks that a joint configuration never ends with a set that lacks a quorum while
    /// the other set has one.
    fn check_voters(&self, voters: &Voters) {
        assert!(voters.iter().any(|set| self.voters.contains(set)), "Raft would reject it");
        if voters.len() > self.voters.len() {
            assert!(self.has_majority(&self.voters), "it cannot be committed");
            for set in voters.iter().filter(|set| !self.voters.contains(set)) {
                let survives = |lost: &dyn Fn(ReplicaId) -> bool| {
                    let left = set.iter().filter(|voter| self.is_up(**voter) && !lost(**voter));
                    left.count() * 2 > set.len()
                };
                let any_one = || match set.len() {
                    1 | 2 => survives(&|_| false),
                    _ => set.iter().all(|one| survives(&|voter| voter == *one)),
                };
                let is_new = |voter| self.voters.iter().all(|old| !old.contains(&voter));
                assert!(survives(&is_new) || any_one(), "{set:?} may lose its quorum");
            }
        } else if voters.len() < self.voters.len() {
            let has_quorum = |set: &BTreeSet<_>| self.has_majority(&vec![set.clone()]);
            assert!(has_quorum(&voters[0]) || !self.voters.iter().any(has_quorum));
        }
    }
}
