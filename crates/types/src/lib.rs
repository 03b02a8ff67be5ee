//! The types that all crates of Latitude share: ids, keys, spans of keys, timestamps, the error.
//!
//! ```text
//!   Timestamp ── CommitTimestamp (of a log entry)   Key ∈ KeySpan ── of a range
//!       └─────── OperationId (of a write)           NodeId, Generation ── ReplicaId
//!   Reason ──▶ Kind (how the caller reacts)         Outcome (may a write have taken effect?)
//! ```
//!
//! Nothing here depends on a component's messages, configuration or implementation, does I/O, or reads a clock.

mod aggregate;
mod dependencies;
mod error;
mod id;
mod key;
mod level;
mod operation_id;
mod rate;
mod time;

pub use aggregate::{Aggregate, Number};
pub use dependencies::{
    Dependencies, EXACT_RANGES_MAX, Floors, LogDependency, OriginTimestamps, SESSION_RANGES_MAX,
};
pub use error::{Error, Kind, LeaderHint, MissingQuorum, Outcome, Reason, Result};
pub use id::{
    ClientId, ClusterId, ClusterIdentity, Epoch, Generation, KeyspaceId, NodeId, ParseIdError,
    RangeId, ReplicaId, StoreId,
};
pub use key::{KEY_LEN_MAX, Key, KeySpan, RoutingKey};
pub use level::{Level, ParseLevelError};
pub use operation_id::{OPERATION_ID_LIFETIME, OperationId, OperationKind, WriteTime, Writer};
pub use rate::{Allowance, Rate};
pub use time::{CommitTimestamp, Timestamp};
