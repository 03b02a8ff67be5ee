//! A cluster of real Latitude processes on one machine, with links that behave like a wide-area network.
//!
//! ```text
//!   Cluster ── n1 (eu)   n2 (us)   n3 (ap)      each a Process: kill -9, SIGSTOP, SIGTERM, restart, log
//!      │         ▲         ▲         ▲
//!      └── Wan ──┴─ Link ──┴─ Link ──┘          one from each region to each node in another region
//!                    │
//!                    ├─ Way forth ─▶            latency, jitter, bandwidth, cut, heal, reset after n bytes
//!                    └─ Way back ◀─
//! ```
//!
//! With [`Hosts`], each node has a network namespace, and packets between any two nodes can be dropped. With
//! a [`Disk`], a store can fill up and lose unsynced data. Both need root. With [`Defects`], syncs fail or
//! are slow, and clocks drift.
//!
//! The demo, the black-box tests and the fault harness use this crate. It reads clocks, spawns tasks and
//! processes, and has real delays. It controls Latitude as an operator does, with flags, signals and sockets.
//! It must not depend on the SDK or on the server's internals.

mod certs;
mod cluster;
mod command;
mod defects;
mod disk;
mod hosts;
mod line;
mod link;
mod node;
mod open_files;
mod pipe;
mod ports;
mod process;
mod wan;
mod way;

pub use certs::Certs;
pub use cluster::{Cluster, ClusterBuilder};
pub use defects::{Defects, Syncs};
pub use disk::Disk;
pub use hosts::{Hosts, enter_own_network};
pub use line::Bandwidth;
pub use link::{Link, LinkCounts, LinkOptions};
pub use node::Node;
pub use open_files::raise_open_files_limit;
pub use ports::Port;
pub use process::{Binary, Process};
pub use wan::{AP, EU, RoundTrips, US, Wan};
pub use way::{Way, WayCounts};
