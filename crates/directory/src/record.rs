//! The records, their keys and their bytes.

use latitude_crdt::ValueType;
use latitude_types::{Epoch, KeySpan, KeyspaceId, Level, NodeId, RangeId, ReplicaId, StoreId};
use serde::{Deserialize, Serialize};

use crate::change::Change;
use crate::format;

/// The keys of the meta range.
pub mod key {
    use latitude_types::{Generation, Key, KeyspaceId, NodeId, RangeId, StoreId};

    pub(crate) const NODE: &str = "node/";
    pub(crate) const KEYSPACE: &str = "keyspace/";
    pub(crate) const RANGE: &str = "range/";
    pub(crate) const NEXT: &str = "next/";

    fn make(prefix: &str, name: &str) -> Key {
        Key::new(format!("{prefix}{name}").as_bytes())
            .expect("the prefix is not empty and names are short")
    }

    /// Of a node's record.
    pub fn node(id: NodeId) -> Key {
        make(NODE, &format!("{:010}", id.0))
    }

    /// Of a keyspace's record. The name has been checked to be at most 64 bytes.
    pub fn keyspace(name: &str) -> Key {
        make(KEYSPACE, name)
    }

    /// Of a range's record.
    pub fn range(id: RangeId) -> Key {
        make(RANGE, &format!("{:020}", id.0))
    }

    /// Of the next free number of a kind.
    pub fn next(counter: super::Counter) -> Key {
        make(NEXT, counter.name())
    }

    pub(crate) const SPLITS: &str = "feature/splits";

    /// Of the row that precedes a cluster's first split. An older version would delete the replicas of ranges that
    /// their keyspace did not begin with. It reads no directory with this row.
    pub fn splits() -> Key {
        make(SPLITS, "")
    }

    // The keys below begin like the counters, because every version reads past those.

    /// Of the number that a store's node has been given.
    pub fn number_of(store: StoreId) -> Key {
        make(NEXT, &format!("node-of/{store}"))
    }

    /// Of the feature level that every node of the cluster has reached.
    pub fn level() -> Key {
        make(NEXT, "level")
    }

    /// Of whether the rebalancer is paused.
    pub fn paused() -> Key {
        make(NEXT, "paused")
    }

    /// Of where a keyspace's leaders should be.
    pub fn prefer(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("prefer/{:010}", keyspace.0))
    }

    /// Of whether learners follow a keyspace's readers.
    pub fn readers(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("readers/{:010}", keyspace.0))
    }

    pub(crate) const USER: &str = "next/user/";
    pub(crate) const ROLE: &str = "next/role/";

    /// Of a user's record. The name has been checked to be at most 64 bytes.
    pub fn user(name: &str) -> Key {
        make(USER, name)
    }

    /// Of a role's record. The name has been checked to be at most 64 bytes.
    pub fn role(name: &str) -> Key {
        make(ROLE, name)
    }

    pub(crate) const MOVE: &str = "next/move/";

    /// Of what is noted of a change of a range's replicas.
    pub fn of_move(range: RangeId, generation: Generation) -> Key {
        make(MOVE, &format!("{:020}/{:010}", range.0, generation.0))
    }
}

/// What is numbered, once and for ever.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Counter {
    /// Nodes.
    Node,
    /// Keyspaces.
    Keyspace,
    /// Ranges.
    Range,
}

impl Counter {
    fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Keyspace => "keyspace",
            Self::Range => "range",
        }
    }
}

/// A node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Its number.
    pub id: NodeId,
    /// The store its number is bound to, for ever.
    pub store: StoreId,
    /// Where it is, in the large: latency within a region is small.
    pub region: String,
    /// Where it is, in the small: what fails together.
    pub zone: String,
    /// Where it is reached.
    pub address: Address,
    /// Whether it takes part.
    #[serde(with = "format::bare")]
    pub state: NodeState,
}

/// Whether a node takes part in the cluster. Other states than `Up` come from the methods of [`NodeRecord`] alone,
/// which ask first whether every node can read them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum NodeState {
    /// It holds replicas and may get more.
    #[default]
    Up,
    /// It is to leave: its replicas move to other nodes.
    #[non_exhaustive]
    Leaving,
    /// It has left, for ever: it must never run again.
    #[non_exhaustive]
    Gone,
}

impl NodeState {
    /// Whether the node is to leave, and has replicas still.
    pub fn is_leaving(self) -> bool {
        self == Self::Leaving
    }

    /// Whether the node has left.
    pub fn is_gone(self) -> bool {
        self == Self::Gone
    }
}

/// Where a node is reached: `host:port`, and other ones for those who see it from elsewhere.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Address {
    /// From anywhere not named below.
    pub default: String,
    /// By the region of the client or node that asks.
    pub from_region: Vec<(String, String)>,
}

impl Address {
    /// As seen from a region.
    pub fn seen_from(&self, region: &str) -> &str {
        let special = self.from_region.iter().find(|(viewer, _)| viewer == region);
        special.map_or(&self.default, |(_, address)| address)
    }
}

/// A keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyspaceRecord {
    /// Its number, never reused.
    pub id: KeyspaceId,
    /// Its name.
    pub name: String,
    /// Whether it can be used.
    pub state: KeyspaceState,
    /// The ranges it began with; later ones come from these.
    pub ranges: Vec<RangeId>,
    /// How many voters a range has in each region; empty: three, spread.
    pub place: Vec<RegionReplicas>,
    /// How many learners a range has in each region.
    pub learners: Vec<RegionReplicas>,
    /// The type of its values.
    pub value_type: ValueType,
    /// The level of requests that name none.
    pub default_level: Level,
    /// Whether local writes are ruled out for ever.
    pub log_only: bool,
    /// The longest value, in bytes.
    pub value_len_max: u32,
}

/// Whether a keyspace can be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyspaceState {
    /// Yes.
    Active,
    /// No: it was dropped. Its record stays until its ranges are gone.
    Dropped,
}

/// So many replicas of each range in a region.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegionReplicas {
    /// The region.
    pub region: String,
    /// How many.
    pub replicas: u32,
}

/// A range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeRecord {
    /// Its number, never reused.
    pub id: RangeId,
    /// Rises with every change of its span.
    pub epoch: Epoch,
    /// The keyspace its keys belong to.
    pub keyspace: KeyspaceId,
    /// Its keys.
    pub span: KeySpan,
    /// Its voters at rest; the first is the preferred leader.
    pub voters: Vec<ReplicaId>,
    /// Replicas at rest that follow without a vote.
    pub learners: Vec<ReplicaId>,
    /// The type of its values.
    pub value_type: ValueType,
    /// The longest value, in bytes.
    pub value_len_max: u32,
    /// Whether local writes are ruled out for ever.
    pub log_only: bool,
    /// What is changing about its replicas.
    #[serde(with = "format::bare")]
    pub change: Change,
}

impl RangeRecord {
    /// Every replica that may serve: the preferred leader first, the voters, the learners, then those that are leaving.
    /// Clients get these as routes.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().chain(&self.learners).chain(self.leaving()).copied()
    }

    /// The replica a node has of it, as a route: the newest, if an older one there is leaving.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas().find(|replica| replica.node == node)
    }

    /// Every replica that a node is asked to hold: those that may serve, and the one that is being added.
    pub fn held(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas().chain(self.joining())
    }
}

/// A record cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the record of {what} cannot be read: {message}")]
pub struct RecordError {
    /// Which.
    pub what: &'static str,
    /// Why.
    pub message: String,
}
