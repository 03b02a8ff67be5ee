//! The steps of a transaction on any keys, and the votes that they return. The order of all fields and variants is
//! part of the stored format.
//!
//! ```text
//!   one range:       Commit ─▶ outcome
//!   several ranges:  Prepare ─▶ yes: record and locks ─▶ Finish ─▶ committed: record ─▶ Forget
//!                       └─────▶ no ◀── Ask                  └────▶ aborted
//! ```
//!
//! A transaction is committed once all its keys have a yes vote, and aborted once one has a no. No vote ever changes,
//! so any node can collect the votes and finish the transaction.
//!
//! Source: Aguilera, Merchant, Shah, Veitch, Karamanolis: *Sinfonia* (SOSP 2007).

use latitude_types::{CommitTimestamp, Key, KeySpan, KeyspaceId, NodeId, WriteTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use crate::codec::{self, DecodeError};
use crate::command::Transaction;
use crate::meta::RangeMeta;
use crate::span_set::{SpanSet, first_key};

const WHAT: &str = "transaction step";
/// The first byte of an encoded [`Step::EarlyFinish`].
pub(crate) const EARLY_FINISH_TAG: u8 = 5;

/// One step in one range. The range must have all of its keys and spans.
///
/// The fields that serde skips are in the [suffix](Self::suffix).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Checks and applies a whole transaction, without locks.
    Commit(Transaction),
    /// Checks the range's part, and votes.
    Prepare(Box<Prepare>),
    /// Returns the vote. If there is none, it stores a no.
    Ask {
        /// The transaction's keys in the range, and the first key of each span.
        keys: Vec<Key>,
        /// Its spans in the range.
        #[serde(skip)]
        spans: SpanSet,
        /// See [`Prepare::dropped`].
        dropped: u64,
    },
    /// Applies or discards the prepared writes, and unlocks the keys. Its operation has the dependencies of all votes.
    Finish {
        /// The transaction's keys in the range, and the first key of each span.
        keys: Vec<Key>,
        /// Its spans in the range.
        #[serde(skip)]
        spans: SpanSet,
        /// See [`Prepare::dropped`].
        dropped: u64,
        /// The outcome that follows from the votes.
        outcome: Outcome,
    },
    /// Deletes a committed record. All ranges must have finished.
    Forget {
        /// The transaction's keys in the range, and the first key of each span.
        keys: Vec<Key>,
        /// Its spans in the range.
        #[serde(skip)]
        spans: SpanSet,
    },
    /// Commits the prepared writes if the range has voted yes, because all other ranges have. Its operation has the
    /// dependencies of their votes.
    EarlyFinish {
        /// All keys whose vote the sender lacks, and the first key of each such span.
        keys: Vec<Key>,
        /// All spans whose vote the sender lacks.
        spans: SpanSet,
        /// See [`Prepare::dropped`].
        dropped: u64,
        /// The highest vote of the other ranges.
        highest: CommitTimestamp,
        /// The floor that may replace a dependency on this range. Apply has no directory to find it.
        floor_id: Option<KeyspaceId>,
    },
}

/// A range's part of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Prepare {
    /// All conditions and writes on keys of the range.
    pub part: Transaction,
    /// The index of each of these conditions in the whole transaction.
    pub condition_indexes: Vec<u32>,
    /// The index of each of these writes in the whole transaction.
    pub write_indexes: Vec<u32>,
    /// The attempt that sends it.
    pub attempt: Attempt,
    /// The number of dropped keyspaces that the sender knows. A dropped keyspace takes its vote with it, so a node that
    /// knows of the drop may abort. The record then refuses the older steps, which could still commit.
    pub dropped: u64,
}

/// The facts that another node needs to settle a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attempt {
    /// The node that received the request.
    pub coordinator: NodeId,
    /// The cluster's incarnation. A recovery raises it, and may lose votes.
    pub incarnation: u32,
    /// The keys in all ranges.
    pub keys: Vec<(KeyspaceId, Key)>,
    /// Unless it is the default, it follows the step or the record.
    #[serde(skip)]
    pub reads: Reads,
}

/// The reads of a transaction, apart from its keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Reads {
    /// The spans of its conditions in all ranges. Each of their keys needs a vote.
    pub spans: Vec<(KeyspaceId, KeySpan)>,
    /// It has no writes, so any node may abort it in any range. It succeeds only if it commits in all.
    pub is_read_only: bool,
}

/// The state of a transaction in one range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Vote {
    /// Its keys are locked since the entry with this commit timestamp.
    Yes(CommitTimestamp),
    /// It has ended here.
    Decided(Outcome),
}

/// The end of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// Its writes have this version, and take effect at its time.
    Committed(WriteTime),
    /// It can no longer commit.
    Aborted(Abort),
}

/// The reason for a no. Indexes count over the whole transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Abort {
    /// This condition did not hold.
    Condition(u32),
    /// The sum of this write would have been out of bounds.
    Bound(u32),
    /// The key of this write is full.
    Full(u32),
    /// The type of the range's values has no such operation.
    InvalidOp,
    /// The range has reached a limit on its records.
    TooManyRecords,
    /// A node settled the transaction before the range had voted.
    Asked,
    /// One of its keyspaces was dropped.
    KeyspaceDropped,
    /// Another write has used the id.
    IdReused,
    /// The id is more than ten minutes old.
    IdExpired,
    /// The client has confirmed the reply to the id.
    IdRetired,
    /// It has committed in another range, but a recovery has lost this range's vote.
    Lost,
    /// Its spans have more than [`SPAN_ROWS_MAX`](crate::SPAN_ROWS_MAX) rows in the range.
    TooManyRows,
    /// They have at least this many bytes, which is above [`SPAN_BYTES_MAX`](crate::SPAN_BYTES_MAX).
    TooManyBytes(u64),
    /// This write would have moved a sum out of 64 bits.
    Overflow(u32),
    /// Its kept changes in the range would exceed [`TRANSACTION_KEPT_BYTES_MAX`](crate::TRANSACTION_KEPT_BYTES_MAX).
    TooManyChanges,
    /// This write adds to a register that holds no integer.
    NotInteger(u32),
}

impl Step {
    /// The keys that it names.
    pub fn keys(&self) -> Vec<&Key> {
        match self {
            Self::Commit(transaction) => transaction.keys().collect(),
            Self::Prepare(prepare) => prepare.part.keys().collect(),
            Self::Ask { keys, .. }
            | Self::Finish { keys, .. }
            | Self::Forget { keys, .. }
            | Self::EarlyFinish { keys, .. } => keys.iter().collect(),
        }
    }

    /// Whether all its keys and spans are in `bounds`.
    pub fn is_within(&self, bounds: &KeySpan) -> bool {
        let spans = match self {
            Self::Commit(transaction) => &transaction.spans(),
            Self::Prepare(prepare) => &prepare.part.spans(),
            Self::Ask { spans, .. }
            | Self::Finish { spans, .. }
            | Self::Forget { spans, .. }
            | Self::EarlyFinish { spans, .. } => spans,
        };
        spans.within(bounds) == *spans
            && self.keys().iter().all(|key| bounds.contains(key.as_bytes()))
    }

    /// Encodes the fields that serde skips. Empty if they have their defaults.
    pub fn suffix(&self) -> Vec<u8> {
        match self {
            Self::Prepare(prepare) if prepare.attempt.reads != Reads::default() => {
                codec::encode_between(&[], &prepare.attempt.reads, 0)
            }
            Self::Ask { spans, .. } | Self::Finish { spans, .. } | Self::Forget { spans, .. }
                if !spans.is_empty() =>
            {
                codec::encode_between(&[], spans, 0)
            }
            _ => Vec::new(),
        }
    }

    /// Restores the fields of a [suffix](Self::suffix).
    pub fn read_suffix(&mut self, suffix: &[u8]) -> Result<(), DecodeError> {
        match self {
            _ if suffix.is_empty() => {}
            Self::Commit(_) | Self::EarlyFinish { .. } => {
                return codec::decode_to_end(WHAT, suffix);
            }
            Self::Prepare(prepare) => prepare.attempt.reads = codec::decode_to_end(WHAT, suffix)?,
            Self::Ask { spans, .. } | Self::Finish { spans, .. } | Self::Forget { spans, .. } => {
                *spans = codec::decode_to_end(WHAT, suffix)?;
            }
        }
        Ok(())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let suffix = self.suffix();
        let mut bytes = codec::encode_between(&[], self, suffix.len());
        bytes.extend(suffix);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut step, suffix) = postcard::take_from_bytes::<Self>(bytes)
            .map_err(|error| DecodeError::Damaged { what: WHAT, message: error.to_string() })?;
        step.read_suffix(suffix)?;
        Ok(step)
    }

    /// The conditions and writes that it checks.
    pub(crate) fn into_part(self) -> Option<Transaction> {
        match self {
            Self::Commit(transaction) => Some(transaction),
            Self::Prepare(prepare) => Some(prepare.part),
            Self::Ask { .. }
            | Self::Finish { .. }
            | Self::Forget { .. }
            | Self::EarlyFinish { .. } => None,
        }
    }

    pub(crate) fn dropped(&self) -> Option<u64> {
        match self {
            Self::Prepare(prepare) => Some(prepare.dropped),
            Self::Ask { dropped, .. }
            | Self::Finish { dropped, .. }
            | Self::EarlyFinish { dropped, .. } => Some(*dropped),
            Self::Commit(_) | Self::Forget { .. } => None,
        }
    }
}

impl Attempt {
    /// Its keys, and then the first key of each span.
    pub fn first_keys(&self) -> impl Iterator<Item = (KeyspaceId, Key)> {
        let starts = self.reads.spans.iter().map(|(keyspace, span)| (*keyspace, first_key(span)));
        self.keys.iter().cloned().chain(starts)
    }

    /// Its keys in a range.
    pub(crate) fn keys_in<'a>(&'a self, meta: &'a RangeMeta) -> impl Iterator<Item = &'a Key> {
        self.keys.iter().filter(|(keyspace, key)| meta.holds(*keyspace, key)).map(|(_, key)| key)
    }

    /// The pieces of its spans in a range.
    pub(crate) fn spans_in(&self, meta: &RangeMeta) -> SpanSet {
        let spans = self.reads.spans.iter().filter(|(keyspace, _)| *keyspace == meta.keyspace);
        spans.filter_map(|(_, span)| span.intersection(&meta.span)).collect()
    }
}

impl Prepare {
    /// Whether its transaction has a key or a span in a range that this part does not name. The part must lie in that range.
    pub fn lacks_keys_in(&self, keyspace: KeyspaceId, range: &KeySpan) -> bool {
        let written = self.part.writes.iter().map(|write| &write.key);
        let named: BTreeSet<&Key> = self.part.checked_keys().chain(written).collect();
        let mut keys = self
            .attempt
            .keys
            .iter()
            .filter(|(of, key)| *of == keyspace && range.contains(key.as_bytes()));
        let spans = self.attempt.reads.spans.iter().filter(|(of, _)| *of == keyspace);
        let spans =
            SpanSet::from(Vec::from_iter(spans.filter_map(|(_, span)| span.intersection(range))));
        keys.any(|(_, key)| !named.contains(key)) || spans != self.part.spans().within(range)
    }

    /// Converts an index in the part to one in the whole transaction.
    pub(crate) fn renumber(&self, abort: Abort) -> Abort {
        let whole = |indexes: &[u32], index: u32| *indexes.get(index as usize).unwrap_or(&index);
        match abort {
            Abort::Condition(index) => Abort::Condition(whole(&self.condition_indexes, index)),
            Abort::Bound(index) => Abort::Bound(whole(&self.write_indexes, index)),
            Abort::Full(index) => Abort::Full(whole(&self.write_indexes, index)),
            Abort::Overflow(index) => Abort::Overflow(whole(&self.write_indexes, index)),
            Abort::NotInteger(index) => Abort::NotInteger(whole(&self.write_indexes, index)),
            other => other,
        }
    }
}

impl Outcome {
    /// The outcome that follows from the votes of all parts, if any does. `None` is a part that has not answered.
    pub fn decide(votes: impl IntoIterator<Item = Option<Vote>>) -> Option<Self> {
        let (mut highest, mut aborts, mut is_complete) = (None, Vec::new(), true);
        for vote in votes {
            match vote {
                // This outranks a no, which then comes from a range that has forgotten the transaction.
                Some(Vote::Decided(committed @ Self::Committed(_))) => return Some(committed),
                Some(Vote::Decided(Self::Aborted(abort))) => aborts.push(abort),
                Some(Vote::Yes(voted)) => highest = highest.max(Some(voted)),
                None => is_complete = false,
            }
        }
        let rank = |abort: &Abort| {
            (!abort.may_have_committed(), !abort.may_hide_commit(), *abort == Abort::Asked)
        };
        if let Some(abort) = aborts.into_iter().min_by_key(rank) {
            return Some(Self::Aborted(abort));
        }
        let highest = highest.filter(|_| is_complete)?;
        let decided = CommitTimestamp { time: highest.time.next(), ..highest };
        Some(Self::Committed(WriteTime::of_log_write(decided, 0)))
    }
}

impl Abort {
    /// Whether an earlier attempt may have committed, although this range no longer knows.
    pub fn may_have_committed(self) -> bool {
        matches!(self, Self::IdExpired | Self::IdRetired | Self::Lost)
    }

    /// Like [`Self::may_have_committed`], but includes an attempt with another fingerprint. A retry has a new
    /// fingerprint once one of its keyspaces is recreated.
    pub fn may_hide_commit(self) -> bool {
        self.may_have_committed() || self == Self::IdReused
    }
}
