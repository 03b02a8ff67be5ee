//! Sends the leader's log to its followers and tracks their acknowledgements.
//!
//! The acknowledgements also confirm the leader for leases and read indexes. `commit_steps`, `notices` and `spare`
//! batch messages under load.

pub(crate) mod acks;
pub(crate) mod commit_steps;
pub(crate) mod known_logs;
pub(crate) mod network;
pub(crate) mod notices;
pub(crate) mod read_index;
pub(crate) mod spare;
pub(crate) mod thin;
