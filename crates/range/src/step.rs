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

use latitude_types::{CommitTimestamp, Key, KeyspaceId, NodeId, WriteTime};
use serde::{Deserialize, Serialize};

use crate::command::Transaction;

/// One step in one range. The range must have all of its [keys](Self::keys).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Checks and applies a whole transaction, without locks.
    Commit(Transaction),
    /// Checks the range's part, and votes.
    Prepare(Box<Prepare>),
    /// Returns the vote. If there is none, it stores a no.
    Ask {
        /// The transaction's keys in the range.
        keys: Vec<Key>,
        /// See [`Prepare::dropped`].
        dropped: u64,
    },
    /// Applies or discards the prepared writes, and unlocks the keys. Its operation has the dependencies of all votes.
    Finish {
        /// The transaction's keys in the range.
        keys: Vec<Key>,
        /// See [`Prepare::dropped`].
        dropped: u64,
        /// The outcome that follows from the votes.
        outcome: Outcome,
    },
    /// Deletes a committed record. All ranges must have finished.
    Forget {
        /// The transaction's keys in the range.
        keys: Vec<Key>,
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
}

impl Step {
    /// The keys that it names.
    pub fn keys(&self) -> Vec<&Key> {
        match self {
            Self::Commit(transaction) => transaction.keys().collect(),
            Self::Prepare(prepare) => prepare.part.keys().collect(),
            Self::Ask { keys, .. } | Self::Finish { keys, .. } | Self::Forget { keys } => {
                keys.iter().collect()
            }
        }
    }

    /// The conditions and writes that it checks.
    pub(crate) fn into_part(self) -> Option<Transaction> {
        match self {
            Self::Commit(transaction) => Some(transaction),
            Self::Prepare(prepare) => Some(prepare.part),
            Self::Ask { .. } | Self::Finish { .. } | Self::Forget { .. } => None,
        }
    }

    pub(crate) fn dropped(&self) -> Option<u64> {
        match self {
            Self::Prepare(prepare) => Some(prepare.dropped),
            Self::Ask { dropped, .. } | Self::Finish { dropped, .. } => Some(*dropped),
            Self::Commit(_) | Self::Forget { .. } => None,
        }
    }
}

impl Prepare {
    /// Converts an index in the part to one in the whole transaction.
    pub(crate) fn renumber(&self, abort: Abort) -> Abort {
        let whole = |indexes: &[u32], index: u32| *indexes.get(index as usize).unwrap_or(&index);
        match abort {
            Abort::Condition(index) => Abort::Condition(whole(&self.condition_indexes, index)),
            Abort::Bound(index) => Abort::Bound(whole(&self.write_indexes, index)),
            Abort::Full(index) => Abort::Full(whole(&self.write_indexes, index)),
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
