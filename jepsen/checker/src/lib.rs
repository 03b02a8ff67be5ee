//! Histories of client operations, and checkers that decide whether a correct database could have produced
//! them.
//!
//! ```text
//!   test or harness ──▶ Recorder ──▶ JSON lines ──▶ History ──▶ operations ──▶ a checker ──▶ verdict
//!                          └────── in memory ──────┘
//!
//!   consistency levels   linearizable   sequential   causal
//!   single guarantees    sessions   causes   counter   set   removes   durability   convergence
//!   features             expiry   lives   locks   watch   bank   serializable   reading
//!   liveness             availability
//! ```
//!
//! A checker knows the definition of one consistency level or one guarantee, and nothing about the database.
//! Its verdict is valid, a violation with the lines that prove it, or unknown. A checker reports any
//! operation that it cannot interpret, and never skips one.
//!
//! An operation is *certain* if its outcome is known. It is *indeterminate* if it ended with `info` or never
//! completed.
//!
//! This crate never reads a clock. The line order of a history is its clock. The checkers of features take
//! plain records instead, whose times come from one monotonic clock of the caller.

pub mod availability;
pub mod bank;
pub mod causal;
pub mod causes;
pub mod convergence;
pub mod counter;
pub mod durability;
pub mod expiry;
pub mod history;
mod levels;
pub mod linearizable;
pub mod lives;
pub mod locks;
pub mod mixed;
mod problem;
pub mod promise;
pub mod reading;
pub mod recorder;
pub mod removes;
mod report;
mod rng;
pub mod sequential;
pub mod serializable;
mod session_order;
pub mod sessions;
pub mod set;
#[cfg(test)]
mod simulated_store;
#[cfg(test)]
mod test_history;
mod visibility;
pub mod watch;

pub use history::{History, HistoryError};
pub use levels::Level;
pub use problem::Problem;
pub use recorder::Recorder;
pub use report::{CitedOperation, Counts, Violation};
