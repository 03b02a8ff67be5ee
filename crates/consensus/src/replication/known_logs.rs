//! Remembers where each voter's log ended when it voted for this replica, so that the new leader need not
//! probe for it.
//!
//! A new leader first sends its own entry, and nothing commits until a voter with a shorter log has rejected that and
//! caught up. The vote reply carries the voter's last log id, so this module rejects the entry locally. That saves a
//! round trip.
//!
//! Safety does not depend on this module: it acknowledges no entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_types::ReplicaId;
use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint, VoteRequest, VoteResponse};
use parking_lot::Mutex;

use crate::types::{LeaderId, LogId, TypeConfig};

/// For each voter: the last campaign of this replica that it voted for, and its last entry at that time.
#[derive(Clone, Default)]
pub(crate) struct KnownLogs(Arc<Mutex<BTreeMap<ReplicaId, (LeaderId, LogId)>>>);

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
            self.0.lock().insert(voter, (request.vote.leader_id, *last));
        }
    }

    /// The voter's rejection of a request that begins after the end of its log. Valid only for a leader's first request,
    /// because later ones extend that log.
    pub(crate) fn conflict(
        &self,
        voter: ReplicaId,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<AppendError<TypeConfig>> {
        let last = self.last(voter, request.vote.leader_id)?;
        let log_id = request.prev_log_id.filter(|prev| prev.index > last.index)?;
        Some(AppendError::Conflict { log_id, hint: Some(ConflictHint::new(vec![last])) })
    }

    /// Whether the request begins where the voter's log ended.
    pub(crate) fn is_continued(
        &self,
        voter: ReplicaId,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> bool {
        self.last(voter, request.vote.leader_id)
            .is_some_and(|last| request.prev_log_id == Some(last))
    }

    fn last(&self, voter: ReplicaId, leader: LeaderId) -> Option<LogId> {
        let (elected, last) = *self.0.lock().get(&voter)?;
        (elected == leader).then_some(last)
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{Generation, NodeId};
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::types::{Entry, Vote};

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
        assert!(known.is_continued(replica(2), &append(5, 18)));
        assert!(!known.is_continued(replica(2), &append(5, 19)));
        assert_eq!(known.conflict(replica(2), &append(5, 18)), None);
        let hint = Some(ConflictHint::new(vec![id(2, 17)]));
        let conflict = AppendError::Conflict { log_id: id(2, 18), hint };
        assert_eq!(known.conflict(replica(2), &append(5, 19)), Some(conflict));
        assert_eq!(known.conflict(replica(2), &append(6, 19)), None, "another leadership");
        assert_eq!(known.conflict(replica(3), &append(5, 19)), None, "another voter");
    }

    #[test]
    fn a_possibly_diverged_log_or_a_rejected_vote_proves_nothing() {
        let parted = after_vote(id(3, 20), id(2, 17), true);
        assert!(parted.conflict(replica(2), &append(5, 21)).is_none());
        let refused = after_vote(id(2, 20), id(2, 17), false);
        assert!(refused.conflict(replica(2), &append(5, 21)).is_none());
    }
}
