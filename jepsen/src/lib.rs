//! The fault harness: checks Latitude on real processes, disks and networks.
//!
//! ```text
//!   Load: clients of a workload ─▶ nodes ◀─ Nemesis: faults
//!     │                                        │
//!     └──────────▶ history (JSON lines) ◀──────┘
//!                    ├─▶ checker (latitude-checker) ─▶ verdict
//!                    ├─▶ report (one HTML file)
//!                    └─▶ edn (for Elle and Knossos)
//! ```
//!
//! It uses the database only as its users do: through the SDK, gRPC and signals. The black-box tests in
//! `/tests` use the same load.

mod availability;
mod bank;
pub mod bed;
mod bounds;
pub mod bulk;
pub mod edn;
mod handover;
pub mod judge;
pub mod load;
mod lossy_net;
pub mod nemesis;
pub mod preload;
mod purge;
pub mod raw;
mod record;
pub mod report;
pub mod run;
mod run_dir;
pub mod target;
pub mod usage;

pub use load::{Load, Workload};
pub use run_dir::RunDir;
pub use target::Target;
