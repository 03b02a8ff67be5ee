//! Decides when one question to several voters closes a timestamp c in an idle range (INV-4).
//!
//! 1. **Clock.** The asker reads c from its clock. A peer checks that its own clock has reached c. All later votes and
//!    entries of these nodes carry a clock of at least c.
//! 2. **Proposer.** Each then checks that its proposer is idle. So every entry with an earlier timestamp is in the log.
//! 3. **Log.** Each then finds the same end of the log, which it has applied. That entry is committed, so every later
//!    leader has it and its voters.
//! 4. **Vote.** Each still has the vote of that entry's leader, and the leader still leads.
//! 5. **Quorum.** These replicas are a quorum, and include the leader.
//!
//! The leader has no other entry at or below c, and adds none. A later leader needs the vote of one of these replicas,
//! or a configuration that this leader appends afterwards. Both bring it c. A split is an entry, and the timestamps of its
//! child start above it. Nothing here relies on the skew of clocks or on a lease.
//!
//! Source: the `CheckLeader` request of TiKV's resolved timestamps, which also checks many ranges in one message.

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Configuration, LeaderToken};
use latitude_types::{NodeId, ReplicaId, Timestamp};

/// The last entry of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LogEnd {
    /// The leadership that appended it.
    pub(super) leader: LeaderToken,
    pub(super) index: u64,
}

/// A replica, whose state may change between any two calls.
pub(super) trait Witness {
    fn replica(&self) -> ReplicaId;
    /// Whether every entry that has a timestamp is applied or has failed.
    fn is_proposer_idle(&self) -> bool;
    /// The end of the log, if it is applied.
    fn applied_end(&self) -> Option<LogEnd>;
    fn has_vote_of(&self, leader: LeaderToken) -> bool;
    fn leads_as(&self, leader: LeaderToken) -> bool;
    /// The members in the applied log.
    fn configuration(&self) -> Arc<Configuration>;
}

/// A replica that has passed steps 2 to 4.
pub(super) struct Idle {
    replica: ReplicaId,
    pub(super) end: LogEnd,
    voters: Vec<ReplicaId>,
}

/// The asker's steps 1 to 4. Returns c, and the state of each replica that is idle.
pub(super) fn survey<W: Witness>(
    clock: impl FnOnce() -> Timestamp,
    replicas: &[W],
) -> (Timestamp, Vec<Option<Idle>>) {
    // An entry or a vote between the checks and a later reading could be below c.
    let time = clock();
    (time, replicas.iter().map(observe).collect())
}

/// A peer's steps 1 to 4. Returns for each question whether this node has a voter that is idle at that entry.
pub(super) fn answer<W: Witness>(
    clock: impl FnOnce() -> Timestamp,
    time: Timestamp,
    questions: impl Iterator<Item = (Option<W>, LogEnd)>,
) -> Vec<bool> {
    // The frame of the questions has brought the asker's clock.
    let has_merged = clock() >= time;
    let agrees = |(replica, end): (Option<W>, LogEnd)| {
        let idle = replica.as_ref().filter(|_| has_merged).and_then(observe);
        idle.is_some_and(|idle| idle.end == end && idle.voters.contains(&idle.replica))
    };
    questions.map(agrees).collect()
}

fn observe(witness: &impl Witness) -> Option<Idle> {
    // In the other order, a whole write could pass between the two checks.
    if !witness.is_proposer_idle() {
        return None;
    }
    let (replica, end) = (witness.replica(), witness.applied_end()?);
    // A replica that has voted again may have elected a leader that never got c.
    if !witness.has_vote_of(end.leader) {
        return None;
    }
    // A restarted leader may have lost an entry that another voter has. So may a new replica on its node.
    if end.leader.replica.node == replica.node && !witness.leads_as(end.leader) {
        return None;
    }
    // While the voters change, the range soon gets another entry anyway.
    let configuration = witness.configuration();
    let [voters] = &configuration.voters[..] else { return None };
    let is_current = configuration.at() <= end.index && voters.contains(&end.leader.replica);
    is_current.then(|| Idle { replica, end, voters: voters.iter().copied().collect() })
}

/// Step 5: counts the voters that agree.
pub(super) struct Tally {
    /// The other nodes whose voters have not agreed yet.
    open: Vec<NodeId>,
    /// How many more voters must agree.
    missing: usize,
    /// The leader's node, until it has agreed.
    leader: Option<NodeId>,
}

impl Tally {
    /// The asker has agreed. It counts only if it is a voter.
    pub(super) fn new(Idle { replica, end, voters }: &Idle) -> Self {
        let nodes = voters.iter().map(|voter| voter.node);
        Self {
            open: nodes.filter(|node| *node != replica.node).collect(),
            missing: voters.len() / 2 + 1 - usize::from(voters.contains(replica)),
            leader: (end.leader.replica != *replica).then_some(end.leader.replica.node),
        }
    }

    /// The leader and the nearest voters that complete the quorum, or all reachable voters. `None`: too few are reachable.
    pub(super) fn peers_to_ask(
        &self,
        mut distance: impl FnMut(NodeId) -> Option<Duration>,
        asks_all: bool,
    ) -> Option<Vec<NodeId>> {
        let rank = |node: &NodeId| Some((Some(*node) != self.leader, distance(*node)?, *node));
        let mut ranked: Vec<_> = self.open.iter().filter_map(rank).collect();
        ranked.sort_unstable();
        let count = if asks_all { usize::MAX } else { self.missing };
        let peers: Vec<_> = ranked.into_iter().map(|(.., node)| node).take(count).collect();
        let has_leader = self.leader.is_none_or(|leader| peers.contains(&leader));
        (has_leader && peers.len() >= self.missing).then_some(peers)
    }

    /// Counts a node that agrees. Returns whether that closes the timestamp.
    pub(super) fn count(&mut self, node: NodeId) -> bool {
        if self.is_closed() || !self.open.contains(&node) {
            return false;
        }
        self.open.retain(|open| *open != node);
        self.missing = self.missing.saturating_sub(1);
        self.leader = self.leader.filter(|leader| *leader != node);
        self.is_closed()
    }

    /// Only the leader knows of its entries in flight, and only a quorum binds the later leaders.
    pub(super) fn is_closed(&self) -> bool {
        self.leader.is_none() && self.missing == 0
    }
}

#[cfg(test)]
mod tests;
