//! Keeps requests away from nodes that are too old for them.
//!
//! HAZARD: an old node ignores the fields that it does not know, so it would store a value without its TTL. The
//! level is checked for each connection, because a node may restart with an older version.

use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::pb::v1::condition::Expected;
use latitude_types::{Error, Reason};

/// The feature level that has TTLs, locks, watches, transactions and reads of several keys.
pub(crate) const VERSIONS_LEVEL: u32 = 5;

/// The feature level that has touches, edits, partial reads and records of backups.
pub(crate) const EDITS_LEVEL: u32 = 6;

/// The feature level that has scans in transactions.
const SCANS_LEVEL: u32 = 7;

/// The feature level that has size limits of keyspaces.
pub(crate) const SIZES_LEVEL: u32 = 8;

/// Returns the name of a feature that a command uses, and that a node with this feature level lacks.
pub(crate) fn missing(command: &v1::Command, level: u32) -> Option<&'static str> {
    if level < SCANS_LEVEL && has_span_condition(command) {
        return Some("scans in transactions");
    }
    if level >= EDITS_LEVEL {
        return None;
    }
    let newest = command.operation.as_ref().and_then(Operation::feature_of_level_6);
    newest.or_else(|| used_by(command).filter(|_| level < VERSIONS_LEVEL))
}

/// Returns the name of the feature that a command uses, if the feature needs [`VERSIONS_LEVEL`].
fn used_by(command: &v1::Command) -> Option<&'static str> {
    match command.operation {
        Some(Operation::GetMany(_)) => Some("reads of several keys"),
        Some(Operation::Transact(_)) => Some("transactions"),
        Some(Operation::Lock(_) | Operation::RenewLock(_) | Operation::Unlock(_)) => Some("locks"),
        _ => command.ttl_ms.map(|_| "TTLs"),
    }
}

fn has_span_condition(command: &v1::Command) -> bool {
    let Some(Operation::Commit(commit)) = &command.operation else { return false };
    let mut conditions = commit.conditions.iter().filter_map(|item| item.condition.as_ref());
    conditions.any(|condition| matches!(condition.expected, Some(Expected::Span(_))))
}

pub(crate) fn not_enabled(address: &str, feature: &str) -> Error {
    let message = format!(
        "the node at {address} runs a version without {feature}: upgrade all nodes of the cluster"
    );
    Error::new(Reason::NotEnabled, message)
}
