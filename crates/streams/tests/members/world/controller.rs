//! The leaders of the model: they fold, and carry out membership changes step by step.

use std::collections::BTreeSet;

use latitude_types::{CommitTimestamp, NodeId, OriginTimestamps, Timestamp};

use super::World;
use crate::members::log::{Entry, OriginState};
use crate::members::rule::Rule;

/// A running change of a range's members.
pub(super) struct Change {
    node: NodeId,
    joins: bool,
    /// A log index, and the members that have confirmed applying it and counting its members.
    confirmations: (usize, BTreeSet<NodeId>),
    /// Set when all members have confirmed, to a time at or above all their clocks.
    confirmed: Option<Timestamp>,
}

impl Change {
    pub(super) fn node(&self) -> NodeId {
        self.node
    }
}

impl World {
    pub(super) fn append(&mut self, at: usize, entry: Entry) {
        let leader = self.ranges[at].leader;
        let time = self.node(leader).tick();
        let index = self.ranges[at].log.append(entry, CommitTimestamp { time, node: leader });
        let id = self.ranges[at].id;
        let replica = self.node(leader).replicas.get_mut(&id).expect("it leads");
        replica.applied = index;
        self.follow_log(at, leader);
    }

    pub(super) fn admit(&mut self, at: usize, node: NodeId) {
        self.append(at, Entry::Admit(node));
        let range = &mut self.ranges[at];
        range.admitted.insert(node, range.log.last());
    }

    /// Elects a leader that has applied the whole log. A new leader does not know earlier confirmations.
    fn elect(&mut self, at: usize) {
        let range = &self.ranges[at];
        let leaves = range.change.as_ref().filter(|change| !change.joins).map(|change| change.node);
        let fit = |node: &NodeId| {
            Some(*node) != leaves
                && !self.nodes[node].lags
                && self.nodes[node].replicas.contains_key(&range.id)
        };
        let fit: Vec<_> = range.log.now().members.iter().copied().filter(fit).collect();
        let stays = fit.is_empty() || fit.contains(&range.leader) && !self.chance(1, 8);
        if !stays {
            let leader = fit[self.below(fit.len())];
            let range = &mut self.ranges[at];
            if let Some(change) = range.change.as_mut().filter(|_| range.leader != leader) {
                (change.confirmations, change.confirmed) = Default::default();
            }
            range.leader = leader;
        }
        let (id, leader) = (self.ranges[at].id, self.ranges[at].leader);
        let last = self.ranges[at].log.last();
        let replica = self.node(leader).replicas.get_mut(&id).expect("it leads");
        (replica.is_open, replica.applied) = (true, last);
        self.follow_log(at, leader);
    }

    /// The leader folds the deltas that it holds of every unsealed origin.
    fn fold(&mut self, at: usize) {
        let range = &self.ranges[at];
        let leader = &self.nodes[&range.leader];
        let held = |(origin, folded): (NodeId, Timestamp)| {
            let held = match origin == range.leader {
                true => leader.frontier.durable(),
                false => leader.watermarks.of(range.id, origin)?,
            };
            (held > folded).then_some((origin, held))
        };
        let segments: Vec<_> = range.log.now().unsealed().filter_map(held).collect();
        if !segments.is_empty() {
            self.append(at, Entry::Fold(segments));
        }
    }

    pub(super) fn fold_some(&mut self) {
        let at = self.any_range();
        self.elect(at);
        self.fold(at);
    }

    /// Whether each stream is folded as far as needed. If not, the leader gets the rest and folds it.
    fn has_folded(&mut self, at: usize, needed: impl Fn(NodeId) -> Timestamp) -> bool {
        let leader = self.ranges[at].leader;
        let origins = self.ranges[at].log.now().unsealed();
        let behind = origins.filter(|(origin, folded)| *folded < needed(*origin));
        let behind: Vec<_> = behind.map(|(origin, _)| origin).collect();
        for origin in &behind {
            let clock = needed(*origin).0;
            self.node(*origin).merge(clock);
            self.node(*origin).advance_frontier(*origin);
            self.pull(leader, *origin, false);
        }
        if !behind.is_empty() {
            self.fold(at);
        }
        behind.is_empty()
    }

    /// A session with an empty token, which has seen every stable write, clears a set. That must remove all
    /// these writes.
    pub(super) fn clear(&mut self) {
        let at = self.any_range();
        if self.ranges[at].log_only {
            return;
        }
        self.elect(at);
        let range = &self.ranges[at];
        let (leader, of_leader) = (range.leader, &self.nodes[&range.leader]);
        let is_origin = range.log.now().state_of(leader).is_some();
        let has_folded = if is_origin || self.leaves_out(Rule::NonOriginFoldsAll) {
            let mut seen: OriginTimestamps = of_leader.omitted();
            seen.advance(leader, of_leader.frontier.durable());
            self.has_folded(at, |origin| seen.of(origin))
        } else {
            // The leader does not know which writes tokens omit, but all are below the session's clock.
            let clock = self.stable.values().copied().max().unwrap_or_default();
            self.has_folded(at, |_| clock)
        };
        if has_folded {
            self.incomplete_removal =
                self.incomplete_removal.take().or_else(|| self.missing_in_base(at));
            self.append(at, Entry::Write);
        }
    }

    pub(super) fn control_all(&mut self) {
        (0..self.ranges.len()).for_each(|at| self.control(at));
    }

    /// The leader of a range takes the next step of a change, or begins one.
    pub(super) fn control(&mut self, at: usize) {
        self.elect(at);
        let Some(change) = self.ranges[at].change.take() else { return self.begin(at) };
        self.ranges[at].change = match change.joins {
            true => self.join(at, change),
            false => self.leave(at, change),
        };
    }

    fn begin(&mut self, at: usize) {
        let node = self.any_node();
        let range = &mut self.ranges[at];
        let mut others = range.log.now().members.as_ref().clone();
        let joins = !others.remove(&node);
        let is_possible = match joins {
            true => !self.nodes[&node].replicas.contains_key(&range.id),
            false => others.len() > 1,
        };
        if is_possible {
            // The directory adds a new node late, and drops a leaving one early.
            range.records.push(others);
            let (confirmations, confirmed) = Default::default();
            range.change = Some(Change { node, joins, confirmations, confirmed });
        }
    }

    fn join(&mut self, at: usize, mut change: Change) -> Option<Change> {
        let (id, leader, node) = (self.ranges[at].id, self.ranges[at].leader, change.node);
        let Some(replica) = self.nodes[&node].replicas.get(&id) else {
            // The node gets a snapshot.
            let last = self.ranges[at].log.last();
            self.place(at, node, last);
            return Some(change);
        };
        let applied = replica.applied;
        let state = self.ranges[at].log.now().clone();
        if !state.members.contains(&node) {
            let members = state.members.iter().copied().chain([node]).collect();
            self.append(at, Entry::Members(members));
            let range = &mut self.ranges[at];
            range.joined.insert(node, range.log.last());
            return Some(change);
        }
        if self.follows_newcomers && self.chance(1, 40) {
            // The move is cancelled.
            return Some(Change { joins: false, ..change });
        }
        if self.ranges[at].log_only {
            self.publish(at);
            return None;
        }
        let Some(confirmed) = change.confirmed else {
            let all = self.leaves_out(Rule::WaitBeforeAdmission)
                || self.confirm(at, &mut change, state.members_at);
            if all && applied >= state.members_at {
                change.confirmed = Some(Timestamp(self.nodes[&leader].clock));
            }
            return Some(change);
        };
        if !self.leaves_out(Rule::FoldBeforeAdmission) && !self.has_folded(at, |_| confirmed) {
            return Some(change);
        }
        self.admit(at, node);
        self.publish(at);
        None
    }

    fn leave(&mut self, at: usize, mut change: Change) -> Option<Change> {
        let (id, node) = (self.ranges[at].id, change.node);
        if self.ranges[at].leader == node {
            return Some(change);
        }
        let state = self.ranges[at].log.now().clone();
        if !state.members.contains(&node) {
            // The node eventually learns of its removal from the directory.
            if self.chance(1, 3) {
                self.node(node).delete(id);
                return None;
            }
            return Some(change);
        }
        match state.state_of(node) {
            Some(OriginState::Active) => {
                self.append(at, Entry::Seal(node));
                return Some(change);
            }
            Some(OriginState::Sealing) => {
                self.seal(at, node);
                return Some(change);
            }
            Some(OriginState::Sealed) => {
                let sealed_at = self.ranges[at].log.sealed_at(node);
                if !self.leaves_out(Rule::WaitBeforeRemoval)
                    && !self.confirm(at, &mut change, sealed_at)
                {
                    return Some(change);
                }
            }
            None => {}
        }
        let members = state.members.iter().copied().filter(|member| *member != node).collect();
        self.append(at, Entry::Members(members));
        self.publish(at);
        Some(change)
    }

    /// An origin that must stop reports its last origin timestamp once its seal is on its disk, and all its writes are
    /// folded.
    fn seal(&mut self, at: usize, node: NodeId) {
        let (id, leader) = (self.ranges[at].id, self.ranges[at].leader);
        let of_node = self.nodes.get_mut(&node).expect("the node exists");
        let replica = of_node.replicas.get_mut(&id).expect("an origin has a replica");
        let has_stopped = replica.is_open
            && self.ranges[at].log.at(replica.applied).state_of(node) == Some(OriginState::Sealing);
        if has_stopped || self.without == Some(Rule::StopBeforeReport) {
            replica.synced = replica.applied;
            let last = of_node.advance_frontier(node);
            let clock = of_node.clock;
            self.node(leader).merge(clock);
            self.append(at, Entry::Fold(vec![(node, last)]));
            self.append(at, Entry::Sealed(node));
        }
    }

    /// Checks that one more member has applied an entry and counts its members. Returns whether all others
    /// have.
    fn confirm(&mut self, at: usize, change: &mut Change, index: usize) -> bool {
        let (id, leader) = (self.ranges[at].id, self.ranges[at].leader);
        if change.confirmations.0 != index {
            change.confirmations = (index, BTreeSet::new());
        }
        let members = self.ranges[at].log.now().members.clone();
        let is_silent =
            |member: &&NodeId| **member != change.node && !change.confirmations.1.contains(member);
        let silent: Vec<_> = members.iter().filter(is_silent).copied().collect();
        let Some(member) = silent.first().copied() else { return true };
        let of_member = self.node(member);
        let replica = of_member.replicas.get_mut(&id).expect("it is a member");
        if replica.is_open && replica.applied >= index {
            replica.synced = replica.applied;
            let clock = of_member.clock;
            self.node(leader).merge(clock);
            change.confirmations.1.insert(member);
        }
        silent.len() == 1 && change.confirmations.1.contains(&member)
    }

    /// Updates the directory to the current members.
    fn publish(&mut self, at: usize) {
        let range = &mut self.ranges[at];
        range.records.push(range.log.now().members.as_ref().clone());
    }
}
