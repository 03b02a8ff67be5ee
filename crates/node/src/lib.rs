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

mod access;
mod access_log;
pub mod adapters;
mod admin;
mod adversary;
mod announce;
mod audit;
mod awake;
mod balancer;
mod bootstrap;
mod catalog;
mod clock_keeper;
mod closing;
mod condition;
mod config;
mod connections;
mod controller;
mod disk_watch;
mod frames;
#[cfg(test)]
mod fuzz;
mod health;
mod http;
mod identity;
mod journal;
mod leases;
mod limiter;
mod liveness;
mod lives;
mod loads;
mod local;
mod login;
mod lookup;
mod members;
mod metrics;
mod moves;
mod narrator;
mod node;
mod origins;
mod peers;
mod planner;
mod ports;
mod probes;
mod proposer;
mod questions;
mod quota;
mod range_handle;
mod reconciler;
mod repeated;
mod replicas;
mod request;
mod router;
mod serve;
mod service;
mod shared;
mod split;
mod succession;
mod typed;
mod unsent;
mod wall_clock;

pub use config::{Limits, NodeConfig, ReadMode};
pub use latitude_placement::load::Thresholds;
pub use local::LocalMarks;
pub use node::{Node, StartError};
pub use ports::{Ports, Secrets};
