//! The results of operations.

use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason, Result, WriteTime};

use crate::model::operation::Operation;
use crate::model::receipt::Receipt;
use crate::model::typed::{AddOutcome, Held, TypedValue};

/// The result of an operation, with details of how it was served.
#[derive(Debug, Clone, PartialEq)]
pub struct Answer<T> {
    /// The result.
    pub value: T,
    /// How the request was served. `None` with [`ReceiptDetail::None`](crate::ReceiptDetail::None).
    pub receipt: Option<Receipt>,
    /// The opaque session token of the reply; for a scan, of the last reply. A [`Session`] merges it
    /// automatically. Empty if the request had neither a session nor a receipt, or hit a cache.
    ///
    /// [`Session`]: crate::Session
    pub token: Bytes,
    /// The number of attempts, including the successful one. For a scan, the total over all ranges.
    pub attempts: u32,
    /// The total time of the operation, including retries.
    pub latency: Duration,
}

impl<T> Answer<T> {
    /// The answer to a read of no keys.
    pub(crate) fn without_request(value: T) -> Self {
        Self { value, receipt: None, token: Bytes::new(), attempts: 0, latency: Duration::ZERO }
    }

    /// Applies a function to the result and keeps the other fields.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Answer<U> {
        Answer {
            value: change(self.value),
            receipt: self.receipt,
            token: self.token,
            attempts: self.attempts,
            latency: self.latency,
        }
    }

    pub(crate) fn try_map<U>(self, change: impl FnOnce(T) -> Result<U>) -> Result<Answer<U>> {
        let Self { value, receipt, token, attempts, latency } = self;
        Ok(Answer { value: change(value)?, receipt, token, attempts, latency })
    }
}

/// The value of a register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Value {
    /// The stored bytes.
    pub bytes: Bytes,
    /// The version of the value. Pass it to [`Expected::Version`](crate::Expected::Version) for a
    /// compare-and-set.
    pub version: WriteTime,
}

/// The result of a compare-and-set. A mismatch is a result, not an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CasOutcome {
    /// The condition held, and the write was applied.
    Applied {
        /// The version written.
        version: WriteTime,
    },
    /// The condition did not hold, and nothing was written.
    Mismatch {
        /// The current version, or `None` if the key does not exist.
        found: Option<WriteTime>,
    },
}

impl CasOutcome {
    /// Whether the new value was written.
    pub fn is_applied(&self) -> bool {
        matches!(self, Self::Applied { .. })
    }
}

/// The result of one operation in a batch. The variant depends on the operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The result of a get in a register keyspace. `None` if the key does not exist.
    Got(Option<Value>),
    /// The result of a get in a keyspace of any other type.
    GotTyped(Held),
    /// The result of a compare-and-set.
    Compared(CasOutcome),
    /// The result of a counter add, with or without bounds.
    Added(AddOutcome),
    /// The version written by any other write.
    Written(WriteTime),
}

impl Outcome {
    /// Parses a reply. A reply that does not match its operation is a server bug, and leaves the outcome of a
    /// write unknown.
    pub(crate) fn from_wire(
        operation: &Operation,
        result: Option<v1::reply::Result>,
    ) -> Result<Self> {
        use v1::reply::Result as Wire;
        let parsed = match operation {
            Operation::Get { .. } => match result {
                Some(Wire::Get(result)) => Self::of_get(result),
                _ => None,
            },
            Operation::CompareAndSet { .. } => match result {
                Some(Wire::CompareAndSet(result)) => Self::of_comparison(&result),
                _ => None,
            },
            Operation::Add { .. } | Operation::AddWithin { .. } => match result {
                Some(Wire::CounterAdd(result)) => {
                    AddOutcome::from_wire(result).ok().map(Self::Added)
                }
                _ => None,
            },
            Operation::Put { .. }
            | Operation::Delete { .. }
            | Operation::PutSibling { .. }
            | Operation::DeleteSiblings { .. }
            | Operation::Reset { .. }
            | Operation::SetAdd { .. }
            | Operation::SetRemove { .. }
            | Operation::MapPut { .. }
            | Operation::MapRemove { .. }
            | Operation::Enable { .. }
            | Operation::Disable { .. } => match result {
                Some(Wire::Write(v1::WriteResult { version: Some(version) })) => {
                    WriteTime::from_wire(&version).ok().map(Self::Written)
                }
                _ => None,
            },
        };
        parsed.ok_or_else(|| unexpected_reply(operation.name(), operation.is_write()))
    }

    /// The result of a get that has found this.
    pub(crate) fn of_held(held: Held) -> Self {
        match held {
            Held { value: TypedValue::Register(bytes), version } => {
                Self::Got(bytes.zip(version).map(|(bytes, version)| Value { bytes, version }))
            }
            typed => Self::GotTyped(typed),
        }
    }

    fn of_get(result: v1::GetResult) -> Option<Self> {
        if result.typed.is_some() {
            return Held::from_wire(result).ok().map(Self::GotTyped);
        }
        let Some(bytes) = result.value else { return Some(Self::Got(None)) };
        let version = WriteTime::from_wire(&result.version?).ok()?;
        Some(Self::Got(Some(Value { bytes, version })))
    }

    fn of_comparison(result: &v1::CompareAndSetResult) -> Option<Self> {
        let version = result.version.as_ref().map(WriteTime::from_wire).transpose().ok()?;
        Some(Self::Compared(if result.applied {
            CasOutcome::Applied { version: version? }
        } else {
            CasOutcome::Mismatch { found: version }
        }))
    }
}

/// The error for a reply that does not match its operation.
pub(crate) fn unexpected_reply(operation: &str, write: bool) -> Error {
    let message =
        format!("the server's reply does not match the {operation} request: report this bug");
    if write {
        Error::unknown(Reason::Internal, message)
    } else {
        Error::new(Reason::Internal, message)
    }
}
