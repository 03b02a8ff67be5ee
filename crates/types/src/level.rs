//! The consistency levels.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The consistency level of a request. Requests at different levels can use the same keys.
///
/// The variants are ordered from strongest to weakest. Strict and sequential writes go through the Raft log.
/// Causal and eventual writes are *local writes*: a nearby replica accepts them, and they enter the log
/// later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Level {
    /// Linearizable: a read sees every strict and sequential write that was acknowledged before it began.
    /// Needs a quorum.
    Strict,
    /// Sequentially consistent: all sessions see one total order over all ranges, which preserves the order
    /// of each session. Any replica can serve reads, which may be stale. Writes need a quorum.
    Sequential,
    /// Causally consistent: a write is never visible without the writes that it depends on. Needs no quorum.
    Causal,
    /// Eventually consistent: a read returns the current state of the nearest replica, and replicas converge.
    /// Needs no quorum.
    Eventual,
}

impl Level {
    /// All levels, strongest first.
    pub const ALL: [Self; 4] = [Self::Strict, Self::Sequential, Self::Causal, Self::Eventual];

    /// The default level of a keyspace that was created without one.
    pub const DEFAULT: Self = Self::Strict;

    /// Whether a write at this level goes through the range's Raft log. Otherwise a nearby origin accepts it.
    pub fn writes_through_log(self) -> bool {
        matches!(self, Self::Strict | Self::Sequential)
    }

    /// Returns the lowercase name, such as `strict`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Strict => "strict",
            Self::Sequential => "sequential",
            Self::Causal => "causal",
            Self::Eventual => "eventual",
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A level's name was not one of the four.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a consistency level: use strict, sequential, causal or eventual")]
pub struct ParseLevelError(String);

impl FromStr for Level {
    type Err = ParseLevelError;

    fn from_str(s: &str) -> Result<Self, ParseLevelError> {
        Self::ALL
            .into_iter()
            .find(|level| level.name() == s)
            .ok_or_else(|| ParseLevelError(s.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_level_parses_from_its_name() {
        for level in Level::ALL {
            assert_eq!(level.name().parse(), Ok(level));
        }
        assert_eq!("Strict".parse::<Level>(), Err(ParseLevelError("Strict".into())));
    }
}
