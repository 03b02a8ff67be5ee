//! The clock of a node: timestamps that rise, even across restarts, and stay near real time.
//!
//! ```text
//!   PhysicalClock (port) ──▶ Slew ──▶ HybridClock ──▶ now(), merge()
//!    wall + monotonic     never back,  │      ▲
//!                         no jump      ▼      │
//!                          bound_to_persist  raise_bound      clock ≤ bound, bound on disk
//!
//!   a message's Reading ──▶ check_peer, check_hlc ──▶ merge, or Refusal ──▶ OffsetQuorum
//! ```
//!
//! The guarantees of a [`HybridClock`]:
//!
//! - Every [`HybridClock::now`] is larger than all earlier ones on this node, over all ranges, and larger
//!   than everything merged before it, even if the wall clock steps back.
//! - INV-1: the clock is never above its *bound*, and the bound is on disk; this includes merged times. So a
//!   restarted node, which starts at the bound, is above every timestamp that it ever returned or merged.
//! - INV-2: a refused message has no effect at all: the checks come first and change nothing.
//!
//! If the wall clock jumps against the monotonic one, the clock does not follow it until a majority of the
//! nodes has the same time ([`check_wall_clock`]). It notes the time that it then skips ([`Jumps`]), so that no lock
//! ends early.
//!
//! HAZARD: the clocks of healthy nodes are only as close to real time as their hosts are. A host that is
//! ahead by less than ε/2 goes unnoticed and pulls the other nodes with it. Safety does not depend on this;
//! timestamps then differ from real time by that much.
//!
//! This crate starts no threads and does not read the host's clocks. Readings come in through
//! [`PhysicalClock`]; the server has the real adapter.
//!
//! Sources: Kulkarni et al., *Logical Physical Clocks* (OPODIS 2014); CockroachDB's `pkg/util/hlc`
//! for the persisted upper bound and the offset check against a majority.

mod hybrid;
mod jumps;
mod offset;
mod peers;
mod physical;
mod slew;

pub use hybrid::{
    Admission, BOUND_REFILL, BOUND_RESERVE, ClockError, HORIZON, HybridClock,
    MAX_CLOCK_OFFSET_DEFAULT, Reading, ReceiveError, Refusal,
};
pub use jumps::{Anchor, Jumps, time_without_jump};
pub use offset::{CheckedBy, Offset, OffsetQuorum};
pub use peers::{PeerClocks, WallVerdict, check_wall_clock, majority_time};
pub use physical::{ManualClock, PhysicalClock, SkewedClock, Uptime};
