//! The metadata of a cluster: its nodes, keyspaces, ranges and users.
//!
//! ```text
//!   meta range, one register each:            every node, in memory:
//!     node/‹id›        NodeRecord               Directory
//!     keyspace/‹name›  KeyspaceRecord   ──▶       name ─▶ keyspace ─▶ its ranges in key order ─▶ replicas
//!     range/‹id›       RangeRecord                node ─▶ address, region, zone
//!     next/‹kind›      the next free id
//!     next/node-of/‹store›   the node id assigned to a store, before the node's record is written
//!     next/paused      whether the rebalancer is paused
//!     next/prefer/‹keyspace›, next/readers/‹keyspace›   the leader preference; whether learners follow readers
//!     next/homes/‹keyspace›   the homes of key prefixes
//!     next/user/‹name›, next/role/‹name›   users and roles
//!     next/backup/‹place›   the progress of a backup
//!     next/move/‹range›/‹generation›   the history of replica moves, for operators
//!     feature/‹name›   markers, which make releases that do not know them reject the directory
//! ```
//!
//! The records are ordinary registers of the keyspace [`KeyspaceId::META`]. They are written one at a time,
//! by compare-and-set through the meta range's log. Changes that span records rely on the order of writes:
//! the ranges of a new keyspace are written first, and stay invisible to clients until the keyspace's own
//! record lists them.
//!
//! This crate is pure. It builds a [`Directory`] from rows, provides lookups, and defines the allowed changes
//! of records. It does not read or write rows, and does not know the leaders of ranges.

mod backups;
mod change;
mod directory;
mod format;
#[cfg(test)]
mod fuzz;
mod homes;
mod merges;
mod moves;
mod options;
mod purges;
mod record;
mod restore;
mod retired;
mod users;

pub use backups::BackupRecord;
pub use change::{Change, ChangeError, Members, Placement};
pub use directory::{Directory, DirectoryError};
pub use format::{LEVEL, LEVEL_MIN, RELEASE_0_7_LEVEL};
pub use homes::{Home, Homes, is_home_scope};
pub use merges::Lineage;
pub use moves::{Ending, Move, Stage};
pub use options::KeyspaceOptions;
pub use purges::{Purge, PurgeCall, PurgeStep, Purges};
pub use record::{
    Address, Counter, KeyspaceRecord, KeyspaceState, NodeRecord, NodeState, RangeRecord,
    RecordError, RegionReplicas, key,
};
pub use restore::{is_restore_keyspace, restore_keyspace};
pub use retired::Retired;
pub use users::{ANONYMOUS, ExpiringToken, Intent, ROOT, Right, Role, TokenHash, User, Users};

#[cfg(doc)]
use latitude_types::KeyspaceId;
