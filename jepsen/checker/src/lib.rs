//! Histories of what clients saw, and the checkers that decide whether a correct database could have given
//! these answers.
//!
//! ```text
//!   test or harness ──▶ Recorder ──▶ JSON lines ──▶ History ──▶ operations ──▶ a checker ──▶ verdict
//!                          └────── in memory ──────┘
//!
//!   of a level      linearizable   sequential   causal
//!   of a promise    sessions   counter   set   durability   convergence
//! ```
//!
//! A checker knows the definition of one consistency level, or of one promise, and nothing of the database.
//! It has three answers: the history fits; it does not, and these lines show it; or the answer is unknown. A
//! checker that cannot read something reports that; it never skips it.
//!
//! Nothing here reads a clock: the order of the lines of a history is its clock.

pub mod causal;
pub mod convergence;
pub mod counter;
pub mod durability;
pub mod history;
mod known;
mod levels;
pub mod linearizable;
#[cfg(test)]
mod measure;
pub mod mixed;
#[cfg(test)]
mod numbers;
pub mod promise;
pub mod recorder;
#[cfg(test)]
mod replicas;
mod report;
pub mod sequential;
mod session_order;
pub mod sessions;
pub mod set;
#[cfg(test)]
mod steps;

pub use history::{History, HistoryError};
pub use levels::Level;
pub use recorder::Recorder;
pub use report::{Cited, Counts, Violation};
