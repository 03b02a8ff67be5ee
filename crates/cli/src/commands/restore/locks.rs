//! Recognizes the rows of locks. A restored lock would have no holder, and would block everyone until it expires.

use latitude_backup::Record;

/// The keyspace that has the state of consumers.
pub(super) const CONSUMERS: &str = "consumers";
const LOCKS: &str = "locks";

/// Whether a record of the keyspace that was saved with this name is a lock. In other keyspaces, a lock looks like any
/// key with a TTL.
pub(super) fn is_lock(keyspace: &str, record: &Record) -> bool {
    record.expires_at.is_some()
        && (keyspace == LOCKS || (keyspace == CONSUMERS && record.key.ends_with(b"/lock")))
}
