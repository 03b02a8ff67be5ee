//! A cluster of real Latitude processes on one machine, with links that behave like a wide-area network.
//!
//! ```text
//!   Cluster ── n1 (eu)   n2 (us)   n3 (ap)      each a Process: kill -9, SIGSTOP, SIGTERM, restart, log
//!      │         ▲         ▲         ▲
//!      └── Wan ──┴─ Link ──┴─ Link ──┘          one for each (region that looks, node of another region)
//!                    │
//!                    ├─ Way forth ─▶            latency, jitter, rate, cut, heal, reset after n bytes
//!                    └─ Way back ◀─
//! ```
//!
//! With [`Hosts`] each node has a network namespace, and packets between any two can be dropped. With a [`Disk`]
//! a store can be full, and can lose what was not synced. Both need root. With [`Defects`] syncs fail or take long, and
//! clocks run fast or slow.
//!
//! Used by the demo, the black-box tests and the fault harness. It reads clocks and spawns tasks and
//! processes, and its delays are real. It controls Latitude as an operator does, by flags, signals and
//! sockets, and must not depend on the client or on anything inside the server.

mod certs;
mod cluster;
mod command;
mod defects;
mod disk;
mod hosts;
mod link;
mod node;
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
pub use link::{Link, LinkCounts, LinkOptions};
pub use node::Node;
pub use ports::Port;
pub use process::{Binary, Process};
pub use wan::{AP, EU, RoundTrips, US, Wan};
pub use way::{Way, WayCounts};
