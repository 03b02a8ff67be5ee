//! Shared parts of the black-box tests: a cluster of processes, clients in its regions, recorded load.
//!
//! ```text
//!   Fixture ── Cluster (testbed: processes, links) ── logs, stores, history: one directory, kept on failure
//!    ├─ client(region)   the SDK
//!    ├─ raw(node)        one node by bare gRPC
//!    ├─ Load             recorded processes (latitude-jepsen) ─▶ history ─▶ checker
//!    └─ litmus           small programs ─▶ outcomes ─▶ checker
//! ```
//!
//! These tests cover only behaviour that needs real processes, disks or sockets. Waits have long time limits,
//! and fail with an error that names the condition. No test checks a latency.

pub mod cli;
pub mod fixture;
pub mod litmus;
pub mod load;
pub mod nginx;
pub mod notices;
pub mod single;
pub mod steady;
pub mod tools;
mod turns;

pub use fixture::{Fixture, eventually, regions};
pub use latitude_jepsen::raw;
pub use load::{Load, Workload};
