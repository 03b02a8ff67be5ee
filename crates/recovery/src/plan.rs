//! A plan: the changes to each store, and a preview of the writes that may be lost.

use latitude_directory::NodeRecord;
use latitude_range::RangeMeta;
use latitude_types::{
    ClusterIdentity, Key, KeySpan, NodeId, RangeId, ReplicaId, StoreId, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::survey::EntryId;

/// The content of a plan file. It has keys, but no values and no credentials.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The cluster, in its new incarnation.
    pub cluster: ClusterIdentity,
    /// The lost nodes whose addresses are known.
    pub lost: Vec<NodeRecord>,
    /// The changes to each surviving store.
    pub stores: Vec<StorePlan>,
    /// The possible losses.
    pub preview: Preview,
}

/// The possible losses of a plan.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Preview {
    /// The number of ranges that lose no log write, without the meta range.
    pub intact: u64,
    /// The keys of all other ranges.
    pub losses: Vec<Loss>,
    /// The state of the directory.
    pub meta: MetaLoss,
    /// For each lost node that accepted local writes, the time up to which the survivors have all of them.
    pub streams: Vec<(NodeId, Timestamp)>,
    /// The keyspaces whose names are lost, by their new names.
    pub renamed: Vec<String>,
    /// The replicas that cannot be read and are deleted, each with the error.
    pub unreadable: Vec<(NodeId, RangeId, String)>,
    /// Whether a transaction may lose its writes in some ranges, and keep those in others.
    pub may_split_transactions: bool,
    /// The keyspaces and keys of those that a survivor has a record of.
    pub transactions: Vec<Vec<(String, Key)>>,
}

/// Keys that may lose acknowledged log writes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Loss {
    /// The name of their keyspace.
    pub keyspace: String,
    /// Their range after the recovery.
    pub range: RangeId,
    /// The keys.
    pub span: KeySpan,
    /// The node whose copy is used, and the time up to which it has every log write. `None`: no survivor has a
    /// copy, so the keys become empty.
    pub copy: Option<(NodeId, Timestamp)>,
}

/// The possible loss in the meta range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MetaLoss {
    /// It has a quorum.
    None,
    /// Changes after this time may be lost.
    After(Timestamp),
    /// No survivor has a copy.
    All,
}

/// The changes to one store. Its replicas that are neither kept nor restarted are removed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StorePlan {
    /// The cluster, in its new incarnation.
    pub cluster: ClusterIdentity,
    /// The store's node.
    pub node: NodeId,
    /// The store.
    pub store: StoreId,
    /// The [fingerprint](crate::Survey::fingerprint) that the store must have.
    pub fingerprint: u64,
    /// The ranges whose replicas stay as they are.
    pub kept: Vec<RangeId>,
    /// The ranges that restart from this store.
    pub restarts: Vec<Restart>,
    /// The rows to write or delete in the meta range, if it restarts here.
    pub meta_edits: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The encoded record of the meta range.
    pub meta_record: Vec<u8>,
    /// The surviving nodes.
    pub nodes: Vec<NodeRecord>,
}

/// A replica that becomes the only voter of its range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restart {
    /// The source of its rows.
    pub source: Source,
    /// Its new metadata.
    pub meta: RangeMeta,
    /// The end of its new, empty log. The leader in this id is the replica itself.
    pub at: EntryId,
    /// The other members: new replicas on other survivors, and lost nodes that are still origins.
    pub learners: Vec<ReplicaId>,
}

/// The source of a restarted replica's rows, in the same store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Source {
    /// The replica of this range, after its whole log.
    Log(RangeId),
    /// The base of the replica of this range.
    Base(RangeId),
    /// A gap.
    Gap,
    /// There are no rows.
    Empty,
}

impl Plan {
    /// Encodes the plan as a file.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reverses [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }
}

impl StorePlan {
    /// Encodes the plan for its node.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reverses [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }
}

impl Preview {
    /// Whether some keys have no copy.
    pub fn empties_keys(&self) -> bool {
        self.losses.iter().any(|loss| loss.copy.is_none())
    }
}
