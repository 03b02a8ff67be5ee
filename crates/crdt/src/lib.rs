//! The CRDTs: mergeable values and their laws.
//!
//! ```text
//!   log entry ── log write ──┐                                  ┌─▶ base: the row, its id rows
//!             └─ folded delta ┼─▶ State::merge(write, ids) ──────┤
//!   overlay ─── delta ────────┘         one function             └─▶ a read's view, thrown away
//! ```
//!
//! A key's [`State`] is its content and its version. [`State::merge`] merges every write, local or from the
//! log. So a causal reader, which merges base and deltas, sees the same state as the base has after these
//! deltas are folded, in any order.
//!
//! **The model.** A write first *removes* ids. If it adds something, it then makes its own id live.
//! - It carries a list of *removed ids*: those of the elements that its node saw, or the context that its
//!   client read. A log write also removes the matching elements that the base holds at that log position,
//!   without listing them.
//! - Removing an id that is not live *spends* it: the id goes into the table of ids, and an operation that
//!   arrives later with this id adds nothing. So an add and its remove merge in any order.
//! - An id adds once. If a write was retried at another node, every copy still removes the ids that it lists.
//!   So an origin does not list an element that may follow an earlier copy ([`Listing`]).
//!
//! A register has no elements: the write with the larger time wins. Each add to a counter takes effect once;
//! a reset or a delete removes everything folded before its log position.
//!
//! Sources: Shapiro, Preguiça, Baquero, Zawirski: *Conflict-free Replicated Data Types* (SSS 2011), for add
//! wins by unique ids; Almeida, Shoker, Baquero: *Delta State Replicated Data Types* (JPDC 2018).
//!
//! **Laws**, each with a property test in `tests/laws.rs`: local writes commute; merging a write again
//! changes nothing; base and deltas read as the base after the fold; a version is the same before and after
//! the fold; a counter counts each add exactly once; a removed id never comes back.
//! `tests/histories` tests them together, with log writes, retries and dropped ids, on random histories.
//!
//! **The crate `crdts`:** its `LWWReg` decides registers and map fields; `PNCounter`, `GSet` and `Orswot` are
//! oracles in tests. The other types are our own. `crdts` merges states of replicas that each count their own
//! operations without gaps. Here single operations arrive from many clients, in any order, more than once,
//! and through a log. Its `Map` and `MVReg` lose data or diverge.
//!
//! This crate does no I/O, reads no clock, and knows nothing of overlays or ranges.

mod content;
mod edit;
mod gc;
mod ids;
mod listing;
mod load;
mod merge;
mod op;
mod repeated;
mod size_limit;
mod sum_limit;
mod update;
mod value;
mod value_type;

pub use content::{Content, Element, WritePosition};
pub use edit::Edit;
pub use gc::Horizon;
pub use ids::{IdStatus, Ids, Transient};
pub use listing::Listing;
pub use load::Load;
pub use merge::{MergeError, Outcome, State, Write};
pub use op::{Expected, LockOp, Op, OpError, Returns, Touched, Traits};
pub use repeated::repeated_removals;
pub use size_limit::CONTENT_LEN_MAX;
pub use sum_limit::saturated;
pub use update::{INTEGER_LEN_MAX, NewValue, Update, integer};
pub use value::{LIVE_IDS_KEPT, LIVE_IDS_KEPT_PER_FIELD, Sibling, Value};
pub use value_type::{ParseValueTypeError, ValueType};
