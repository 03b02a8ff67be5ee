//! The records of nodes, keyspaces and ranges, and their keys.

use latitude_crdt::ValueType;
use latitude_types::{Epoch, KeySpan, KeyspaceId, Level, NodeId, RangeId, ReplicaId, StoreId};
use serde::{Deserialize, Serialize};

use crate::change::Change;
use crate::format;
use crate::options::KeyspaceOptions;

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

    /// The key of a node's record.
    pub fn node(id: NodeId) -> Key {
        make(NODE, &format!("{:010}", id.0))
    }

    /// The key of a keyspace's record. The caller has checked that the name has at most 64 bytes.
    pub fn keyspace(name: &str) -> Key {
        make(KEYSPACE, name)
    }

    /// The key of a range's record.
    pub fn range(id: RangeId) -> Key {
        make(RANGE, &format!("{:020}", id.0))
    }

    /// The key of an id counter.
    pub fn next(counter: super::Counter) -> Key {
        make(NEXT, counter.name())
    }

    pub(crate) const SPLITS: &str = "feature/splits";

    /// The key of the marker row that precedes a cluster's first split. Without it, no leader looks for
    /// half-finished splits.
    pub fn splits() -> Key {
        make(SPLITS, "")
    }

    /// The markers of releases 0.2 to 0.5. They have no effect, but the directories of those releases keep them.
    pub(crate) const EARLIER_MARKERS: [&str; 4] =
        ["feature/expiry", "feature/regions", "feature/retries", "feature/0.5"];

    /// The marker of each feature level from [`crate::LEVEL_MIN`] on, in ascending order.
    pub(crate) const LEVEL_MARKERS: [(u32, &str); 2] =
        [(crate::LEVEL_MIN, "feature/0.6"), (crate::RELEASE_0_7_LEVEL, "feature/0.7")];

    /// The key and the value of the marker row that enables a feature level and all lower ones. A release below that
    /// level rejects a directory with this row. 0.6.0 parses the value of its marker as a time.
    ///
    /// # Panics
    /// If this version does not support the level.
    pub fn level_marker(level: u32) -> (Key, &'static str) {
        let marker = LEVEL_MARKERS.iter().find(|(of, _)| *of == level);
        (make(marker.expect("each supported level has a marker").1, ""), "0")
    }

    // The keys below share the prefix of the counters, because every version ignores unknown keys with that
    // prefix.

    /// The key of the node id that is assigned to a store.
    pub fn node_id_of(store: StoreId) -> Key {
        make(NEXT, &format!("node-of/{store}"))
    }

    /// The key of the flag that pauses the rebalancer.
    pub fn paused() -> Key {
        make(NEXT, "paused")
    }

    /// The key of a keyspace's leader preference.
    pub fn prefer(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("prefer/{:010}", keyspace.0))
    }

    /// The key of the flag that makes learners follow a keyspace's readers.
    pub fn readers(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("readers/{:010}", keyspace.0))
    }

    /// The key of a keyspace's default TTL: decimal milliseconds.
    pub fn default_ttl(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("ttl/{:010}", keyspace.0))
    }

    /// The key of the separator of a keyspace's groups.
    pub fn group_separator(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("group/{:010}", keyspace.0))
    }

    /// The key of the time for which a keyspace keeps its tombstones: decimal milliseconds.
    pub fn keep_deletes(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("keep-deletes/{:010}", keyspace.0))
    }

    /// The key of the time for which a keyspace keeps its changes: decimal milliseconds.
    pub fn keep_changes(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("keep-changes/{:010}", keyspace.0))
    }

    /// The key of a keyspace's homes. It is written only at [`crate::REGIONS_LEVEL`].
    pub fn homes(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("homes/{:010}", keyspace.0))
    }

    /// The key of the marker that turns off compression between nodes for a keyspace.
    pub fn uncompressed(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("uncompressed/{:010}", keyspace.0))
    }

    /// The key of a keyspace's size limit: decimal bytes.
    pub fn max_size(keyspace: KeyspaceId) -> Key {
        make(NEXT, &format!("max-size/{:010}", keyspace.0))
    }

    /// The key of the [retired ids](crate::Retired).
    pub fn retired() -> Key {
        make(NEXT, "retired")
    }

    /// The key of the [purges](crate::Purges).
    pub fn purges() -> Key {
        make(NEXT, "purges")
    }

    pub(crate) const DROPPING: &str = "next/dropping/";

    /// The key of the marker that precedes the drop of an active keyspace. Once that keyspace is not active, the marker
    /// proves the drop, even if a new keyspace has taken the name.
    pub fn dropping(keyspace: KeyspaceId) -> Key {
        make(DROPPING, &format!("{:010}", keyspace.0))
    }

    pub(crate) const USER: &str = "next/user/";
    pub(crate) const ROLE: &str = "next/role/";

    /// The key of a user's record. The caller has checked that the name has at most 64 bytes.
    pub fn user(name: &str) -> Key {
        make(USER, name)
    }

    /// The key of a role's record. The caller has checked that the name has at most 64 bytes.
    pub fn role(name: &str) -> Key {
        make(ROLE, name)
    }

    pub(crate) const BACKUP: &str = "next/backup/";

    /// The key of a backup's record. The caller has checked that the place has at most 1024 bytes.
    pub fn backup(place: &str) -> Key {
        make(BACKUP, place)
    }

    pub(crate) const MOVE: &str = "next/move/";

    /// The key of a replica move's history record.
    pub fn of_move(range: RangeId, generation: Generation) -> Key {
        make(MOVE, &format!("{:020}/{:010}", range.0, generation.0))
    }
}

/// A counter that assigns ids. Ids are never reused.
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
    /// Its id.
    pub id: NodeId,
    /// The store that its id is permanently bound to.
    pub store: StoreId,
    /// Its region. Latency within a region is low.
    pub region: String,
    /// Its zone: a group of nodes that may fail together.
    pub zone: String,
    /// Its advertised address.
    pub address: Address,
    /// Its membership state.
    #[serde(with = "format::bare")]
    pub state: NodeState,
}

/// The membership state of a node. Only the methods of [`NodeRecord`] create states other than `Up`, after
/// checking that every node can read them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum NodeState {
    /// It holds replicas and may get more.
    #[default]
    Up,
    /// It is being decommissioned: its replicas move to other nodes.
    #[non_exhaustive]
    Leaving,
    /// It has left permanently and must never run again.
    #[non_exhaustive]
    Gone,
}

impl NodeState {
    /// Whether the node is being decommissioned.
    pub fn is_leaving(self) -> bool {
        self == Self::Leaving
    }

    /// Whether the node has left.
    pub fn is_gone(self) -> bool {
        self == Self::Gone
    }
}

/// The advertised `host:port` of a node, with overrides for some regions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Address {
    /// The address for all regions without an override.
    pub default: String,
    /// The overrides, as (region of the caller, address).
    pub from_region: Vec<(String, String)>,
}

impl Address {
    /// The address for callers in `region`.
    pub fn seen_from(&self, region: &str) -> &str {
        let special = self.from_region.iter().find(|(viewer, _)| viewer == region);
        special.map_or(&self.default, |(_, address)| address)
    }
}

/// A keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyspaceRecord {
    /// Its id, never reused.
    pub id: KeyspaceId,
    /// Its name.
    pub name: String,
    /// Whether it can be used.
    pub state: KeyspaceState,
    /// Its initial ranges. Later ranges are split from these.
    pub ranges: Vec<RangeId>,
    /// The number of voters of each range, by region. Empty: three voters, spread over regions and zones.
    pub place: Vec<RegionReplicas>,
    /// The number of learners of each range, by region.
    pub learners: Vec<RegionReplicas>,
    /// The type of its values.
    pub value_type: ValueType,
    /// The level of requests that do not set one.
    pub default_level: Level,
    /// Whether local writes are permanently disabled.
    pub log_only: bool,
    /// The maximum length of a value, in bytes.
    pub value_len_max: u32,
    /// The settings that are stored in other rows. The [`Directory`](crate::Directory) fills them in.
    #[serde(skip)]
    pub options: KeyspaceOptions,
}

/// Whether a keyspace can be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyspaceState {
    /// The keyspace is in use.
    Active,
    /// The keyspace was dropped. Its record stays until its ranges are gone.
    Dropped,
}

/// The number of replicas that each range has in a region.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegionReplicas {
    /// The region.
    pub region: String,
    /// The number of replicas.
    pub replicas: u32,
}

/// A range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeRecord {
    /// Its id, never reused.
    pub id: RangeId,
    /// Increases with every change of its span.
    pub epoch: Epoch,
    /// The keyspace its keys belong to.
    pub keyspace: KeyspaceId,
    /// Its keys.
    pub span: KeySpan,
    /// Its voters, without a pending change. The first is the preferred leader.
    pub voters: Vec<ReplicaId>,
    /// Its learners, without a pending change.
    pub learners: Vec<ReplicaId>,
    /// The type of its values.
    pub value_type: ValueType,
    /// The maximum length of a value, in bytes.
    pub value_len_max: u32,
    /// Whether local writes are permanently disabled.
    pub log_only: bool,
    /// The pending change of its replicas.
    #[serde(with = "format::bare")]
    pub change: Change,
}

impl RangeRecord {
    /// Every replica that may serve: the preferred leader first, the voters, the learners, then those that are leaving.
    /// Clients get these as routes.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().chain(&self.learners).chain(self.leaving()).copied()
    }

    /// The serving replica on a node. If an older one there is leaving, returns the newer one.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas().find(|replica| replica.node == node)
    }

    /// Every replica that should exist: those that may serve, and the one that is being added.
    pub fn held(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas().chain(self.joining())
    }
}

/// A record cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the record of {what} cannot be read: {message}")]
pub struct RecordError {
    /// The kind of record, such as `a node`.
    pub what: &'static str,
    /// The cause.
    pub message: String,
}
