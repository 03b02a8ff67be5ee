//! The results of applying an entry: a write's result, its refusal, or the failure of the replica.

use latitude_crdt::CONTENT_LEN_MAX;
use latitude_types::{Error, OperationId, RangeId, Reason, WriteTime};
use serde::{Deserialize, Serialize};

use crate::codec::DecodeError;
use crate::kept::TRANSACTION_KEPT_BYTES_MAX;
use crate::step::Vote;

/// The result of a log write.
///
/// The order of the variants is part of the stored format: add new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriteResult {
    /// The key was written or deleted.
    Written {
        /// The new version.
        version: WriteTime,
    },
    /// The condition did not hold.
    Mismatch {
        /// The key's current version, if the key exists.
        found: Option<WriteTime>,
    },
    /// The sum would have been out of bounds.
    OutOfBounds {
        /// The current sum.
        found: i64,
    },
    /// The amount was added to the counter or the register.
    Added {
        /// The new version.
        version: WriteTime,
        /// The new sum. With a [sum limit](crate::Extension::sum_limit), an add that leaves it beyond 64 bits
        /// returns [`Self::Written`] instead. Without one, it is clamped.
        sum: i64,
    },
    /// A condition of a transaction did not hold.
    Failed {
        /// Its index.
        condition: u32,
    },
    /// An edit with a report was written, or a transaction with such edits.
    Edited {
        /// The new version.
        version: WriteTime,
        /// Whether each of their names existed before.
        existed: Vec<bool>,
    },
    /// The state of a transaction in the range, after one of its steps.
    Vote(Vote),
    /// An add would have moved a sum out of 64 bits, or has violated a bound of a sum that is beyond them. Unlike a
    /// refusal this is stored, so that a late copy cannot take effect after the client has seen the error.
    Overflow {
        /// Its index among the writes of a transaction, otherwise 0.
        write: u32,
    },
    /// An add has found a register that holds no integer. It is stored like [`Self::Overflow`].
    NotInteger {
        /// Its index among the writes of a transaction, otherwise 0.
        write: u32,
    },
}

/// The reason why an operation had no effect. The log alone decides this, so all replicas agree.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The entry's commit timestamp is not above the last one (INV-3): propose again with a new commit timestamp.
    StaleTimestamp,
    /// The key is not in the range at the entry's log position.
    Moved,
    /// The entry belongs to another keyspace.
    KeyspaceChanged,
    /// The id's birth is more than ten minutes before the commit timestamp.
    IdExpired,
    /// The id's birth is after the commit timestamp.
    IdFromFuture,
    /// The client has confirmed the reply to this id, so its result was dropped.
    IdRetired,
    /// Another write has used the id.
    IdReused,
    /// Local writes that the operation needs in the base are not folded yet.
    NotFolded,
    /// The type of the range's values has no such operation.
    InvalidOp,
    /// The key is full.
    Full,
    /// The lock may have had another holder in this entry, with the same fence: propose again.
    FenceInUse,
    /// This transaction has locked one of the keys: propose again after its Finish.
    Locked(OperationId),
    /// The transaction's record has had a step from a node that knows of more dropped keyspaces.
    StaleDirectory,
    /// An early Finish has found no yes vote of a transaction with writes.
    NotPrepared,
    /// The base is frozen for a merge: propose again once that has ended.
    Frozen,
    /// The entry has kept too many bytes of changes: propose again.
    EntryFull,
    /// The kept changes of a transaction would be too large.
    TooManyChanges,
}

impl Refusal {
    /// Converts the refusal into a client's error.
    pub fn into_error(self) -> Error {
        match self {
            Self::StaleTimestamp | Self::FenceInUse => Error::new(
                Reason::LeaderChanged,
                "the write was not applied because its commit timestamp is out of order: retry",
            ),
            Self::EntryFull => Error::new(
                Reason::LeaderChanged,
                "the write was not applied because its log entry has changed too many large values: retry",
            ),
            Self::TooManyChanges => Error::new(
                Reason::BatchTooLarge,
                format!(
                    "the keyspace keeps its changes, and the old and new values of the transaction exceed \
                     {TRANSACTION_KEPT_BYTES_MAX} bytes in one range: divide it"
                ),
            )
            .with_remedy(),
            Self::Locked(_) => Error::new(
                Reason::DeadlineExceeded,
                "the write was not applied because an open transaction has locked its key: retry, and see \
                 `latitude admin transactions` if this lasts",
            ),
            Self::StaleDirectory => Error::new(
                Reason::LeaderChanged,
                "a keyspace was dropped while the transaction was open: retry",
            ),
            // No client receives this error, and the coordinator does not retry it.
            Self::NotPrepared => Error::new(
                Reason::LockLost,
                "the transaction has no lock in the range that an early Finish should release",
            ),
            Self::Frozen => Error::new(
                Reason::RangeFrozen,
                "the range is merging with its neighbour, and accepts no log write for a moment: retry",
            ),
            Self::Moved => Error::new(
                Reason::RangeMoved,
                "the key moved to another range: refresh the range map and retry",
            ),
            Self::KeyspaceChanged => Error::new(
                Reason::KeyspaceChanged,
                "the keyspace was dropped or recreated after the request was routed",
            ),
            // An earlier copy may have taken effect. The range cannot know, which is why it refuses this one.
            Self::IdExpired => Error::unknown(
                Reason::IdExpired,
                "the write's id is more than ten minutes old, so it is unknown whether an earlier \
                 copy took effect: read the key, and write again with a new id if it did not",
            ),
            Self::IdFromFuture => Error::new(
                Reason::IdFromFuture,
                "the write id's birth is ahead of the cluster's clock: derive births from the clock in replies",
            ),
            Self::IdReused => Error::new(
                Reason::IdReused,
                "the write was not applied because another write has used its id: two processes share a \
                 client id, as after a fork. Write again with a new client id",
            ),
            Self::NotFolded => Error::new(
                Reason::NotFolded,
                "the session's local writes are not folded into the range's log yet: retry",
            ),
            Self::Full => Error::new(
                Reason::ValueTooLarge,
                format!(
                    "the key already holds more than {CONTENT_LEN_MAX} bytes: remove some elements, or \
                     spread them over several keys"
                ),
            ),
            Self::InvalidOp => Error::new(
                Reason::TypeMismatch,
                "the keyspace's value type does not support this operation",
            ),
            // The result was dropped, so it is unknown whether the write happened or was refused.
            Self::IdRetired => Error::unknown(
                Reason::IdRetired,
                "the client already confirmed the reply to this write id, so its result was dropped",
            ),
        }
    }
}

/// Applying failed for a reason outside of the log. This replica must stop, or it would diverge from the
/// others.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The store failed.
    #[error(transparent)]
    Storage(#[from] latitude_storage::Error),
    /// The log or the base has data that this version cannot read.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The entry uses a feature that this version does not know.
    #[error("the entry uses {0}, which this version does not support")]
    Unsupported(&'static str),
    /// The base has no such range.
    #[error("the store holds no base of range {0}")]
    Missing(RangeId),
}
