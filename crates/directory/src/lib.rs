//! What a cluster consists of: its nodes, keyspaces and ranges.
//!
//! ```text
//!   meta range, a register for each:          every node, in memory:
//!     node/‹id›        NodeRecord               Directory
//!     keyspace/‹name›  KeyspaceRecord   ──▶       name ─▶ keyspace ─▶ its ranges in key order ─▶ replicas
//!     range/‹id›       RangeRecord                node ─▶ address, region, zone
//!     next/‹what›      the next free number
//!     next/node-of/‹store›   the number that the store's node has been given, before its record is written
//!     next/level, next/paused   what all nodes can read; whether the rebalancer is paused
//!     next/prefer/‹keyspace›, next/readers/‹keyspace›   where its leaders go; whether learners follow its readers
//!     next/user/‹name›, next/role/‹name›   who may do what
//!     next/move/‹range›/‹generation›   what operators are told of a change of a range's replicas
//! ```
//!
//! The records are ordinary registers of the keyspace [`KeyspaceId::META`], written through the meta
//! range's log by conditional writes, one record at a time. What must happen together is made so by the
//! order of writes: a keyspace's ranges are written first, and do not exist for clients until the keyspace's own
//! record, written last, names them by number.
//!
//! Pure: from rows to a [`Directory`], questions to it, and how records may change. How rows are read and
//! written, and who leads, is not known here.

mod change;
mod directory;
mod format;
#[cfg(test)]
mod fuzz;
mod moves;
mod record;
mod users;

pub use change::{Change, ChangeError, Members, Placement};
pub use directory::{Directory, DirectoryError};
pub use format::{CHANGES_LEVEL, LEVEL, META_LEVEL, SPLIT_LEVEL};
pub use moves::{Ending, Move, Stage};
pub use record::{
    Address, Counter, KeyspaceRecord, KeyspaceState, NodeRecord, NodeState, RangeRecord,
    RecordError, RegionReplicas, key,
};
pub use users::{ANONYMOUS, Intent, ROOT, Right, Role, TokenHash, User, Users};

#[cfg(doc)]
use latitude_types::KeyspaceId;
