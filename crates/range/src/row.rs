//! The row of a key in the base.

use bytes::Bytes;
use latitude_crdt::{Content, State, Value, ValueType};
use latitude_types::{CommitTimestamp, Dependencies, Timestamp, WriteTime};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::extension::{self, Extension};

const VERSION: u8 = 1;

/// The ordinal of a row that was last changed by a fold or by an expiry entry.
pub const FOLDED: u32 = u32::MAX;
/// The ordinal of a row that was last changed by the Finish of a transaction.
pub const FINISHED: u32 = u32::MAX - 1;

/// The expiry after a `persist` of any type but a register. An earlier write that is folded late can only extend an
/// expiry, so it cannot restore its TTL.
pub(crate) const NEVER: Timestamp = Timestamp::MAX;

/// A key's row. A deleted key keeps one as a tombstone, with its commit timestamp and dependencies, until no
/// old write can bring the key back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueRow {
    /// The commit timestamp of the entry that last changed it.
    pub commit_ts: CommitTimestamp,
    /// The index of the operation in that entry, or [`FOLDED`] or [`FINISHED`].
    pub ordinal: u32,
    /// The time of the write that won; also the value's version.
    pub version: WriteTime,
    /// The content of the key.
    pub content: Content,
    /// Its expiry, its last touch, and its other lives.
    pub extensions: Vec<Extension>,
    /// The causal dependencies of the value. The last field, and not compared between replicas, because each
    /// may have trimmed a different stable part.
    pub deps: Dependencies,
}

impl ValueRow {
    /// Encodes a row of the base.
    pub fn encode(&self) -> Vec<u8> {
        #[cfg(test)]
        counts::ENCODED.set(counts::ENCODED.get() + 1);
        codec::encode(VERSION, self)
    }

    /// Decodes a row of the base.
    ///
    /// # Errors
    /// [`DecodeError::Extension`] for a row with an extension that this version does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        #[cfg(test)]
        counts::DECODED.set(counts::DECODED.get() + 1);
        let what = "value row";
        let row: Self = codec::decode(what, VERSION, bytes)?;
        extension::check(
            what,
            &row.extensions,
            &[extension::EXPIRY, extension::TOUCHED, extension::RENEWED, extension::LIVES],
        )?;
        Ok(row)
    }

    /// The time of its last change. All writes of a transaction have the same, although each range finishes them in
    /// an entry of its own.
    pub fn changed(&self) -> Timestamp {
        match self.ordinal {
            FINISHED => extension::number(&self.extensions, extension::CHANGED)
                .map_or(self.version.time, Timestamp),
            _ => self.commit_ts.time,
        }
    }

    /// The time at which the key expires. A tombstone in the base has none.
    pub fn expires(&self) -> Option<Timestamp> {
        self.stored_expiry().filter(|expires| *expires != NEVER)
    }

    /// The time of the last touch of a register's version.
    pub fn touched(&self) -> Option<WriteTime> {
        extension::touched(&self.extensions)
    }

    /// Adds the time of a touch to a row that has none.
    pub(crate) fn touched_at(mut self, time: Option<WriteTime>) -> Self {
        self.extensions.extend(time.map(Extension::touched));
        self
    }

    /// The expiry as writes merge it. It may be [`NEVER`].
    pub(crate) fn stored_expiry(&self) -> Option<Timestamp> {
        extension::number(&self.extensions, extension::EXPIRY).map(Timestamp)
    }

    /// Whether the key's expiry is at or before `now`.
    pub fn is_due(&self, now: Timestamp) -> bool {
        self.expires().is_some_and(|expires| expires <= now)
    }

    /// The expiry of a key that a [reader has hidden](crate::Reader::hiding_expired). Otherwise zero.
    pub fn hidden_at(&self) -> Timestamp {
        self.expires().filter(|_| !self.exists()).unwrap_or_default()
    }

    /// Replaces all extensions but the lives with the expiry. A tombstone gets none.
    pub(crate) fn expiring(mut self, expires: Option<Timestamp>) -> Self {
        let expiry = expires.filter(|_| self.exists()).map(Extension::expiry);
        let lives = self.extensions.into_iter().filter(|other| other.kind == extension::LIVES);
        self.extensions = expiry.into_iter().chain(lives).collect();
        self
    }

    /// The value as a reader of a keyspace of this type gets it.
    pub fn read(&self, value_type: ValueType) -> Value {
        self.content.value(value_type)
    }

    /// A register's value, unless the key was deleted.
    pub fn value(&self) -> Option<&Bytes> {
        match &self.content {
            Content::Plain(value) => Some(value),
            Content::Deleted | Content::Live(_) | Content::Counter(_) => None,
        }
    }

    /// Whether the key exists for a reader.
    pub fn exists(&self) -> bool {
        self.content != Content::Deleted
    }

    /// The state in the form in which it is merged.
    pub fn state(&self) -> State {
        State { version: Some(self.version), content: self.content.clone() }
    }

    /// Like [`Self::state`], without a copy of the content.
    pub fn into_state(self) -> State {
        State { version: Some(self.version), content: self.content }
    }
}

/// The approximate size of a value in a reply, in bytes.
pub(crate) fn size(content: &Content) -> usize {
    match content {
        Content::Deleted => 0,
        Content::Plain(value) => value.len(),
        Content::Counter(_) => size_of::<i64>(),
        Content::Live(elements) => {
            elements.iter().map(|element| element.name.len() + element.value.len()).sum()
        }
    }
}

/// Counts the rows that a test's thread decodes and encodes.
#[cfg(test)]
pub(crate) mod counts {
    use std::cell::Cell;

    thread_local! {
        pub(super) static DECODED: Cell<usize> = const { Cell::new(0) };
        pub(super) static ENCODED: Cell<usize> = const { Cell::new(0) };
    }

    /// The rows that were decoded and encoded since the last call.
    pub(crate) fn take() -> (usize, usize) {
        (DECODED.take(), ENCODED.take())
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{NodeId, Timestamp};

    use super::*;

    /// The bytes on disk. If they change, [`VERSION`] must change.
    #[test]
    fn the_layout_of_version_1_never_changes() {
        let commit_ts = CommitTimestamp { time: Timestamp::from_ms(9), node: NodeId(1) };
        let row = ValueRow {
            commit_ts,
            ordinal: 2,
            version: WriteTime::of_log_write(commit_ts, 2),
            content: Content::Plain(Bytes::from_static(b"v")),
            extensions: vec![],
            deps: Dependencies::default(),
        };
        let hex = hex::encode(row.encode());
        assert_eq!(hex, "0180808012010280808012010102010176000000000000");
    }
}
