//! The report of one surviving store.

use std::collections::BTreeSet;

use latitude_directory::NodeRecord;
use latitude_range::RangeMeta;
use latitude_types::{
    ClusterIdentity, CommitTimestamp, Key, KeyspaceId, NodeId, RangeId, ReplicaId, Timestamp,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::{self, DecodeError};

/// The content of a store whose replicas are not running.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Survey {
    /// The store's cluster.
    pub cluster: ClusterIdentity,
    /// Its node, with the current address.
    pub node: NodeRecord,
    /// The nodes of the cluster, as this node last knew them.
    pub known_nodes: Vec<NodeRecord>,
    /// Whether the store is quarantined or a copy, so that it may lack writes that it acknowledged.
    pub is_suspect: bool,
    /// The version of the directory that last created or deleted a replica here.
    pub directory_version: u64,
    /// The rows of its replica of the meta range, after the whole log.
    pub meta_rows: Vec<(Vec<u8>, Vec<u8>)>,
    /// Its readable replicas.
    pub replicas: Vec<Replica>,
    /// The other replicas, each with the error.
    pub unreadable: Vec<(RangeId, String)>,
    /// Old rows that belong to no replica here, each with the metadata of the range that had them.
    pub gaps: Vec<RangeMeta>,
    /// The number of local writes in the store.
    pub deltas: u64,
    /// The latest admission of their origins to a range.
    pub admitted: CommitTimestamp,
}

/// The id of a log entry. A later leadership orders above a longer log, as in an election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct EntryId {
    /// The term.
    pub term: u64,
    /// The leader in that term.
    pub leader: ReplicaId,
    /// The index.
    pub index: u64,
}

/// A Raft configuration.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Members {
    /// The voters: two sets while they change.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// The members without a vote.
    pub learners: BTreeSet<ReplicaId>,
}

/// A replica in a store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replica {
    /// Its id.
    pub id: ReplicaId,
    /// The metadata in its base.
    pub base: RangeMeta,
    /// The last entry that the base has applied.
    pub applied: EntryId,
    /// For each leadership in the rest of the log, its last entry.
    pub tail: Vec<EntryId>,
    /// Whether the log can be read to its end.
    pub is_whole: bool,
    /// The term of its vote.
    pub term: u64,
    /// The metadata after the whole log.
    pub replayed: RangeMeta,
    /// The last configuration in the log.
    pub members: Members,
    /// The ranges that splits in the rest of the log create.
    pub split_off: Vec<RangeMeta>,
    /// For each origin, a timestamp up to which the store has its local writes in this range.
    pub held: Vec<(NodeId, Timestamp)>,
    /// The keys, in all ranges, of each transaction that has a record here after the whole log.
    pub transactions: Vec<Vec<(KeyspaceId, Key)>>,
}

impl Survey {
    /// Encodes the survey for the command that plans.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reverses [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }

    /// A number that changes when the store accepts a write, or a replica makes progress.
    pub fn fingerprint(&self) -> u64 {
        xxh3_64(&codec::encode(&(self.cluster, &self.replicas, &self.gaps, self.deltas)))
    }
}

impl Members {
    pub(crate) fn iter(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().flatten().chain(&self.learners).copied()
    }
}

impl Replica {
    pub(crate) fn last(&self) -> EntryId {
        self.tail.last().copied().unwrap_or(self.applied)
    }

    /// Whether the base or the log has an entry that is known to be committed.
    pub(crate) fn has_committed(&self, entry: EntryId) -> bool {
        let at_index = self.tail.iter().find(|last| entry.index <= last.index);
        entry.index <= self.applied.index
            || at_index.is_some_and(|at| (at.term, at.leader) == (entry.term, entry.leader))
    }
}
