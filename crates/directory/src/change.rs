//! The state transitions of a range's replicas and of a node.
//!
//! ```text
//!   at rest ── begin ──▶ next is set ── finish ──▶ at rest, others leaving ── drop_leaving ──▶ at rest
//!      ▲                      │
//!      └────── cancel ────────┘   the replica that was being added is leaving
//! ```
//!
//! The record has the desired replicas of a range, and its Raft log has the actual ones. Each method returns
//! the new record, which the caller writes with a compare-and-set, or an error. Each `begin` consumes a
//! generation, so a record never returns to an earlier value and a delayed compare-and-set fails.

use std::collections::BTreeSet;

use latitude_types::{Generation, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::merges::MergeFields;
use crate::{Directory, NodeRecord, NodeState, RangeRecord};

/// The voters and learners of a range.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Placement {
    /// The voters; the first is the preferred leader.
    pub voters: Vec<ReplicaId>,
    /// The non-voting replicas.
    pub learners: Vec<ReplicaId>,
}

impl Placement {
    /// The voters, then the learners.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().chain(&self.learners).copied()
    }
}

/// The pending change of a range's replicas. The default is no change. Only the methods of [`RangeRecord`]
/// create others.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Change {
    next: Option<Placement>,
    leaving: Vec<ReplicaId>,
    /// The last generation consumed, if it is above those of the replicas in the record. Otherwise 0.
    taken: Generation,
    /// It is encoded after the other fields, and only in version 5.
    #[serde(skip)]
    pub(crate) merges: MergeFields,
}

/// The members of a range in its committed Raft configuration.
#[derive(Clone, Copy, Debug)]
pub struct Members<'a> {
    /// The voters: two sets while the configuration is joint.
    pub voters: &'a [BTreeSet<ReplicaId>],
    /// The learners.
    pub learners: &'a BTreeSet<ReplicaId>,
}

impl Members<'_> {
    fn contains(&self, replica: ReplicaId) -> bool {
        self.learners.contains(&replica) || self.voters.iter().any(|set| set.contains(&replica))
    }

    fn equals(&self, placement: &Placement) -> bool {
        let voters: BTreeSet<_> = placement.voters.iter().copied().collect();
        // Replicas that are leaving may still be learners.
        *self.voters == [voters] && placement.learners.iter().all(|l| self.learners.contains(l))
    }
}

/// Why a change of a record is not allowed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// Only one change of the replicas can be in progress.
    #[error("a change of the range's replicas is in progress: wait for it, or cancel it")]
    InProgress,
    /// A reserved range keeps its replicas.
    #[error("the range is merging with its neighbour: retry in a moment")]
    Merging,
    /// There is no change to cancel or to finish.
    #[error("no change of the range's replicas is in progress")]
    AtRest,
    /// The requested placement is invalid.
    #[error("invalid placement for the range: {0}")]
    InvalidPlacement(String),
    /// The node cannot receive a new replica.
    #[error("{0} cannot receive a new replica: it is leaving, has left, or is unknown")]
    NotUp(NodeId),
    /// An older replica on that node must be removed first.
    #[error("an older replica, {0}, is still leaving")]
    StillLeaving(ReplicaId),
    /// The committed configuration does not allow it yet.
    #[error("the range's committed configuration does not allow this step yet")]
    NotCommitted,
    /// The node has no suitable replica.
    #[error("{0} has no suitable replica of the range")]
    NoReplica(NodeId),
    /// A node that has left never returns.
    #[error("{0} has left permanently: start an empty node in its place")]
    Gone(NodeId),
    /// Ranges still have replicas on the node.
    #[error("{0} still has {1} replicas")]
    HasReplicas(NodeId, usize),
    /// A node must be leaving before it can retire.
    #[error("{0} is not leaving")]
    NotLeaving(NodeId),
}

impl RangeRecord {
    /// The desired replicas, while a change is in progress.
    pub fn next(&self) -> Option<&Placement> {
        self.change.next.as_ref()
    }

    /// The replicas that are waiting to be removed.
    pub fn leaving(&self) -> &[ReplicaId] {
        &self.change.leaving
    }

    /// The desired replicas: those of `next`, or the current ones if no change is in progress.
    pub fn target(&self) -> Placement {
        self.next().cloned().unwrap_or_else(|| self.at_rest())
    }

    /// The replica that is being added, if any.
    pub fn joining(&self) -> Option<ReplicaId> {
        self.next()?.replicas().find(|replica| !self.is_current(*replica))
    }

    /// The generation of the next new replica: above every one that a replica of this range has had.
    pub fn next_generation(&self) -> Generation {
        Generation(self.last_generation().0 + 1)
    }

    /// The highest generation that a replica of this range has had.
    pub(crate) fn last_generation(&self) -> Generation {
        self.newest().max(self.change.taken)
    }

    /// Marks a generation as used, so that no later replica gets it.
    #[must_use]
    pub fn with_used(mut self, generation: Generation) -> Self {
        self.change.taken = self.change.taken.max(generation);
        self.normalized()
    }

    /// Begins a change to the replicas in `next`. At most one of them may be new, and it must have the [next
    /// generation](Self::next_generation). The new replica may replace a damaged one on the same node.
    pub fn begin(&self, next: Placement, nodes: &Directory) -> Result<Self, ChangeError> {
        self.check_unchanging()?;
        self.check_next(&next, nodes)?;
        let mut record = self.clone();
        record.change.taken = self.next_generation();
        record.change.next = Some(next);
        Ok(record.normalized())
    }

    pub(crate) fn check_unchanging(&self) -> Result<(), ChangeError> {
        match (self.next(), self.merging()) {
            (Some(_), _) => Err(ChangeError::InProgress),
            (None, Some(_)) => Err(ChangeError::Merging),
            (None, None) => Ok(()),
        }
    }

    fn check_next(&self, next: &Placement, nodes: &Directory) -> Result<(), ChangeError> {
        let unfit = |why: &str| Err(ChangeError::InvalidPlacement(why.into()));
        if next.voters.is_empty() {
            return unfit("it has no voter");
        }
        if *next == self.at_rest() {
            return unfit("it is the current one");
        }
        let on: BTreeSet<_> = next.replicas().map(|replica| replica.node).collect();
        if on.len() < next.replicas().count() {
            return unfit("two replicas are on one node");
        }
        let mut new = next.replicas().filter(|replica| !self.is_current(*replica));
        let Some(replica) = new.next() else { return Ok(()) };
        if new.next().is_some() {
            return unfit("more than one replica is new");
        }
        if replica.generation != self.next_generation() {
            return unfit(&format!("{replica} does not have the next generation"));
        }
        if let Some(old) = self.leaving().iter().find(|old| old.node == replica.node) {
            return Err(ChangeError::StillLeaving(*old));
        }
        match nodes.node(replica.node) {
            Some(node) if node.state == NodeState::Up => Ok(()),
            _ => Err(ChangeError::NotUp(replica.node)),
        }
    }

    /// Cancels the change. The current replicas stay, and the new one becomes a leaving replica.
    pub fn cancel(&self) -> Result<Self, ChangeError> {
        let joining = self.joining();
        let mut record = self.clone();
        record.change.next.take().ok_or(ChangeError::AtRest)?;
        record.change.leaving.extend(joining);
        Ok(record.normalized())
    }

    /// Finishes the change once the committed configuration matches it. The desired replicas become the
    /// current ones, and all others are leaving.
    pub fn finish(&self, committed: Members<'_>) -> Result<Self, ChangeError> {
        let mut record = self.clone();
        let next = record.change.next.take().ok_or(ChangeError::AtRest)?;
        if !committed.equals(&next) {
            return Err(ChangeError::NotCommitted);
        }
        let at_rest = self.voters.iter().chain(&self.learners).copied();
        record.change.leaving.extend(at_rest.filter(|old| next.replicas().all(|new| new != *old)));
        (record.voters, record.learners) = (next.voters, next.learners);
        Ok(record.normalized())
    }

    /// Reverts a finished change whose old replica is still leaving. `old` becomes a learner, and a change begins
    /// in which it takes the role of `new`.
    ///
    /// It consumes no generation, so the history shows the first change as cancelled. The record still never
    /// repeats a value: only a later `begin` can make `old` leave again, and `new` is no longer a replacement.
    pub fn revert(&self, old: ReplicaId, new: ReplicaId) -> Result<Self, ChangeError> {
        self.check_unchanging()?;
        let at = self.leaving().iter().position(|leaving| *leaving == old);
        let at = at.filter(|_| self.replica_on(old.node) == Some(old));
        let mut record = self.clone();
        record.change.leaving.remove(at.ok_or(ChangeError::NoReplica(old.node))?);
        record.learners.push(old);
        let mut next = self.at_rest();
        let role =
            next.voters.iter_mut().chain(&mut next.learners).find(|replica| **replica == new);
        *role.ok_or(ChangeError::NoReplica(new.node))? = old;
        record.change.next = Some(next);
        Ok(record)
    }

    /// Makes the voter on `node` the preferred leader.
    pub fn prefer(&self, node: NodeId) -> Result<Self, ChangeError> {
        self.check_unchanging()?;
        let at = self.voters.iter().position(|voter| voter.node == node);
        let mut record = self.clone();
        record.voters[..=at.ok_or(ChangeError::NoReplica(node))?].rotate_right(1);
        Ok(record)
    }

    /// Removes a leaving replica from the record once it is out of the Raft group. Its node then deletes it.
    pub fn drop_leaving(
        &self,
        replica: ReplicaId,
        committed: Members<'_>,
    ) -> Result<Self, ChangeError> {
        let at = self.leaving().iter().position(|leaving| *leaving == replica);
        let at = at.ok_or(ChangeError::NoReplica(replica.node))?;
        if committed.contains(replica) {
            return Err(ChangeError::NotCommitted);
        }
        let mut record = self.clone();
        record.change.taken = self.last_generation();
        record.change.leaving.remove(at);
        Ok(record.normalized())
    }

    fn at_rest(&self) -> Placement {
        Placement { voters: self.voters.clone(), learners: self.learners.clone() }
    }

    fn is_current(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.learners.contains(&replica)
    }

    /// The largest generation of its replicas.
    fn newest(&self) -> Generation {
        self.held().map(|replica| replica.generation).max().unwrap_or_default()
    }

    /// Clears `taken` if the replicas imply it, so that a range at rest is encoded as version 3 whenever
    /// possible.
    fn normalized(mut self) -> Self {
        if self.change.taken <= self.newest() {
            self.change.taken = Generation::default();
        }
        self
    }
}

impl NodeRecord {
    /// Starts to decommission the node: its replicas move to other nodes.
    pub fn leave(&self) -> Result<Self, ChangeError> {
        self.with_state(NodeState::Leaving)
    }

    /// Cancels the decommissioning of the node.
    pub fn stay(&self) -> Result<Self, ChangeError> {
        self.with_state(NodeState::Up)
    }

    /// Marks a leaving node as gone, once no range has a replica on it.
    pub fn retire(&self, directory: &Directory) -> Result<Self, ChangeError> {
        if self.state == NodeState::Up {
            return Err(ChangeError::NotLeaving(self.id));
        }
        match directory.replicas_on(self.id).count() {
            0 => self.with_state(NodeState::Gone),
            replicas => Err(ChangeError::HasReplicas(self.id, replicas)),
        }
    }

    /// Marks a node as permanently lost with its replicas. It must never run again.
    #[must_use]
    pub fn forget(&self) -> Self {
        Self { state: NodeState::Gone, ..self.clone() }
    }

    fn with_state(&self, state: NodeState) -> Result<Self, ChangeError> {
        match self.state {
            NodeState::Gone => Err(ChangeError::Gone(self.id)),
            _ => Ok(Self { state, ..self.clone() }),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
