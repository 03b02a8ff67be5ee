//! Plans the recovery of a cluster that has lost a majority of a range's replicas for good.
//!
//! ```text
//!   store ─▶ Survey ─┐           ┌─▶ Preview, for the operator
//!   store ─▶ Survey ─┼─▶ plan ───┤
//!   the lost nodes ──┘           └─▶ a StorePlan for each store, which applies it in one batch
//! ```
//!
//! A range with an undisturbed quorum is *kept*. Every other range is *restarted*: one replica applies its whole log
//! and becomes the only voter, and the other survivors get new replicas from it. `docs/internals/recovery.md` has
//! the reasons.
//!
//! This crate is pure. A node makes its survey and applies its plan, and `latitude-cli` carries them.

mod check;
mod codec;
mod directory;
#[cfg(test)]
mod fuzz;
mod plan;
mod planner;
mod ranges;
mod survey;
#[cfg(test)]
mod tests;

pub use codec::DecodeError;
pub use directory::unnamed_keyspace;
pub use plan::{Loss, MetaLoss, Plan, Preview, Restart, Source, StorePlan};
pub use planner::{Refusal, Request, SavedKeyspace, plan};
pub use survey::{EntryId, Members, Replica, Survey};

/// The words between a node and a path in a warning of the status. The preview of a plan repeats these warnings, because
/// the copy may have rows that no survivor has.
pub const STORE_COPY: &str = "keeps a copy of its damaged store in";
