//! The content of a key. The base stores it; a read that merges deltas computes it again.

use bytes::Bytes;
use latitude_types::{CommitTimestamp, OperationId, WriteTime};
use serde::{Deserialize, Serialize};

/// The content of a key.
///
/// Canonical: equal contents have equal bytes, so that replicas can compare checksums. Elements are sorted,
/// and a value without elements is [`Content::Deleted`].
///
/// The order of the variants is part of the stored format: add new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Content {
    /// The key was deleted or never written.
    #[default]
    Deleted,
    /// A register's value.
    Plain(Bytes),
    /// Live elements with their ids (siblings, sets, maps, flags), by name and then id; at least one.
    Live(Vec<Element>),
    /// A counter's sum. Wide enough for 2^64 adds, so that adds commute.
    Counter(i128),
}

/// A live element.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Element {
    /// The operation that created it. Writes remove the element by this id.
    pub id: OperationId,
    /// The log position of the write that created it; `None` for a local write.
    pub logged: Option<WritePosition>,
    /// The set element or the map field; empty for siblings and flags.
    pub name: Bytes,
    /// The sibling's or the field's value; empty for sets and flags.
    pub value: Bytes,
}

/// The position of a write in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct WritePosition {
    /// The commit timestamp of the entry.
    pub commit_ts: CommitTimestamp,
    /// The index of the operation in that entry.
    pub ordinal: u32,
}

impl WritePosition {
    /// The time of the write at this position.
    pub fn time(self) -> WriteTime {
        WriteTime::of_log_write(self.commit_ts, self.ordinal)
    }
}

impl Element {
    /// The time of the write that created it.
    pub fn time(&self) -> WriteTime {
        self.logged.map_or_else(|| WriteTime::of_local_write(&self.id), WritePosition::time)
    }
}
