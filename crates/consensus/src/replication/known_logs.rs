//! What the voters' logs held when they voted for this replica, so that it need not search for that as their leader.
//!
//! openraft's leader finds the end of each follower's log by halves, with a message for each step. Until then
//! nothing commits: 15 round trips with half a million entries. Voters say in their answers how far their logs go, so
//! questions about what lies below that are answered here.
//!
//! Why that is safe: a voter that has granted a vote takes entries of no earlier leader, so its log stays as it was until
//! the elected one writes to it. Entries below that point are of earlier terms, and no count of replicas commits those.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_types::ReplicaId;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use parking_lot::{Mutex, MutexGuard};

use crate::types::{LeaderId, TypeConfig};

/// For each voter: whom it voted for last, this replica in some term, and up to which index the two logs are the same.
#[derive(Clone, Default)]
pub(crate) struct KnownLogs(Arc<Mutex<BTreeMap<ReplicaId, (LeaderId, u64)>>>);

impl KnownLogs {
    /// A voter has answered this replica's request for its vote.
    pub(crate) fn voted(
        &self,
        voter: ReplicaId,
        asked: &VoteRequest<TypeConfig>,
        answer: &VoteResponse<TypeConfig>,
    ) {
        let (Some(own), Some(last)) = (&asked.last_log_id, &answer.last_log_id) else { return };
        // Two logs with an entry of one leader are the same up to it.
        let is_shared = last.leader_id == own.leader_id && last.index <= own.index;
        if answer.vote_granted && answer.vote == asked.vote && is_shared {
            self.all().insert(voter, (asked.vote.leader_id, last.index));
        }
    }

    /// Whether a voter's log is known to hold these entries. `false` for a request without any.
    pub(crate) fn hold(
        &self,
        voter: ReplicaId,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> bool {
        let all = self.all();
        let last = request.entries.last();
        all.get(&voter).zip(last).is_some_and(|((leader, upto), last)| {
            *leader == request.vote.leader_id && last.log_id.index <= *upto
        })
    }

    /// A voter's own answer contradicts what is known of it.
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

    /// What is known of a voter whose log ends in `last`, once it has answered a candidate of term 5 whose log ends in `own`.
    fn after_vote(own: LogId, last: LogId, granted: bool) -> KnownLogs {
        let vote = Vote { leader_id: LeaderId { term: 5, node_id: replica(1) }, committed: false };
        let known = KnownLogs::default();
        let answer = VoteResponse::new(vote, Some(last), granted);
        known.voted(replica(2), &VoteRequest::new(vote, Some(own)), &answer);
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
    fn a_voter_holds_what_its_log_shared_when_it_voted_and_only_for_that_leader() {
        let known = after_vote(id(2, 20), id(2, 17), true);
        assert!(known.hold(replica(2), &append(5, 17)));
        assert!(!known.hold(replica(2), &append(5, 18)), "above the voter's log");
        assert!(
            !known.hold(replica(2), &append(6, 17)),
            "another leadership: the log may be another"
        );
        assert!(!known.hold(replica(3), &append(5, 17)), "another voter");
        let question = AppendEntriesRequest { entries: Vec::new(), ..append(5, 17) };
        assert!(!known.hold(replica(2), &question), "a sign of life is sent");
        known.forget(replica(2));
        assert!(!known.hold(replica(2), &append(5, 17)));
    }

    #[test]
    fn nothing_is_known_of_a_log_that_may_have_parted_or_of_a_refused_vote() {
        let parted = after_vote(id(3, 20), id(2, 17), true);
        assert!(!parted.hold(replica(2), &append(5, 10)));
        let refused = after_vote(id(2, 20), id(2, 17), false);
        assert!(!refused.hold(replica(2), &append(5, 10)));
    }
}
