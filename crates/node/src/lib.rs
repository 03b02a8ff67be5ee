//! A node of Latitude: the event loops, and nothing that decides.
//!
//! ```text
//!   clients ─▶ service ─▶ request (parsed once) ─▶ router ─┬─▶ RangeHandle ─▶ proposer ─▶ Raft ─▶ base
//!                                                          │            └──▶ reader ─▶ read index ─▶ snapshot
//!                                                          └─▶ another node
//!   peers ──▶ service ─▶ registry ─▶ Raft
//!
//!   tasks: clock keeper · directory keeper · reconciler · liveness · closed times · leader balancer · controller of replicas · disk watch
//! ```
//!
//! This is the only crate of ours that spawns tasks. Time, network, disk and randomness come in through
//! [`Ports`]; a simulation puts its own there, and everything else is the same code.
//!
//! Who may wait for what: a request waits for its range's proposer or reader; those wait for Raft; Raft
//! waits for the committer and for peers. Nothing waits for a request.

mod admin;
mod api;
mod auth;
mod cluster;
mod control;
#[cfg(test)]
mod fuzz;
mod host;
mod kv;
mod node;
mod replica;
mod shared;
mod streams;

pub use crate::host::adapters;
pub use host::config::{Limits, NodeConfig, ReadMode};
pub use host::ports::{Ports, Secrets};
pub use latitude_placement::load::Thresholds;
pub use node::{Node, StartError};
pub use streams::LocalMarks;
