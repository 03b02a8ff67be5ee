//! The five columns. They are fixed, because a column per range would cost megabytes and a flush for each
//! range.

use std::fmt;

/// A column of the store: its own ordered map, sharing the write-ahead log with the others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Column {
    /// The Raft logs and votes of the replicas. Written once, read once or twice, deleted in spans.
    Log,
    /// The state that results from applying the logs: values, ids and range metadata. Depends only on the
    /// logs.
    Base,
    /// Empty: overlays are kept in memory. The column is part of the store's format.
    Overlay,
    /// Deltas by origin and origin timestamp, to be sent to other nodes.
    Stream,
    /// Data of the node, not of a replica: identity, clock bound, list of replicas.
    Node,
}

impl Column {
    /// Every column.
    pub const ALL: [Self; 5] = [Self::Log, Self::Base, Self::Overlay, Self::Stream, Self::Node];

    /// The column's name on disk.
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Base => "base",
            Self::Overlay => "overlay",
            Self::Stream => "stream",
            Self::Node => "node",
        }
    }
}

impl fmt::Display for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
