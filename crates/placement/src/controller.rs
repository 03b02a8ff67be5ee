//! Computes the steps that reconcile a range's Raft configuration with the replicas in its record.
//!
//! ```text
//!   record: current, next, leaving replicas ──▶             ┌─▶ log: configurations, seals, admissions
//!                                               next_steps ─┼─▶ record: finish, drop
//!   log: configuration, origins; peers ───────▶             └─▶ peers: snapshots, confirmations, a transfer
//! ```
//!
//! The range's leader compares the desired state with the actual state, executes the steps, and compares
//! again. Steps are not persisted: a new leader resumes from the same comparison, and a cancelled change is
//! just another difference.
//!
//! - **Data first.** A replica becomes a member once it has the range's data, and a voter once it has caught
//!   up.
//! - **Quorums.** The voters change only if losing a new voter cannot make the range unavailable.
//! - **Origins.** A node accepts local writes once all other members count it as a member. It is removed once
//!   all members know that it has stopped accepting them. An unreachable member delays only these two steps.
//!   If a node has left the cluster permanently, the leader first seals it on its behalf.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{NodeId, ReplicaId};

use crate::{Candidate, TransferCause};

/// The replicas of a range, by role.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Replicas {
    /// The voters, with the preferred leader first.
    pub voters: Vec<ReplicaId>,
    /// The non-voting replicas.
    pub learners: Vec<ReplicaId>,
}

impl Replicas {
    /// Iterates over the voters, then the learners.
    pub fn iter(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().chain(&self.learners).copied()
    }
}

/// The desired state of a range, from its record.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Desired {
    /// The current replicas: the result of the last finished change.
    pub current: Replicas,
    /// The target replicas, while a change is in progress.
    pub next: Option<Replicas>,
    /// The replicas that are waiting to be removed.
    pub leaving: Vec<ReplicaId>,
    /// Whether the range rejects local writes. Such a range has no origins.
    pub log_only: bool,
}

/// The actual state of a range, as its leader sees it. The leader must have applied an entry of its own term,
/// and read the record after that.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Actual {
    /// The leader.
    pub leader: ReplicaId,
    /// The voters of the applied configuration. A joint configuration has two sets, the older one first.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// The learners of the applied configuration.
    pub learners: BTreeSet<ReplicaId>,
    /// The log index of the applied configuration.
    pub config_index: u64,
    /// The last index that the leader has applied and synced. The leader counts the members as of that entry.
    pub synced: u64,
    /// The other replicas that the leader knows.
    pub peers: BTreeMap<ReplicaId, Peer>,
    /// The nodes that were admitted to accept local writes. A node is listed until its last replica is
    /// removed.
    pub origins: BTreeMap<NodeId, OriginState>,
    /// Whether clients have had enough time to learn of the last admission.
    pub is_settled: bool,
}

/// The leader's view of another replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Peer {
    /// Whether the replica has responded recently.
    pub is_reachable: bool,
    /// Whether the replica has the range's data.
    pub has_data: bool,
    /// Whether the replica has all entries except those in flight.
    pub is_caught_up: bool,
    /// Whether leadership may be transferred to the replica. False for a while after a failed transfer.
    pub may_lead: bool,
    /// The flaws of the replica's node as a leader.
    pub candidate: Candidate,
    /// The last index that the replica has reported to this leader as applied and synced. The replica counts
    /// the members as of that entry.
    pub applied: u64,
    /// Whether the replica's node has left the cluster permanently.
    pub is_gone: bool,
}

/// The state of an origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OriginState {
    /// The origin accepts local writes.
    Active,
    /// The origin must stop accepting local writes.
    Sealing,
    /// The origin has stopped, and all its writes are folded, as of this log index.
    Sealed(u64),
}

/// An action for the leader to execute.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Append this configuration, if the latest configuration is still the one in [`Actual`].
    Configure {
        /// The voters: one set, or two for a joint configuration.
        voters: Vec<BTreeSet<ReplicaId>>,
        /// The learners.
        learners: BTreeSet<ReplicaId>,
    },
    /// Transfer leadership to this replica.
    Transfer(ReplicaId),
    /// Send a snapshot to this replica, and retain the log entries after it.
    SendSnapshot(ReplicaId),
    /// Update the record: the change to `next` is complete.
    Finish,
    /// Request confirmation that these members have applied and synced an entry. They may include the leader.
    ConfirmApplied {
        /// The members that have not confirmed yet.
        members: BTreeSet<ReplicaId>,
        /// The entry's index.
        at: u64,
    },
    /// Fold every origin up to the latest clock in the members' replies, then let the node accept local
    /// writes.
    Admit(NodeId),
    /// Stop the node from accepting local writes. A node that has left permanently never confirms this. The
    /// leader then confirms on its behalf, once each member has reported how many of the node's writes it
    /// holds.
    Seal(NodeId),
    /// Drop a former member from the record. Its node then deletes the replica.
    Drop(ReplicaId),
}

/// Returns the steps that a range's leader can execute now. There are none if the range matches its record or
/// is waiting for a node.
///
/// The steps are independent of each other. The caller appends one entry at a time, then calls this function
/// again.
pub fn next_steps(desired: &Desired, actual: &Actual) -> Vec<Step> {
    let target = desired.next.as_ref().unwrap_or(&desired.current);
    let range = Range { desired, actual, target };
    if let Some(step) = range.end_joint().or_else(|| range.transfer_leadership()) {
        return vec![step];
    }
    let mut steps = range.towards_target();
    let lost = range.seal_departed();
    if lost.is_empty() {
        steps.extend(range.admissions());
    }
    steps.extend(lost);
    steps.extend(range.seals());
    let configures = steps.iter().any(|step| matches!(step, Step::Configure { .. }));
    steps.extend(range.removals(!configures));
    steps
}

struct Range<'a> {
    desired: &'a Desired,
    actual: &'a Actual,
    target: &'a Replicas,
}

impl Range<'_> {
    /// Leaves a joint configuration for the target voters. If these match neither set, another change has
    /// replaced this one, and the range returns to the record's current voters. A set without a reachable
    /// majority is the last choice.
    fn end_joint(&self) -> Option<Step> {
        let sets = &self.actual.voters;
        if sets.len() < 2 {
            return None;
        }
        let wanted = [set(&self.target.voters), set(&self.desired.current.voters)];
        let choices = || wanted.iter().filter(|voters| sets.contains(voters)).chain(sets);
        let answers = |voter| self.peer(voter).is_reachable;
        let voters = choices().find(|voters| is_majority(voters, voters, answers));
        Some(self.configure(vec![voters.or_else(|| choices().next())?.clone()]))
    }

    /// Transfers leadership if the leader is not a target voter, or if its node is not an origin yet. The
    /// latter lacks the information that the range's origins have received, so nothing would be folded. Raft
    /// itself would not make such a leader step down.
    fn transfer_leadership(&self) -> Option<Step> {
        let leader = self.actual.leader;
        if self.target.voters.contains(&leader) && self.is_admitted(leader.node) {
            return None;
        }
        // Any other voter would have to transfer the range again.
        let successors = self.target.voters.iter().copied().filter(|voter| {
            *voter != leader
                && self.actual.voters[0].contains(voter)
                && self.is_admitted(voter.node)
                && self.peer(*voter).may_lead
        });
        let candidates = successors.map(|voter| {
            let Peer { mut candidate, is_reachable, is_caught_up, .. } = self.peer(voter);
            candidate.is_unreachable |= !is_reachable;
            candidate.lacks_log |= !is_caught_up;
            (voter, candidate)
        });
        TransferCause::Forced.choose(candidates).map(Step::Transfer)
    }

    /// Moves the configuration towards the target voters and learners.
    fn towards_target(&self) -> Vec<Step> {
        let without_data = self.target.iter().filter(|replica| {
            // The initial replicas of a range create their own data.
            let peer = self.peer(*replica);
            replica.generation.0 > 1 && peer.is_reachable && !peer.has_data
        });
        let mut steps: Vec<_> = without_data.map(Step::SendSnapshot).collect();
        let voters = &self.actual.voters[0];
        let wanted = set(&self.target.voters);
        let joining: BTreeSet<_> = self
            .target
            .iter()
            .filter(|replica| !self.is_member(*replica) && self.peer(*replica).has_data)
            .collect();
        if !joining.is_empty() {
            let learners = self.actual.learners.union(&joining).copied().collect();
            steps.push(Step::Configure { voters: self.actual.voters.clone(), learners });
        } else if *voters != wanted {
            if self.may_change_to(&wanted) {
                steps.push(self.configure(vec![voters.clone(), wanted]));
            }
        } else if self.desired.next.is_some()
            && self.target.learners.iter().all(|learner| self.is_member(*learner))
        {
            steps.push(Step::Finish);
        }
        steps
    }

    /// Whether the voters may change: the new voters have caught up, and the range keeps a quorum.
    fn may_change_to(&self, wanted: &BTreeSet<ReplicaId>) -> bool {
        let voters = &self.actual.voters[0];
        let mut new = wanted.difference(voters);
        new.all(|voter| self.peer(*voter).is_caught_up)
            && keeps_quorum(voters, wanted, |voter| self.peer(voter).is_reachable)
    }

    /// Admits the record's nodes as origins. Tokens omit the writes that all members have, so every member
    /// must count the new node first.
    fn admissions(&self) -> Vec<Step> {
        let new =
            self.desired.current.iter().filter(|replica| {
                !self.is_admitted(replica.node) && self.peer(*replica).is_caught_up
            });
        new.map(|replica| {
            self.ask(replica, self.actual.config_index).unwrap_or(Step::Admit(replica.node))
        })
        .collect()
    }

    /// Seals the nodes that have left permanently. They have no clients that would need another origin.
    /// Admissions must wait for these seals: an admission folds the writes of all other origins, and these
    /// nodes would never catch up.
    fn seal_departed(&self) -> Vec<Step> {
        let gone = self.actual.peers.iter().filter(|(_, peer)| peer.is_gone);
        let gone: BTreeSet<_> = gone.map(|(replica, _)| replica.node).collect();
        let unsealed = |node: &NodeId| {
            matches!(
                self.actual.origins.get(node),
                Some(OriginState::Active | OriginState::Sealing)
            )
        };
        gone.into_iter().filter(unsealed).map(Step::Seal).collect()
    }

    /// Seals the nodes that are leaving, once the remaining nodes can accept local writes.
    fn seals(&self) -> Vec<Step> {
        let all_admitted =
            self.desired.current.iter().all(|replica| self.is_admitted(replica.node));
        if !all_admitted || !self.actual.is_settled {
            return Vec::new();
        }
        let serves = |replica: &ReplicaId| {
            self.actual.origins.get(&replica.node) == Some(&OriginState::Active)
                && !self.peer(*replica).is_gone
        };
        let seals = self.unwanted().filter(|old| serves(old) && !self.stays(old.node));
        seals.map(|replica| Step::Seal(replica.node)).collect()
    }

    /// Removes leaving replicas from the configuration if `may_configure` is set, and then from the record.
    fn removals(&self, may_configure: bool) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut learners = self.actual.learners.clone();
        for replica in self.unwanted() {
            match self.may_leave(replica) {
                Ok(()) => drop(learners.remove(&replica)),
                Err(first) => steps.extend(first),
            }
        }
        if may_configure && learners != self.actual.learners {
            steps.push(Step::Configure { voters: self.actual.voters.clone(), learners });
        }
        let left = self.desired.leaving.iter().filter(|replica| !self.is_member(**replica));
        steps.extend(left.map(|replica| Step::Drop(*replica)));
        steps
    }

    /// Checks that no member depends on a replica any more. The error holds the step that must come first, if
    /// any. Tokens omit the writes that all members have. So the replica's node must have stopped serving
    /// causal reads, and the other members must know that it accepts no local writes.
    fn may_leave(&self, replica: ReplicaId) -> Result<(), Option<Step>> {
        match self.actual.origins.get(&replica.node) {
            None => Ok(()),
            _ if self.stays(replica.node) => Ok(()),
            Some(OriginState::Sealed(at)) => {
                self.ask(replica, *at).map_or(Ok(()), |ask| Err(Some(ask)))
            }
            Some(OriginState::Active | OriginState::Sealing) => Err(None),
        }
    }

    /// The replicas to remove: the leaving ones, and members that the record does not list because an earlier
    /// leader added them late. The leader is excluded, because it transfers leadership first.
    fn unwanted(&self) -> impl Iterator<Item = ReplicaId> {
        let is_listed = |replica: &ReplicaId| {
            self.desired.current.iter().chain(self.target.iter()).any(|other| other == *replica)
        };
        let members = self.actual.learners.iter().copied();
        members.filter(move |replica| !is_listed(replica) && *replica != self.actual.leader)
    }

    /// Requests confirmation from the members, other than `about`, that have not yet reported entry `config_index` as
    /// applied.
    fn ask(&self, about: ReplicaId, at: u64) -> Option<Step> {
        let members = self.actual.voters.iter().flatten().chain(&self.actual.learners).copied();
        let others = members.filter(|member| *member != about);
        let members: BTreeSet<_> = others
            .filter(|member| {
                let peer = self.peer(*member);
                !peer.is_gone && peer.applied < at
            })
            .collect();
        (!members.is_empty()).then_some(Step::ConfirmApplied { members, at })
    }

    /// Builds a configuration with these voters. All other members become learners: only a removal ends a
    /// membership.
    fn configure(&self, voters: Vec<BTreeSet<ReplicaId>>) -> Step {
        let members = self.actual.voters.iter().flatten().chain(&self.actual.learners);
        let learners = members.filter(|member| voters.iter().all(|set| !set.contains(member)));
        Step::Configure { learners: learners.copied().collect(), voters }
    }

    fn is_member(&self, replica: ReplicaId) -> bool {
        let mut sets = self.actual.voters.iter().chain([&self.actual.learners]);
        sets.any(|set| set.contains(&replica))
    }

    /// Whether a node was admitted, and so has the information that the range's origins have received. Always
    /// true for a range without origins.
    fn is_admitted(&self, node: NodeId) -> bool {
        self.desired.log_only || self.actual.origins.contains_key(&node)
    }

    /// Whether the node of an old replica keeps another replica of the range.
    fn stays(&self, node: NodeId) -> bool {
        self.desired.current.iter().any(|replica| replica.node == node)
    }

    fn peer(&self, replica: ReplicaId) -> Peer {
        if replica == self.actual.leader {
            return Peer {
                is_reachable: true,
                has_data: true,
                is_caught_up: true,
                applied: self.actual.synced,
                ..Peer::default()
            };
        }
        self.actual.peers.get(&replica).copied().unwrap_or_default()
    }
}

/// Whether the voters of a range may change from `old` to `new`.
///
/// A majority of the old voters must be reachable. In addition, the reachable voters that stay must be a
/// majority of the new set, or all new voters must be reachable. Otherwise losing a joining voter could leave
/// no majority, and an uncommitted joint configuration cannot be reverted. Losing a departing voter is no
/// worse than before the change.
pub(crate) fn keeps_quorum(
    old: &BTreeSet<ReplicaId>,
    new: &BTreeSet<ReplicaId>,
    answers: impl Fn(ReplicaId) -> bool + Copy,
) -> bool {
    let staying = old.intersection(new).copied().collect();
    is_majority(old, old, answers)
        && (is_majority(&staying, new, answers) || new.iter().all(|voter| answers(*voter)))
}

/// Whether the reachable replicas in `some` are a majority of `voters`.
fn is_majority(
    some: &BTreeSet<ReplicaId>,
    voters: &BTreeSet<ReplicaId>,
    answers: impl Fn(ReplicaId) -> bool,
) -> bool {
    some.iter().filter(|voter| answers(**voter)).count() * 2 > voters.len()
}

pub(crate) fn set(replicas: &[ReplicaId]) -> BTreeSet<ReplicaId> {
    replicas.iter().copied().collect()
}

#[cfg(test)]
mod tests;
