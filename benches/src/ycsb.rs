//! YCSB's core workloads A to F, in a closed or an open loop.
//!
//! ```text
//!   args ─▶ run ── load phase: every record is written once
//!            └──── run phase:  core (which operation), levels (how consistent), popularity (which record)
//!                              pace (when) ─▶ drive (the clients) ─▶ store ─▶ latitude, etcd
//!                                               │
//!                              tally ◀──────────┘
//!                                └─▶ measure (by interval) ─▶ outcome ─▶ table (text, JSON)
//!                                                │                └────▶ page, chart (HTML)
//!                                                └─▶ log (HdrHistogram)
//! ```
//!
//! The workloads are those of Cooper, Silberstein, Tam, Ramakrishnan, Sears: *Benchmarking Cloud Serving Systems with
//! YCSB* (SoCC 2010), with the parameters of the published property files. A record has ten fields of 100 bytes.

mod about;
mod args;
mod chart;
mod client;
mod core;
mod drive;
mod etcd;
mod latitude;
mod levels;
mod log;
mod measure;
mod outcome;
mod page;
mod popularity;
mod records;
mod run;
mod store;
mod table;
mod tally;

pub use about::Invocation;
pub use args::{EXAMPLES, YcsbArgs};
pub use run::{Options, Report, run};
