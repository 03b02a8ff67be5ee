//! The load generator: runs clients against a cluster and measures the nodes' resource usage.
//!
//! ```text
//!   workload (each client's next operation) ─▶ load ───▶ closed_loop ───────▶ connection ─▶ latitude-client ─▶ nodes
//!                                              │                                                             │
//!   report (rounds, medians, table, JSON) ◀────┴── process (/proc/PID), machine (/proc/stat), scrape (/metrics)
//! ```
//!
//! One process generates all load, and all rates in a report come from one run. Rounds are interleaved over
//! workloads, numbers of clients and the clusters of `target`, so that a slow minute of the machine affects
//! all of them. The report shows the median of the rounds.
//!
//! The loop is closed: a client sends its next request when it receives the reply. Under overload, latencies
//! therefore reflect only the queue that the clients create, and are not corrected for *coordinated
//! omission*. On a shared machine, CPU time per operation is the more stable figure.
//!
//! `peer` puts the same load on etcd or Redis, in rounds that alternate with Latitude's. `ycsb` has the
//! published workloads A to F, and open loops. `scenario` measures expiry, watches, locks, overload and large data.
//!
//! The workloads follow Cooper, Silberstein, Tam, Ramakrishnan, Sears: *Benchmarking Cloud Serving Systems
//! with YCSB* (SoCC 2010). This crate reads clocks and files, and spawns processes.

mod closed_loop;
mod cluster;
mod connection;
mod idle;
mod keys;
mod latency;
mod load;
mod machine;
mod measure;
mod pace;
mod peer;
mod process;
mod report;
mod request_options;
mod run;
mod scenario;
mod scrape;
mod target;
mod wide_area;
mod workload;
pub mod ycsb;
mod zipf;

pub use idle::Beside;
pub use keys::Distribution;
pub use report::{Figures, Report, Style};
pub use request_options::RequestOptions;
pub use run::{Idle, Load, Options, run};
pub use scenario::Scenario;
pub use target::{Target, TemporaryClusters};
pub use wide_area::{WideArea, WideAreaPart};
pub use workload::Workload;
