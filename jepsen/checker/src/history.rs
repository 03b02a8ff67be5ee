//! The requests and replies of clients as JSON lines, with one event per line.
//!
//! ```text
//!   {"index":0,"type":"invoke","process":3,"time":12,"f":"txn","value":[["r","k7",null]]}
//!   {"index":1,"type":"ok",    "process":3,"time":19,"f":"txn","value":[["r","k7",5]]}
//!
//!   line 1 ──invoke──┐                    one Operation: invoked on line 1,
//!   line 2 ──ok──────┘                    returned on line 2, saw 5
//! ```
//!
//! Every constructor of a [`History`] checks these invariants:
//! - The line order is the clock: one recorder wrote both lines of every operation under one lock. `index`
//!   increases from line to line. It may have gaps, so the lines of a single key are also a valid history.
//! - A process is one session, and has at most one operation in flight. After an `info`, which means that the
//!   outcome is unknown, the process number is never used again.
//! - A completion repeats the invoked micro-operations, with the results of reads filled in.

mod event;
mod format;
mod micro_op;
mod operation;
mod sessions;

use std::io::{self, BufRead, Write};

pub use event::{Body, Event, Extras, Phase, Version};
pub use micro_op::{MicroOp, Value};
pub use operation::{Operation, Outcome};
pub(crate) use sessions::Sessions;

/// The `f` of an ordinary client event.
pub const TRANSACTION: &str = "txn";
/// The `f` of a `fail` whose conditional write certainly saw an unexpected value, or whose bounded addition
/// would certainly have exceeded its bounds.
pub const CAS_MISMATCH: &str = "cas-mismatch";

/// A valid history. Event `i` is line `i + 1`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct History {
    events: Vec<Event>,
}

impl History {
    /// Validates events, which must be in the order in which they happened.
    pub fn new(events: Vec<Event>) -> Result<Self, HistoryError> {
        let mut sessions = Sessions::default();
        for (at, event) in events.iter().enumerate() {
            sessions.step(at + 1, event)?;
        }
        Ok(Self { events })
    }

    /// Reads JSON lines until the end of the input.
    pub fn read(input: impl BufRead) -> Result<Self, HistoryError> {
        let mut events = Vec::new();
        for (at, line) in input.lines().enumerate() {
            let number = at + 1;
            let line = line.map_err(|source| HistoryError::Unreadable { line: number, source })?;
            let event = serde_json::from_str(&line)
                .map_err(|source| HistoryError::Malformed { line: number, source })?;
            events.push(event);
        }
        Self::new(events)
    }

    /// Writes JSON lines that [`History::read`] parses back into the same history.
    pub fn write(&self, mut output: impl Write) -> io::Result<()> {
        self.events.iter().try_for_each(|event| event.write_line(&mut output))
    }

    /// The events, in line order.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// The client operations, in invocation order.
    pub fn operations(&self) -> Vec<Operation> {
        operation::pair(&self.events)
    }
}

/// Why the input is not a valid history. Each error has the line on which it was detected.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The line could not be read, or is not UTF-8.
    #[error("line {line}: {source}")]
    Unreadable {
        /// The line number, from 1.
        line: usize,
        /// The I/O error.
        source: io::Error,
    },
    /// The line is not a valid event.
    #[error("line {line}: not an event: {source}")]
    Malformed {
        /// The line number, from 1.
        line: usize,
        /// The parse error.
        source: serde_json::Error,
    },
    /// `index` did not increase, because lines were reordered or two histories were concatenated.
    #[error("line {line}: index {index} follows index {previous}")]
    OutOfOrder {
        /// The line number, from 1.
        line: usize,
        /// The index of this line.
        index: u64,
        /// The index of the previous line.
        previous: u64,
    },
    /// An event has no micro-operations.
    #[error("line {line}: the event has no micro-operations")]
    Empty {
        /// The line number, from 1.
        line: usize,
    },
    /// An invocation already has the result of its read.
    #[error("line {line}: the value of a read must be null in its invocation")]
    ResultInInvoke {
        /// The line number, from 1.
        line: usize,
    },
    /// A process invoked an operation while it had another in flight.
    #[error("line {line}: process {process} has not completed its operation from line {open}")]
    StillOpen {
        /// The line number, from 1.
        line: usize,
        /// The process.
        process: u64,
        /// The invocation line of the operation in flight.
        open: usize,
    },
    /// A completion has no matching invocation.
    #[error("line {line}: process {process} has no operation in flight to complete")]
    NothingOpen {
        /// The line number, from 1.
        line: usize,
        /// The process.
        process: u64,
    },
    /// A completion has different micro-operations from its invocation.
    #[error("line {line}: the completion does not match the invocation on line {open}")]
    OtherOperation {
        /// The line number, from 1.
        line: usize,
        /// The invocation line of the operation in flight.
        open: usize,
    },
    /// A process number was reused after its `info`.
    #[error("line {line}: process {process} cannot be reused after its `info` on line {retired}")]
    Retired {
        /// The line number, from 1.
        line: usize,
        /// The process.
        process: u64,
        /// The line of its `info`.
        retired: usize,
    },
}

impl HistoryError {
    /// The line at which the error was found, counted from 1.
    pub fn line(&self) -> usize {
        match self {
            Self::Unreadable { line, .. }
            | Self::Malformed { line, .. }
            | Self::OutOfOrder { line, .. }
            | Self::Empty { line }
            | Self::ResultInInvoke { line }
            | Self::StillOpen { line, .. }
            | Self::NothingOpen { line, .. }
            | Self::OtherOperation { line, .. }
            | Self::Retired { line, .. } => *line,
        }
    }
}

#[cfg(test)]
mod tests;
