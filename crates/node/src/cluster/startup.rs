//! The phases of a node's start.

use std::time::Duration;

use latitude_types::{Error, Reason};

/// How long a request waits for a node that begins. Clients give up on a node that is silent for a second.
pub(crate) const BEGINS_WITHIN: Duration = Duration::from_millis(600);

/// When to ask again a node that is about to serve.
const TRY_AGAIN: Duration = Duration::from_millis(100);

/// What a node does before it serves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum StartupPhase {
    /// It opens what its store holds.
    Opening,
    /// Its clock must not give times yet, and why.
    Settling(String),
    /// It looks for the cluster that it was told to join.
    Looking,
    /// It makes a cluster of its own.
    Founding,
    /// It is in a cluster, and learns what that holds.
    Learning,
}

impl StartupPhase {
    /// What it does, for a person.
    pub(crate) fn why(&self) -> &str {
        match self {
            Self::Opening => "the node has just started and opens its store",
            Self::Settling(why) => why,
            Self::Looking => "the node has just started and looks for its cluster",
            Self::Founding => "the node has just started and makes its cluster",
            Self::Learning => "the node has just come into its cluster and learns what that holds",
        }
    }

    /// The error of a request that comes too early. Clients try again by themselves.
    pub(crate) fn error(&self) -> Error {
        let reason = match self {
            Self::Settling(_) => Reason::ClockUnsynced,
            _ => Reason::NoLeader,
        };
        Error::new(reason, format!("not yet: {}", self.why())).retry_after(TRY_AGAIN)
    }
}
