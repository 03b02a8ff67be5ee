//! One line of a history.

use serde::{Deserialize, Serialize};

use super::MicroOp;

/// An event, as the recorder saw it.
#[derive(Clone, PartialEq, Debug)]
pub struct Event {
    /// Increases from line to line.
    pub index: u64,
    /// The harness's monotonic time in nanoseconds. It is only informational: checkers use the line order as
    /// the clock.
    pub time_nanos: u64,
    /// For a client, `txn` or the reason for a failure. For the nemesis, the name of the fault.
    pub f: String,
    /// The client or the nemesis, and the details.
    pub body: Body,
}

/// The source of an event, and its details.
#[derive(Clone, PartialEq, Debug)]
pub enum Body {
    /// A client's operation began or ended.
    Client {
        /// The session.
        process: u64,
        /// The invocation, or the type of completion.
        phase: Phase,
        /// The micro-operations, in order. Reads have results only in an `ok`.
        micro_ops: Vec<MicroOp>,
        /// Optional details.
        extras: Extras,
    },
    /// A fault was injected or healed.
    Nemesis {
        /// Free-form details.
        value: serde_json::Value,
    },
}

/// The `type` of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The client sent the request.
    Invoke,
    /// The operation certainly took effect.
    Ok,
    /// The operation certainly had no effect, and never will.
    Fail,
    /// The outcome is unknown: the operation may have taken effect, or may do so later or never.
    Info,
}

/// Optional details of an operation. A value in the completion overrides the one in the invocation.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Extras {
    /// The node that received the request, or the node that replied.
    pub node: Option<String>,
    /// The requested consistency level.
    pub level: Option<String>,
    /// The version of the key that was read or written.
    pub version: Option<Version>,
    /// How many times the client retried the operation.
    pub retry: Option<u32>,
    /// The process whose session token this one took over.
    pub token_from: Option<u64>,
    /// The server's receipt for the write, in free form.
    pub receipt: Option<serde_json::Value>,
    /// Whether this is a final read, sent after every fault had healed.
    pub is_final: bool,
    /// Whether a node may have been unreachable meanwhile. A strict read or a condition may then miss a cause.
    pub in_outage: bool,
    /// Whether an upgrade was unfinished. A read of the log may then miss a local write that its session has only read.
    pub in_upgrade: bool,
}

impl Extras {
    /// Merges both; values of `later` take precedence.
    pub(crate) fn overlaid(&self, later: &Self) -> Self {
        let (early, late) = (self.clone(), later.clone());
        Self {
            node: late.node.or(early.node),
            level: late.level.or(early.level),
            version: late.version.or(early.version),
            retry: late.retry.or(early.retry),
            token_from: late.token_from.or(early.token_from),
            receipt: late.receipt.or(early.receipt),
            is_final: late.is_final || early.is_final,
            in_outage: late.in_outage || early.in_outage,
            in_upgrade: late.in_upgrade || early.in_upgrade,
        }
    }
}

/// A position in the order of a key's versions. A log index or an origin timestamp is one number. A commit
/// timestamp is two: its time and its node. Versions compare lexicographically.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(from = "VersionForm", into = "VersionForm")]
pub struct Version(pub Vec<u64>);

/// The JSON form of a version: a single number, or an array of numbers.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum VersionForm {
    One(u64),
    Several(Vec<u64>),
}

impl From<VersionForm> for Version {
    fn from(form: VersionForm) -> Self {
        match form {
            VersionForm::One(number) => Self(vec![number]),
            VersionForm::Several(numbers) => Self(numbers),
        }
    }
}

impl From<Version> for VersionForm {
    fn from(Version(numbers): Version) -> Self {
        match numbers[..] {
            [number] => Self::One(number),
            _ => Self::Several(numbers),
        }
    }
}

impl From<u64> for Version {
    fn from(number: u64) -> Self {
        Self(vec![number])
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (at, number) in self.0.iter().enumerate() {
            write!(f, "{}{number}", if at == 0 { "" } else { "." })?;
        }
        Ok(())
    }
}
