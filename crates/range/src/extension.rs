//! Optional data of an operation, a delta or a row. Extensions are must-understand: a replica stops at a kind
//! that it does not know.

use std::time::Duration;

use bytes::Bytes;
use latitude_types::{Timestamp, WriteTime};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::command::Transaction;
use crate::decision::Decision;
use crate::lives::Head;
use crate::span_report::SpanReport;
use crate::step::Step;

/// In an operation or a delta: the TTL in milliseconds, as 8 big-endian bytes.
pub(crate) const TTL: u16 = 16;
/// In a row: the timestamp at which the key expires, as 8 big-endian bytes.
pub(crate) const EXPIRY: u16 = 17;
/// In an operation: a [`Transaction`].
pub(crate) const TRANSACTION: u16 = 18;
/// In an operation: a hash of the client's command, as 8 big-endian bytes.
pub(crate) const FINGERPRINT: u16 = 19;
/// In the row of a register, or its tombstone: the [`WriteTime`] of the touch that decided its expiry.
pub(crate) const TOUCHED: u16 = 20;
/// In an operation: a [`Step`].
pub(crate) const STEP: u16 = 21;
/// In a finished row that a reader has merged with deltas: its last change, as 8 big-endian bytes. Never stored.
pub(crate) const CHANGED: u16 = 22;
/// In an operation: the tag of a request that claims its client id, as 8 big-endian bytes.
pub(crate) const CLAIM: u16 = 23;
/// In an operation with a Commit or a Prepare: a [`SpanReport`].
pub(crate) const SPAN_REPORT: u16 = 24;
/// In an operation with adds: apply must keep their sums within 64 bits. It has no body.
pub(crate) const SUM_LIMIT: u16 = 25;
/// In an operation on a lock: apply must store [`RENEWED`]. It has no body.
pub(crate) const TIMED_LOCK: u16 = 26;
/// In the row of a lock: the timestamp of the entry that last took or renewed it, as 8 big-endian bytes.
pub(crate) const RENEWED: u16 = 27;
/// In the row of any type but a register: the start of its [life](crate::lives), and its hidden lives.
pub(crate) const LIVES: u16 = 28;
/// In a delta: a [`Decision`].
pub(crate) const DECISION: u16 = 29;

/// Data that an operation, a delta or a row may have in addition to its fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Extension {
    /// The kind.
    pub kind: u16,
    /// Its content.
    pub body: Bytes,
}

impl Extension {
    /// The TTL of a write.
    pub fn ttl(ttl: Duration) -> Self {
        Self::of_number(TTL, ttl.as_millis() as u64)
    }

    /// The expiry of a row.
    pub fn expiry(expires: Timestamp) -> Self {
        Self::of_number(EXPIRY, expires.0)
    }

    /// The conditions and writes of an [`Op::Transact`](crate::Op::Transact).
    pub fn transaction(transaction: &Transaction) -> Self {
        Self { kind: TRANSACTION, body: codec::encode_between(&[], transaction, 0).into() }
    }

    /// The step of an [`Op::Transact`](crate::Op::Transact) that belongs to a transaction on any keys.
    pub fn step(step: &Step) -> Self {
        Self { kind: STEP, body: step.encode().into() }
    }

    /// The fingerprint of a log write, which distinguishes a retry from another write with the same id.
    pub fn fingerprint(fingerprint: u64) -> Self {
        Self::of_number(FINGERPRINT, fingerprint)
    }

    /// Reserves the client id of a log write for the request with this tag.
    pub fn claim(tag: u64) -> Self {
        Self::of_number(CLAIM, tag)
    }

    /// Makes apply reject an operation if one of its adds [overflows](crate::Content::overflows). The entry carries
    /// this rule, so all replicas agree on it, and earlier entries keep their effect.
    pub fn sum_limit() -> Self {
        Self { kind: SUM_LIMIT, body: Bytes::new() }
    }

    /// The content of a delta with [`Op::Transact`](crate::Op::Transact).
    pub fn decision(decision: Decision) -> Self {
        Self { kind: DECISION, body: codec::encode_between(&[], &decision, 0).into() }
    }

    pub(crate) fn span_report(report: &SpanReport) -> Self {
        Self { kind: SPAN_REPORT, body: codec::encode_between(&[], report, 0).into() }
    }

    pub(crate) fn touched(time: WriteTime) -> Self {
        Self { kind: TOUCHED, body: codec::encode_between(&[], &time, 0).into() }
    }

    pub(crate) fn changed(time: Timestamp) -> Self {
        Self::of_number(CHANGED, time.0)
    }

    pub(crate) fn of_number(kind: u16, number: u64) -> Self {
        Self { kind, body: Bytes::copy_from_slice(&number.to_be_bytes()) }
    }

    fn number(&self) -> Option<u64> {
        self.body[..].try_into().ok().map(u64::from_be_bytes)
    }
}

/// Checks that the extensions of `what` have only the `known` kinds, and numbers where they need them.
pub(crate) fn check(
    what: &'static str,
    extensions: &[Extension],
    known: &[u16],
) -> Result<(), DecodeError> {
    for extension in extensions {
        let kind = extension.kind;
        if !known.contains(&kind) {
            return Err(DecodeError::Extension { what, kind });
        }
        if kind == TOUCHED {
            codec::decode_to_end::<WriteTime>(what, &extension.body)?;
        } else if kind == DECISION {
            codec::decode_to_end::<Decision>(what, &extension.body)?;
        } else if kind == LIVES {
            Head::decode(&extension.body)?;
        } else if !matches!(kind, TRANSACTION | STEP | SPAN_REPORT | SUM_LIMIT | TIMED_LOCK)
            && extension.number().is_none()
        {
            let message = format!("its extension {kind} does not have 8 bytes");
            return Err(DecodeError::Damaged { what, message });
        }
    }
    Ok(())
}

/// The number in the extension of this kind.
pub(crate) fn number(extensions: &[Extension], kind: u16) -> Option<u64> {
    extensions.iter().find(|extension| extension.kind == kind)?.number()
}

/// The time of the touch among the extensions.
pub(crate) fn touched(extensions: &[Extension]) -> Option<WriteTime> {
    postcard::from_bytes(&extensions.iter().find(|extension| extension.kind == TOUCHED)?.body).ok()
}

/// The decision among the extensions.
pub(crate) fn decision(extensions: &[Extension]) -> Option<Decision> {
    postcard::from_bytes(&extensions.iter().find(|extension| extension.kind == DECISION)?.body).ok()
}

/// The transaction among the extensions.
pub(crate) fn transaction(extensions: &[Extension]) -> Result<Option<Transaction>, DecodeError> {
    let found = extensions.iter().find(|extension| extension.kind == TRANSACTION);
    found.map(|extension| codec::decode_to_end("transaction", &extension.body)).transpose()
}

/// The step among the extensions.
pub(crate) fn step(extensions: &[Extension]) -> Result<Option<Step>, DecodeError> {
    let found = extensions.iter().find(|extension| extension.kind == STEP);
    found.map(|extension| Step::decode(&extension.body)).transpose()
}

/// The report of a walk among the extensions.
pub(crate) fn span_report(extensions: &[Extension]) -> Result<Option<SpanReport>, DecodeError> {
    let found = extensions.iter().find(|extension| extension.kind == SPAN_REPORT);
    found.map(|extension| codec::decode_to_end("span report", &extension.body)).transpose()
}

/// The approximate size of extensions, in bytes.
pub(crate) fn size(extensions: &[Extension]) -> usize {
    extensions.iter().map(|extension| size_of::<Extension>() + extension.body.len()).sum()
}
