//! Commands that a log entry carries. The order of their fields is part of the stored format.
//!
//! The code that applies them is in `audit`, `expiry`, `split`, `sweep` and `transaction`.

use bytes::Bytes;
use latitude_crdt::{Op, Returns};
use latitude_types::{
    Epoch, Key, KeySpan, NodeId, OperationId, OriginTimestamps, RangeId, Timestamp, WriteTime,
};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::span_set::{SpanSet, first_key};

/// Makes every replica compute the checksum of its base at this log position. The base does not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Audit {
    /// The checksum's format: [`AUDIT_FORMAT`](crate::AUDIT_FORMAT) of the node that requested the audit.
    /// A replica with a different format reports that, and is not compared.
    pub format: u32,
}

/// Removes those of the keys that are due at the entry's commit timestamp.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Expire {
    /// The keys.
    pub keys: Vec<Key>,
    /// The origins that need not be folded first, because their replicas were replaced. If there are any, they follow
    /// the keys in the entry.
    #[serde(skip)]
    pub replaced: Vec<NodeId>,
}

impl Expire {
    /// Decodes the body of an entry, with or without replaced origins.
    pub(crate) fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        codec::decode_to_end("log entry", body).or_else(|error| {
            match codec::decode_to_end::<(Vec<Key>, Vec<NodeId>)>("log entry", body) {
                Ok((keys, replaced)) if !replaced.is_empty() => Ok(Self { keys, replaced }),
                _ => Err(error),
            }
        })
    }
}

/// The keys from `at` on become a new range.
///
/// The proposer has checked that the range may split. The entry carries the epoch and configuration of that
/// check, and has no effect if either has changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Split {
    /// The first key of the child.
    pub at: Key,
    /// The child's id, which no range had before.
    pub child: RangeId,
    /// The parent's epoch before the split.
    pub epoch: Epoch,
    /// The log index of the parent's configuration.
    pub members_at: u64,
}

/// The keys to sweep, and the limit of the work.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sweep {
    /// The keys.
    pub span: KeySpan,
    /// For the first key, sweep only ids born at or after this time. Its other rows were swept before.
    pub ids_from: Option<Timestamp>,
    /// The limit in rows, where large rows count more than once. 0 counts as 1.
    pub work_max: u32,
    /// The stable timestamp of each origin's stream. Dependencies up to these are dropped from values. If
    /// this is empty, dependencies do not change.
    pub stable: OriginTimestamps,
    /// Tombstones stay for at least this long, so that watches can resume without a reset. Only an entry of
    /// the kind [`KeepingSweep`](crate::EntryKind::KeepingSweep) stores it.
    #[serde(skip)]
    pub keep_deletes_ms: u64,
}

/// Conditions and writes. Either all writes are applied, or none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Transaction {
    /// Checked before any write.
    pub conditions: Vec<Condition>,
    /// At most one for each key.
    pub writes: Vec<TransactionWrite>,
}

/// A condition on one key, or on a span.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Condition {
    /// The key, or the first key of the span.
    pub key: Key,
    /// Its expected state.
    pub expected: Precondition,
}

/// The expected state of a key.
///
/// The order of the variants is part of the stored format: add new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Precondition {
    /// Whether the key exists.
    Exists(bool),
    /// A register holds exactly these bytes.
    Value(Bytes),
    /// A register holds the value with this version.
    Version(WriteTime),
    /// The key exists, and its last change has this commit timestamp. Unlike a version, that also detects a late
    /// write to a counter or a set.
    Changed(Timestamp),
    /// No key of a span has changed, appeared or gone since a scan. Only in a step.
    Unchanged {
        /// The keys, present or not.
        span: KeySpan,
        /// The time of the last entry that the scan saw.
        mark: Timestamp,
    },
}

/// One write of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TransactionWrite {
    /// The key.
    pub key: Key,
    /// An operation that [has no condition](TransactionWrite::allows).
    pub op: Op,
    /// The siblings that it replaces.
    pub removed_ids: Vec<OperationId>,
    /// Its TTL.
    pub ttl_ms: Option<u64>,
}

impl TransactionWrite {
    /// Whether a transaction can contain the operation. It must not fail after other writes were applied.
    pub fn allows(op: &Op) -> bool {
        match op {
            Op::Add { .. } | Op::Edit(_) => true,
            Op::Update(update) => !update.has_condition(),
            Op::Load(_) => false,
            _ => op.traits().returns == Returns::Version,
        }
    }
}

impl Condition {
    /// The condition of a scan over a [span of keys](crate::span_of_keys).
    pub fn unchanged(span: KeySpan, mark: Timestamp) -> Self {
        Self { key: first_key(&span), expected: Precondition::Unchanged { span, mark } }
    }

    /// Its span, unless it is on one key.
    pub fn span(&self) -> Option<&KeySpan> {
        if let Precondition::Unchanged { span, .. } = &self.expected { Some(span) } else { None }
    }
}

impl Transaction {
    /// The spans of its conditions.
    pub fn spans(&self) -> SpanSet {
        self.conditions.iter().filter_map(Condition::span).cloned().collect()
    }

    /// The index, the span and the mark of each of these conditions.
    pub(crate) fn marked_spans(&self) -> impl Iterator<Item = (u32, &KeySpan, Timestamp)> {
        (0..).zip(&self.conditions).filter_map(|(index, condition)| match &condition.expected {
            Precondition::Unchanged { span, mark } => Some((index, span, *mark)),
            _ => None,
        })
    }

    /// The keys of its other conditions.
    pub(crate) fn checked_keys(&self) -> impl Iterator<Item = &Key> {
        let on_keys = self.conditions.iter().filter(|condition| condition.span().is_none());
        on_keys.map(|condition| &condition.key)
    }

    /// The keys of the conditions, then those of the writes.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        let conditions = self.conditions.iter().map(|condition| &condition.key);
        conditions.chain(self.writes.iter().map(|write| &write.key))
    }
}
