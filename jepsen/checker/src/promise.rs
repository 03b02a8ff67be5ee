//! The verdicts of the checkers for single guarantees: counters, sets, durability, convergence and sessions.

use std::fmt;

use crate::history::Operation;
use crate::{CitedOperation, Counts, Violation};

/// The verdict on a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The guarantee holds.
    Kept,
    /// The guarantee is violated.
    Violation(Violation),
    /// The history could not be checked.
    Unknown(UnknownReason),
}

/// Why a history could not be checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UnknownReason {
    /// The operation does not belong to the checked type, or has several micro-operations.
    NotOfType {
        /// The line of its invocation.
        line: usize,
        /// The operation as text.
        text: String,
    },
    /// An unknown level.
    Level {
        /// The line of its invocation.
        line: usize,
        /// The requested level.
        level: String,
    },
    /// Two writes of a key wrote the same value, so it is unknown which one a read saw.
    WrittenTwice {
        /// The key.
        key: String,
        /// The lines of the two invocations.
        lines: (usize, usize),
    },
    /// The history has no final reads, which are sent after all faults have healed.
    NoFinalReads,
    /// A key that was used has no final read, or none on this node.
    MissingFinalRead {
        /// The key.
        key: String,
        /// The node that lacks the read, if other nodes have one.
        node: Option<String>,
    },
    /// A write began after the first final read.
    WriteAfterFinalRead {
        /// The line of its invocation.
        line: usize,
    },
}

/// A verdict, with the size of the checked history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// The numbers of operations and keys.
    pub counts: Counts,
}

impl Report {
    pub(crate) fn new(operations: &[Operation], checked: Result<(), Failure>) -> Self {
        let verdict = match checked {
            Ok(()) => Verdict::Kept,
            Err(Failure::Violation(violation)) => Verdict::Violation(*violation),
            Err(Failure::UnknownReason(doubt)) => Verdict::Unknown(doubt),
        };
        Self { verdict, counts: Counts::of(operations) }
    }
}

/// Why a checker stopped.
#[derive(Debug)]
pub(crate) enum Failure {
    Violation(Box<Violation>),
    UnknownReason(UnknownReason),
}

impl From<Violation> for Failure {
    fn from(violation: Violation) -> Self {
        Self::Violation(Box::new(violation))
    }
}

impl From<UnknownReason> for Failure {
    fn from(doubt: UnknownReason) -> Self {
        Self::UnknownReason(doubt)
    }
}

impl UnknownReason {
    pub(crate) fn of_type(operation: &Operation) -> Self {
        Self::NotOfType {
            line: operation.invoke_line,
            text: CitedOperation::across(operation).text,
        }
    }

    pub(crate) fn level(operation: &Operation, level: &str) -> Self {
        Self::Level { line: operation.invoke_line, level: level.to_owned() }
    }
}

/// Builds a violation that cites operations on one key, in invocation order and without duplicates.
pub(crate) fn violation(rule: &'static str, operations: &[&Operation], why: String) -> Violation {
    let key = operations[0].micro_ops[0].key().to_owned();
    let mut cited: Vec<_> = operations.iter().map(|op| CitedOperation::new(&key, op)).collect();
    cited.sort();
    cited.dedup();
    Violation { key, rule, operations: cited, why }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kept => f.write_str("kept"),
            Self::Violation(violation) => write!(f, "broken\n{violation}"),
            Self::Unknown(doubt) => write!(f, "unknown\n{doubt}"),
        }
    }
}

impl fmt::Display for UnknownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotOfType { line, text } => {
                write!(f, "line {line}: `{text}` is not a single operation of the checked type")
            }
            Self::Level { line, level } => {
                write!(f, "line {line}: unknown consistency level {level}")
            }
            Self::WrittenTwice { key, lines: (one, other) } => write!(
                f,
                "key {key}: lines {one} and {other} wrote the same value, so it is unknown which write a read saw"
            ),
            Self::NoFinalReads => f.write_str("there are no final reads"),
            Self::MissingFinalRead { key, node: None } => write!(f, "key {key} has no final read"),
            Self::MissingFinalRead { key, node: Some(node) } => {
                write!(f, "key {key} has no final read on {node}")
            }
            Self::WriteAfterFinalRead { line } => {
                write!(f, "line {line}: a write began after the first final read")
            }
        }
    }
}
