//! Applies committed entries to the range's base, and gives readers access to the result.
//!
//! The state machine writes the rows. Audits and splits start when their entry is applied.

pub(crate) mod audit;
pub(crate) mod awaited;
pub(crate) mod feed;
pub(crate) mod floors;
pub(crate) mod hints;
pub(crate) mod merge;
pub(crate) mod point_read;
mod prefetch;
pub(crate) mod spans;
pub(crate) mod split;
pub(crate) mod state_machine;
