//! Rules for replicating local writes: which of its own writes a node may send, which writes of other nodes
//! it holds, and which are visible to reads.
//!
//! ```text
//!   origin o                                     another node
//!   ┌──────────────────────────┐                 ┌──────────────────────────────────────────────┐
//!   │ new ──▶ written ─▶ synced│  deltas, up to  │ W[range, o]: held durably up to here   (INV-6)│
//!   │         D: the frontier ─┼────────────────▶│ V[o]: and its causes are here as well  (INV-7)│
//!   └──────────────────────────┘   (INV-5)       └──────────────────────────────────────────────┘
//! ```
//!
//! * INV-5: a node exposes, sends and acknowledges its writes only up to the durable frontier D, never up to
//!   its clock ([`Frontier`]).
//! * INV-6: `W[range, o] = t` means that this replica durably holds, in base or overlay, every delta of o in
//!   the range with an origin timestamp ≤ t ([`Watermarks`]).
//! * INV-7: a causal read sees the prefix V of each origin's stream whose dependencies are here
//!   ([`Visible`]).
//! * Stable: tokens and dependencies can omit local writes that are visible at every node ([`Followers`]),
//!   and log entries that every replica of their range has applied ([`Applied`]). [`Members`] lists the nodes
//!   that count.
//!
//! The crate also decides whether a node is unreachable for a majority ([`Reachability`]).
//!
//! It does no I/O, reads no clock and starts no threads. The caller provides deltas and messages.
//!
//! Sources: Ladin, Liskov, Shrira, Ghemawat, *Providing high availability using lazy replication* (TOCS
//! 1992); Lloyd et al., *Don't settle for eventual* (SOSP 2011); pitfalls 1, 10, 18, B2, B13.

mod admissions;
mod applied;
mod followers;
mod frontier;
mod members;
mod reachability;
mod spans;
mod visible;
mod watermarks;

pub use admissions::UsedAdmissions;
pub use applied::Applied;
pub use followers::{Followers, Report};
pub use frontier::Frontier;
pub use members::Members;
pub use reachability::Reachability;
pub use spans::Spans;
pub use visible::{MissingDependency, Visible};
pub use watermarks::Watermarks;
