//! Decodes the rows of a replica for simulations and tools, which read a store from outside.
//!
//! `latitude_storage::key` defines the row keys. A running replica gets the same state from openraft.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use latitude_types::ReplicaId;
use openraft::EntryPayload;

use crate::types::{self, LeaderToken};
use crate::wire;

/// The id of a log entry. Two entries of one range with the same id are the same entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EntryId {
    /// The leadership that created the entry.
    pub leader: LeaderToken,
    /// Its index.
    pub index: u64,
}

/// A vote for one leadership. Votes are ordered by term, then by replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Vote {
    /// The leadership voted for.
    pub leader: LeaderToken,
    /// Whether a quorum is known to have granted this vote, so that the candidate is the leader.
    pub committed: bool,
}

/// An entry of a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEntry {
    /// Its id.
    pub id: EntryId,
    /// The encoded `latitude_range::Entry`. `None` for a blank or membership entry.
    pub command: Option<Bytes>,
    /// The new members, if it changes them.
    pub members: Option<BTreeSet<ReplicaId>>,
}

/// The applied state of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The last entry that was applied; `None`: none was.
    pub last: Option<EntryId>,
    /// The voters of the configuration applied last: two sets while they change.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// The members of that configuration, and the index of its entry.
    pub members: (BTreeSet<ReplicaId>, u64),
}

/// Decodes a vote row.
///
/// # Errors
/// The row was not written by this version.
pub fn vote(row: &[u8]) -> io::Result<Vote> {
    let vote = types::Vote::from(wire::decode::<wire::Vote>(row)?);
    Ok(Vote { leader: LeaderToken::of(vote.leader_id), committed: vote.committed })
}

/// Decodes a log's state row, which holds the id of the last purged entry.
///
/// # Errors
/// The row was not written by this version.
pub fn purged(row: &[u8]) -> io::Result<EntryId> {
    wire::decode_log_id(row).map(|id| entry_id(&id))
}

/// Decodes a log entry row.
///
/// # Errors
/// The row is damaged, or was not written by this version.
pub fn entry(row: &[u8]) -> io::Result<LogEntry> {
    let entry = wire::decode_entry(row)?;
    let (command, members) = match entry.payload {
        EntryPayload::Normal(proposal) => (Some(proposal.0), None),
        EntryPayload::Membership(members) => {
            (None, Some(members.nodes().map(|(replica, _)| *replica).collect()))
        }
        EntryPayload::Blank => (None, None),
    };
    Ok(LogEntry { id: entry_id(&entry.log_id), command, members })
}

/// Decodes the row of the base that holds the applied position.
///
/// # Errors
/// The row was not written by this version.
pub fn applied(row: &[u8]) -> io::Result<Applied> {
    let (last, membership) = wire::decode::<wire::AppliedRow>(row)?.into_parts();
    let voters = membership.membership().get_joint_config().clone();
    let members = membership.membership().nodes().map(|(replica, _)| *replica).collect();
    let at = membership.log_id().map_or(0, |id| id.index);
    Ok(Applied { last: last.as_ref().map(entry_id), voters, members: (members, at) })
}

pub(crate) fn entry_id(id: &types::LogId) -> EntryId {
    EntryId { leader: LeaderToken::of(id.leader_id), index: id.index }
}

#[cfg(test)]
mod tests {
    use latitude_types::{Generation, NodeId};
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::types::{Entry, LeaderId, LogId, Proposal};

    #[test]
    fn rows_decode_to_the_values_that_were_encoded() {
        let node_id = ReplicaId { node: NodeId(3), generation: Generation(1) };
        let leader_id = LeaderId { term: 7, node_id };
        let id = LogId { leader_id, index: 5 };
        let leader = LeaderToken { term: 7, replica: node_id };
        let there = EntryId { leader, index: 5 };

        let vote_row = wire::encode(&wire::Vote::from(&types::Vote { leader_id, committed: true }));
        assert_eq!(vote(&vote_row).unwrap(), Vote { leader, committed: true });
        assert_eq!(purged(&wire::encode_log_id(&id)).unwrap(), there);
        let proposal = EntryPayload::Normal(Proposal(Bytes::from_static(b"put")));
        let row = wire::encode_entry(&Entry::new(id, proposal));
        let command = Some(Bytes::from_static(b"put"));
        assert_eq!(entry(&row).unwrap(), LogEntry { id: there, command, members: None });
        let voters = vec![BTreeSet::from([node_id])];
        let membership = types::Membership::new_with_defaults(voters.clone(), []);
        let membership = types::StoredMembership::new(Some(id), membership);
        let row = wire::encode(&wire::AppliedRow::new(Some(&id), &membership));
        let members = (BTreeSet::from([node_id]), 5);
        assert_eq!(applied(&row).unwrap(), Applied { last: Some(there), voters, members });
        assert!(vote(&row[..1]).is_err() && entry(&row).is_err());
    }
}
