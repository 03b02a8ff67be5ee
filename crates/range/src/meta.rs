//! The metadata of a range, decided by its log. Part of the base, and the same on every replica.

use latitude_crdt::ValueType;
use latitude_types::{
    CommitTimestamp, Dependencies, Epoch, Key, KeySpan, KeyspaceId, NodeId, RangeId, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::entry::Admission;
use crate::freeze::Merging;

const VERSION: u8 = 1;

/// The newest version of the rules that this program knows. All earlier ones are stored formats: every new range starts
/// at the first, and only its log raises it.
pub const NEWEST_RULES: u32 = LOCKS_RULES;
/// The rules of a new range. Each node creates its replica on its own, so all releases must agree on it (INV-9).
const FIRST_RULES: u32 = 1;
/// From these rules on, a fold that does not win a register leaves its row as it is. Before them, the row
/// gets the fold's commit timestamp and dependencies.
pub const LOSING_FOLDS_RULES: u32 = 2;
/// A range has these rules from its first yes vote on. So a program that would ignore its locks cannot apply its log.
pub const LOCKS_RULES: u32 = 3;
/// The bit of [`Rules::folds_replace_deps`] in the stored number.
const REPLACES_DEPS_BIT: u32 = 1 << 8;
/// The bit of [`Rules::has_lives`] in the stored number, and in the entry that raises the rules.
pub const LIVES_RULES: u32 = 1 << 9;
/// The bit of [`Rules::keeps_changes`] in the stored number.
const KEEPS_CHANGES_BIT: u32 = 1 << 10;

/// A range's metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeMeta {
    /// The range.
    pub id: RangeId,
    /// Rises with every change of the span.
    pub epoch: Epoch,
    /// The keyspace its keys belong to.
    pub keyspace: KeyspaceId,
    /// Its keys.
    pub span: KeySpan,
    /// The type of its values.
    pub value_type: ValueType,
    /// The longest value, in bytes.
    pub value_len_max: u32,
    /// Whether local writes are permanently excluded.
    pub log_only: bool,
    /// The commit timestamp of the last entry applied; [`CommitTimestamp::ZERO`] before the first.
    pub last_commit_ts: CommitTimestamp,
    /// The commit timestamp of the split or the freeze that created the range. Every entry of the range is above it.
    pub floor: CommitTimestamp,
    /// Its latest attempt to merge. The files of a recovery store it under the other name.
    #[serde(rename = "freeze")]
    pub merging: Option<Merging>,
    /// The nodes that accept local writes, and how far each is folded.
    pub origins: Vec<Origin>,
    /// The largest commit timestamp of a dropped tombstone.
    pub gc_commit_ts: CommitTimestamp,
    /// The dependencies of the dropped tombstones.
    pub gc_deps: Dependencies,
    /// The rules by which entries are applied. The files of a recovery store them under the other name.
    #[serde(rename = "feature_level")]
    pub rules: Rules,
}

/// The rules of a range. Only its log changes them, so all replicas switch at one position (INV-9).
///
/// They are stored as one number, also in snapshots and in the files of a recovery. A release that lacks a flag
/// reads it as an unknown version, and does not apply the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
pub struct Rules {
    /// The version of the rules. It is unrelated to the cluster's feature level.
    pub version: u32,
    /// Whether a fold that wins a register replaces the row's dependencies, instead of adding its own. This is no
    /// version, because one above [`LOCKS_RULES`] would mean that the range [has had locks](RangeMeta::has_had_locks).
    pub folds_replace_deps: bool,
    /// Whether keys of other types than register expire without waiting for their origins, and keep hidden lives.
    pub has_lives: bool,
    /// Whether each change is stored with its old value. Unlike the others, it can be switched off.
    pub keeps_changes: bool,
}

impl Rules {
    /// Raises the version to at least `version`, which may have the bit [`LIVES_RULES`].
    pub(crate) fn raise(&mut self, version: u32) {
        self.version = self.version.max(version & !LIVES_RULES);
        self.has_lives |= version & LIVES_RULES != 0;
    }
}

impl From<u32> for Rules {
    fn from(stored: u32) -> Self {
        let folds_replace_deps = stored & REPLACES_DEPS_BIT != 0;
        let has_lives = stored & LIVES_RULES != 0;
        let keeps_changes = stored & KEEPS_CHANGES_BIT != 0;
        let version = stored & !(REPLACES_DEPS_BIT | LIVES_RULES | KEEPS_CHANGES_BIT);
        Self { version, folds_replace_deps, has_lives, keeps_changes }
    }
}

impl From<Rules> for u32 {
    fn from(Rules { version, folds_replace_deps, has_lives, keeps_changes }: Rules) -> Self {
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        version
            | bit(folds_replace_deps, REPLACES_DEPS_BIT)
            | bit(has_lives, LIVES_RULES)
            | bit(keeps_changes, KEEPS_CHANGES_BIT)
    }
}

/// A node that accepts, or accepted, local writes in a range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The node.
    pub node: NodeId,
    /// Its state.
    pub state: OriginState,
    /// The commit timestamp that admitted it: its first possible origin timestamp.
    pub admitted: CommitTimestamp,
    /// F: the base has all its deltas up to this origin timestamp.
    pub folded: Timestamp,
    /// For a sealed or lost origin: it has no delta above this origin timestamp.
    pub last: Option<Timestamp>,
}

/// The state of an origin. Under one admission it moves through them in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum OriginState {
    /// Accepts local writes.
    Active,
    /// Must stop.
    Sealing,
    /// Has stopped, and all its deltas are folded.
    Sealed,
    /// Is lost, with all deltas that no other node holds.
    Lost,
}

impl Origin {
    /// The origin's current admission.
    pub fn admission(&self) -> Admission {
        Admission { node: self.node, commit_ts: self.admitted }
    }

    /// The commit timestamp that admitted it, and its state.
    pub fn admitted_and_state(&self) -> (CommitTimestamp, OriginState) {
        (self.admitted, self.state)
    }

    /// Limits `needed` to the last origin timestamp of a sealed or lost origin.
    pub fn capped(&self, needed: Timestamp) -> Timestamp {
        self.last.map_or(needed, |last| needed.min(last))
    }
}

impl RangeMeta {
    /// The metadata of a range that has applied nothing.
    pub fn new(
        id: RangeId,
        keyspace: KeyspaceId,
        span: KeySpan,
        value_len_max: u32,
        log_only: bool,
    ) -> Self {
        Self {
            id,
            epoch: Epoch(1),
            keyspace,
            span,
            value_type: ValueType::Register,
            value_len_max,
            log_only,
            last_commit_ts: CommitTimestamp::ZERO,
            floor: CommitTimestamp::ZERO,
            merging: None,
            origins: Vec::new(),
            gc_commit_ts: CommitTimestamp::ZERO,
            gc_deps: Dependencies::default(),
            rules: Rules::from(FIRST_RULES),
        }
    }

    /// Whether a split or a merge created the range.
    pub fn is_child(&self) -> bool {
        self.floor > CommitTimestamp::ZERO
    }

    /// Whether a transaction has ever locked a key in the range, or in the range that it split from.
    pub fn has_had_locks(&self) -> bool {
        self.rules.version >= LOCKS_RULES
    }

    /// The time up to which the base has the local writes of all origins but the `replaced` ones.
    pub(crate) fn folded_by_all(&self, replaced: &[NodeId]) -> Timestamp {
        let origins = self.origins.iter().filter(|origin| origin.state != OriginState::Sealed);
        let origins = origins.filter(|origin| !replaced.contains(&origin.node));
        origins.map(|origin| origin.folded).fold(Timestamp::MAX, Timestamp::min)
    }

    /// Whether the key belongs to the range.
    pub fn holds(&self, keyspace: KeyspaceId, key: &Key) -> bool {
        self.keyspace == keyspace && self.span.contains(key.as_bytes())
    }

    /// Whether the two ranges share a key.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.keyspace == other.keyspace && self.span.intersection(&other.span).is_some()
    }

    /// Encodes a row of the base.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(VERSION, self)
    }

    /// Decodes a row of the base.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode("range metadata", VERSION, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes on disk. If they change, [`VERSION`] must change.
    #[test]
    fn the_layout_of_version_1_never_changes() {
        let span = KeySpan::new(b"a", Some(b"m")).unwrap();
        let mut meta = RangeMeta::new(RangeId(4), KeyspaceId(16), span, 1024, false);
        meta.last_commit_ts = CommitTimestamp { time: Timestamp::from_ms(9), node: NodeId(1) };
        let hex = hex::encode(meta.encode());
        assert_eq!(hex, "01040110016101016d008008008080801201000000000000000000000001");
        meta.rules = Rules { version: LOSING_FOLDS_RULES, folds_replace_deps: true, ..meta.rules };
        let hex = hex::encode(meta.encode());
        assert_eq!(hex, "01040110016101016d00800800808080120100000000000000000000008202");
        assert_eq!(RangeMeta::decode(&meta.encode()), Ok(meta));
    }
}
