//! Deterministic simulation of a cluster: the production node and client code, with simulated time, network
//! and disks.
//!
//! ```text
//!   seed ─┬─▶ Cluster ── turmoil ─┬─ node-1: Node::start ── ports: SimNet, SimClock, SimEngine, SlowFlush
//!         │                       ├─ node-2: …                  │                       │
//!         │                       └─ client-1: the SDK          ▼                       ▼
//!         ├─▶ Workload ─▶ history ─▶ checker                  Trace                 Invariants
//!         └─▶ faults, then healing ─▶ every range must serve again
//! ```
//!
//! Everything runs on one thread and all randomness derives from the seed, so the same seed gives the same
//! run, to the last byte on the network. [`Trace`] has its fingerprint, and `tests/determinism.rs` compares
//! two runs.
//!
//! This crate implements only the node's ports. All other node code is the production code.
//!
//! HAZARD: the simulated TCP does not retransmit. Bytes lost in a partition never arrive, and only a timeout
//! ends the wait for them. This is harsher than a real network.
//!
//! Sources: FoundationDB's simulation (Zhou et al., SIGMOD 2021); turmoil.

mod applications;
mod chains;
mod clock;
pub mod cluster;
mod cpu;
mod delay;
mod disk;
mod freshness;
pub mod invariants;
mod links;
mod net;
pub mod paused_reader;
pub mod scenario;
mod seeds;
mod tap;
mod trace;
mod violation;
pub mod workload;

pub use chains::ReadPath;
pub use cluster::{ClientHost, Cluster, Layout, RowCounts};
pub use trace::Trace;
pub use violation::{Check, Violation};

/// The server's allocator, which is faster than that of glibc.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
