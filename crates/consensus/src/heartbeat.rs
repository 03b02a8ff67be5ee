//! Shared heartbeats: one message between two nodes carries the heartbeats of many ranges.
//!
//! ```text
//!   driver, each interval ─┐                                  ┌─ the replica's vote in memory ─▶ one bool each
//!   reads, at once ────────┼─▶ Outbox ─ (range, vote, commit)* ┤
//!   commits, in batches ───┘                                  └─ a new commit index ─▶ Raft
//! ```
//!
//! No task of a range runs for such a heartbeat, unless it brings a new commit index. An accepted heartbeat proves that
//! the follower had not voted for a later leader, which is all that a read index needs.
//!
//! HAZARD: a shared heartbeat does not renew Raft's lease at the follower, so its reply must never count for a read
//! lease. `Group::trusts_leader` rejects pre-votes in Raft's place, as it does after a [quiet](crate::quiet) period.
//!
//! A follower that rejects a shared heartbeat gets Raft's own heartbeats, read probes and commit notices, until it
//! accepts one. That covers a higher vote and a stopped replica.

pub(crate) mod outbox;

use std::io;

use futures::FutureExt;
use latitude_types::{Generation, RangeId};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use serde::{Deserialize, Serialize};
use tokio::task::coop::unconstrained;

use crate::group::Group;
use crate::registry::Registry;
use crate::types::{LogId, Vote};
use crate::wire;

/// Shared heartbeats are addressed to this range, which does not exist.
pub(crate) const ALL_RANGES: RangeId = RangeId(0);

/// The heartbeat of one range. A message is a list of them, and its reply has one bool for each.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    range: RangeId,
    /// The generation of the receiving replica.
    generation: Generation,
    vote: wire::Vote,
    /// A committed entry.
    commit: Option<wire::LogId>,
}

impl Registry {
    /// Handles a message of shared heartbeats, and returns the reply.
    pub(crate) fn on_heartbeats(&self, body: &[u8]) -> io::Result<Vec<u8>> {
        let accepts = |heartbeat: Heartbeat| {
            self.shared(heartbeat.range).is_some_and(|group| group.on_heartbeat(&heartbeat))
        };
        let heartbeats = wire::decode::<Vec<Heartbeat>>(body)?;
        Ok(wire::encode(&heartbeats.into_iter().map(accepts).collect::<Vec<_>>()))
    }
}

impl Group {
    /// Whether this replica follows the sender of the heartbeat.
    fn on_heartbeat(&self, heartbeat: &Heartbeat) -> bool {
        let vote = Vote::from(heartbeat.vote);
        let follows = self.log.vote_and_last().0 == Some(vote);
        let is_addressee = self.replica().generation == heartbeat.generation;
        let runs = self.raft.metrics().borrow_watched().running_state.is_ok();
        if !(follows && is_addressee && runs) {
            return false;
        }
        self.wake();
        self.activity.record_heartbeat();
        // A deposed leader may have learned its successor's commit index. That says nothing about the entries which
        // this replica has accepted from the deposed one (pitfall H15).
        let commit = heartbeat.commit.map(LogId::from).filter(|id| id.leader_id == vote.leader_id);
        if commit.is_some_and(|commit| self.progress.borrow().index < commit.index) {
            // Raft commits only entries that it has accepted from this leader. If they have not arrived yet, it
            // remembers the index. If its queue is full, the next heartbeat repeats the index.
            let notice = AppendEntriesRequest {
                vote,
                prev_log_id: commit,
                entries: Vec::new(),
                leader_commit: commit,
            };
            let _ = unconstrained(self.raft.append_entries(notice)).now_or_never();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{NodeId, ReplicaId};

    use super::*;
    use crate::types::{LeaderId, LeaderToken};

    /// Nodes of different versions exchange these messages.
    #[test]
    fn heartbeats_and_their_replies_keep_their_encoding() {
        let replica = ReplicaId { node: NodeId(2), generation: Generation(1) };
        let commit = LogId { leader_id: LeaderId { term: 3, node_id: replica }, index: 9 };
        let heartbeat = Heartbeat {
            range: RangeId(7),
            generation: Generation(4),
            vote: LeaderToken { term: 3, replica }.into(),
            commit: Some((&commit).into()),
        };
        assert_eq!(hex::encode(wire::encode(&vec![heartbeat])), "01010704030201010103020109");
        assert_eq!(hex::encode(wire::encode(&vec![true, false])), "01020100");
    }
}
