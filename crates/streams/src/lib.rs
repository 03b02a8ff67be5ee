//! How local writes spread: what a node may report of its own, what it holds of others', and what it may show.
//!
//! ```text
//!   origin o                                     another node
//!   ┌──────────────────────────┐                 ┌──────────────────────────────────────────────┐
//!   │ give ─▶ written ─▶ synced│  deltas, up to  │ W[range, o]: held durably up to here   (INV-6)│
//!   │         D: the frontier ─┼────────────────▶│ V[o]: and its causes are here as well  (INV-7)│
//!   └──────────────────────────┘   (INV-5)       └──────────────────────────────────────────────┘
//! ```
//!
//! * INV-5: what a node shows, reports and acknowledges is bounded by the durable frontier D, never by the
//!   clock ([`Frontier`]).
//! * INV-6: `W[range, o] = t` means that this replica holds durably, in base or overlay, every delta of o in
//!   the range positioned ≤ t ([`Watermarks`]).
//! * INV-7: a causal read shows the prefix V of each origin's stream whose causes are here ([`Visible`]).
//! * Stable: tokens and dependencies need not name what every node shows ([`Followers`]), nor what every replica of
//!   a range has applied of its log ([`Applied`]). [`Members`] tells which nodes must have it.
//!
//! Also here: whether a node is lost to most of the others ([`Silences`]).
//!
//! Only rules: no I/O, no clock, no threads. The caller provides deltas and messages.
//!
//! Sources: Ladin, Liskov, Shrira, Ghemawat, *Providing high availability using lazy replication* (TOCS
//! 1992); Lloyd et al., *Don't settle for eventual* (SOSP 2011); pitfalls 1, 10, 18, B2, B13.

mod applied;
mod followers;
mod frontier;
mod members;
mod reachability;
mod spans;
mod visible;
mod watermarks;

pub use applied::Applied;
pub use followers::{Followers, Told};
pub use frontier::Frontier;
pub use members::Members;
pub use reachability::Silences;
pub use spans::Spans;
pub use visible::{Unmet, Visible};
pub use watermarks::Watermarks;
