//! Hooks for tests in production code.
//!
//! * A [`Mark`] counts how often a rare branch is taken. A simulation that never takes it shows nothing about
//!   it, so its standard run must take them all; `docs/internals/testing.md` lists them.
//! * A [`InjectedBug`] is a bug at its real place in the code. It is compiled only with the feature `planted`,
//!   which only `latitude-sim` forwards, and there one is selected at run time. A simulation that does not
//!   find it is not worth much.
//!
//! This crate knows nothing of the others, and only counts and compares. A mark changes no behaviour: only
//! tests read the counts. Without the feature an injected bug is the constant `false`.
//!
//! Sources: `cov_mark` of rust-analyzer; `src/testing/marks.zig` of TigerBeetle; mutation testing.

mod mark;
mod plant;

pub use mark::{Mark, Marks};
pub use plant::InjectedBug;

/// Whether this build has injected bugs in it. No program with real data may have them.
pub const PLANTED: bool = cfg!(feature = "planted");
