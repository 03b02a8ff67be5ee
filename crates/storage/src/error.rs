//! Storage errors, with one kind for each way in which a caller must react.

use std::fmt;

/// A storage operation's result.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// How a caller must react to a storage error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The disk or the system failed. Stop.
    Io,
    /// The stored data fails its checksum or is inconsistent. Stop, and rebuild the replicas.
    Corrupt,
    /// Another process has the store open. Stop that process, or use another directory.
    InUse,
    /// The directory is not a Latitude store, or a newer version has written it. Use another directory or
    /// version.
    Format,
    /// The disk is full. Nothing was written; free some space.
    Full,
    /// An earlier sync or write failed. Stop: only a new process that recovers from the disk can continue.
    Fatal,
    /// A read from [`Tier::Cache`](crate::Tier::Cache) needs the disk. Repeat it where it may wait.
    Miss,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Io => "input/output error",
            Self::Corrupt => "corrupt",
            Self::InUse => "in use",
            Self::Format => "unknown format",
            Self::Full => "disk full",
            Self::Fatal => "stopped",
            Self::Miss => "not cached",
        })
    }
}

/// A failed storage operation. Cheap to clone, because one failed sync is reported to many waiting writers.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{kind}: {message}")]
pub struct Error {
    /// How the caller must react.
    pub kind: Kind,
    /// A human-readable description.
    pub message: String,
}

impl Error {
    /// An error of that kind.
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}
