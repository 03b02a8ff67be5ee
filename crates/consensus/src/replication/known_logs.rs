//! Remembers where each voter's log ended when it voted for this replica, so that the new leader need not
//! probe for it.
//!
//! openraft's leader finds the end of each follower's log by binary search, with one message per step.
//! Nothing commits until then: 15 round trips with half a million entries. Vote replies carry the voter's
//! last log id, so this module answers the probes below that index locally.
//!
//! This is safe: a voter that has granted a vote accepts no entries from an earlier leader, so its log does
//! not change until the elected leader appends to it. The entries up to that index are from earlier terms,
//! and Raft never commits those by counting replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_types::ReplicaId;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use parking_lot::{Mutex, MutexGuard};

use crate::types::{LeaderId, TypeConfig};

/// For each voter: the last campaign of this replica that it voted for, and the index up to which the two
/// logs match.
#[derive(Clone, Default)]
pub(crate) struct KnownLogs(Arc<Mutex<BTreeMap<ReplicaId, (LeaderId, u64)>>>);

impl KnownLogs {
    /// Records a voter's reply to this replica's vote request.
    pub(crate) fn voted(
        &self,
        voter: ReplicaId,
        request: &VoteRequest<TypeConfig>,
        reply: &VoteResponse<TypeConfig>,
    ) {
        let (Some(own), Some(last)) = (&request.last_log_id, &reply.last_log_id) else { return };
        // Two logs that share an entry of one leader match up to that entry.
        let is_shared = last.leader_id == own.leader_id && last.index <= own.index;
        if reply.vote_granted && reply.vote == request.vote && is_shared {
            self.all().insert(voter, (request.vote.leader_id, last.index));
        }
    }

    /// How many of the request's entries a voter had when it voted. `None` if that is unknown, if the request begins
    /// after the end of that log, or if it has no entries.
    pub(crate) fn count_held(
        &self,
        voter: ReplicaId,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<usize> {
        let first = request.entries.first()?.log_id.index;
        let (leader, upto) = *self.all().get(&voter)?;
        (leader == request.vote.leader_id && first <= upto + 1)
            .then(|| request.entries.partition_point(|entry| entry.log_id.index <= upto))
    }

    /// Drops the record of a voter whose reply has contradicted it.
    pub(crate) fn forget(&self, voter: ReplicaId) {
        self.all().remove(&voter);
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, (LeaderId, u64)>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{Generation, NodeId};
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::types::{Entry, LogId, Vote};

    fn replica(node: u32) -> ReplicaId {
        ReplicaId { node: NodeId(node), generation: Generation(1) }
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: replica(9) }, index }
    }

    /// The state after a voter whose log ends at `last` has replied to a candidate of term 5 whose log ends
    /// at `own`.
    fn after_vote(own: LogId, last: LogId, granted: bool) -> KnownLogs {
        let vote = Vote { leader_id: LeaderId { term: 5, node_id: replica(1) }, committed: false };
        let known = KnownLogs::default();
        let reply = VoteResponse::new(vote, Some(last), granted);
        known.voted(replica(2), &VoteRequest::new(vote, Some(own)), &reply);
        known
    }

    fn append(term: u64, upto: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote { leader_id: LeaderId { term, node_id: replica(1) }, committed: true },
            prev_log_id: Some(id(2, upto - 1)),
            entries: vec![Entry::new_blank(id(2, upto))],
            leader_commit: None,
        }
    }

    #[test]
    fn a_vote_proves_the_shared_log_prefix_only_for_that_leader() {
        let known = after_vote(id(2, 20), id(2, 17), true);
        assert_eq!(known.count_held(replica(2), &append(5, 17)), Some(1));
        assert_eq!(known.count_held(replica(2), &append(5, 18)), Some(0));
        assert!(known.count_held(replica(2), &append(5, 19)).is_none(), "above the voter's log");
        assert!(
            known.count_held(replica(2), &append(6, 17)).is_none(),
            "under another leadership the log may differ"
        );
        assert!(known.count_held(replica(3), &append(5, 17)).is_none(), "another voter");
        let question = AppendEntriesRequest { entries: Vec::new(), ..append(5, 17) };
        assert!(known.count_held(replica(2), &question).is_none(), "a heartbeat is always sent");
        known.forget(replica(2));
        assert!(known.count_held(replica(2), &append(5, 17)).is_none());
    }

    #[test]
    fn a_possibly_diverged_log_or_a_rejected_vote_proves_nothing() {
        let parted = after_vote(id(3, 20), id(2, 17), true);
        assert!(parted.count_held(replica(2), &append(5, 10)).is_none());
        let refused = after_vote(id(2, 20), id(2, 17), false);
        assert!(refused.count_held(replica(2), &append(5, 10)).is_none());
    }
}
