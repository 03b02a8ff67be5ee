//! A Latitude node: the tasks that connect the rule crates to the disk, the network and the clock.
//!
//! The crate has nine layers, one module each. A layer imports only the layers below it, and a test enforces that.
//!
//! | layer | struct | job |
//! | --- | --- | --- |
//! | `api` | `Services`, `Gateway` | serves gRPC and HTTP; checks every command before it is executed |
//! | `admin` | | implements the calls of operators |
//! | `control` | `Control`, `Bootstrap` | joins a cluster; opens, moves, splits and balances replicas |
//! | `kv` | `Kv` | routes and serves reads and writes |
//! | `streams` | `Streams` | stores, sends and folds causal and eventual writes |
//! | `replica` | `Replicas` | runs the Raft groups of this node |
//! | `auth` | `Auth` | authenticates users, and enforces their rights and quotas |
//! | `cluster` | `Cluster` | knows the node's identity, its peers and the directory |
//! | `host` | `Host` | owns the configuration, store, clock, counters and tasks |
//!
//! Each struct holds the lower ones that it needs, and has one `start` for its tasks. A function takes the lowest struct
//! that suffices. [`Node`] builds them all. No struct holds a higher one, so a stopped node frees its store.
//!
//! This crate spawns a node's tasks, except those in `latitude-consensus`: Raft's own, and the installation of a
//! snapshot. Time, network, disk and randomness come in through [`Ports`]. A simulation replaces those, and runs the
//! same code otherwise.
//!
//! Waits go in one direction: a request waits for its range's proposer or read round, those wait for Raft, and Raft waits
//! for the disk and for peers. Nothing waits for a request.

mod admin;
mod api;
mod auth;
mod cluster;
mod control;
#[cfg(test)]
mod fuzz;
mod host;
mod kv;
#[cfg(test)]
mod layers;
mod node;
mod replica;
mod streams;

pub use admin::salvage::{Salvage, SalvagedKeyspace};
pub use api::service::standby::Standby;
pub use cluster::peers::Decompressor;
pub use control::table_removal::TableRemoval;
pub use host::adapters;
pub use host::config::{Detours, Limits, NodeConfig, ReadMode};
pub use host::ports::{Console, CpuMeter, Ports, Process, Secrets, StallMeter};
pub use host::tasks::current_task_name;
pub use latitude_placement::load::{Cpu, Thresholds};
pub use node::{Node, StartError};
pub use replica::lost_rows::{disable_replicas, disabled_ranges};
pub use streams::LocalWatermarks;
