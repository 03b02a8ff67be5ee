//! Test hooks in production code.
//!
//! * A [`Mark`] counts how often a rare branch is taken. A simulation proves nothing about a branch that it
//!   never takes, so its standard run must hit every mark.
//! * An [`InjectedBug`] is a deliberate bug that the simulation must find. Injected bugs are compiled only
//!   with `debug_assertions`, and the environment variable `PLANT` selects one at run time.
//!
//! This crate depends on no other. Marks do not change behaviour, and only tests read their counts. Without
//! `debug_assertions`, [`InjectedBug::is_on`] is the constant `false`.
//!
//! Sources: `cov_mark` of rust-analyzer; `src/testing/marks.zig` of TigerBeetle; mutation testing.

mod bug;
mod mark;

pub use bug::InjectedBug;
pub use mark::{Mark, Marks};

/// Whether this build contains injected bugs. Such a `latitude` refuses to start if `PLANT` is set.
pub const PLANTED: bool = cfg!(debug_assertions);
