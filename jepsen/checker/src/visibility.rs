//! Determines which writes must be visible to a read, for any type of key.
//!
//! ```text
//!   own       acknowledged earlier in the read's session (including tokens), unless the read is eventual
//!   log       a log write acknowledged before the read began, if the read is strict
//!   final     acknowledged before the read began, if the read is final (all faults have healed)
//! ```
//!
//! A read may also see any other write that began before the read returned and did not fail.

use crate::Level;
use crate::history::{Operation, Outcome};
use crate::promise::{Failure, UnknownReason};
use crate::session_order::{Clock, SessionOrder};

/// The operations of a history, with their levels and their session order.
#[derive(Clone, Debug)]
pub(crate) struct Visibility<'a> {
    pub(crate) operations: &'a [Operation],
    pub(crate) levels: Vec<Level>,
    pub(crate) order: SessionOrder,
}

/// The reason why a write must be visible to a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VisibleBy {
    Own,
    Log,
    Final,
}

impl<'a> Visibility<'a> {
    /// Takes the operations of a history in invocation order. Operations without a level use `default_level`.
    pub(crate) fn new(operations: &'a [Operation], default_level: Level) -> Result<Self, Failure> {
        let level = |operation: &'a Operation| {
            Level::of(operation, default_level)
                .map_err(|level| UnknownReason::level(operation, level))
        };
        let levels = operations.iter().map(level).collect::<Result<_, _>>()?;
        Ok(Self { operations, levels, order: SessionOrder::new(operations) })
    }

    /// Returns why a read must see an acknowledged write, if it must. `own` is the read's past within its
    /// session.
    pub(crate) fn must_see(&self, read: usize, own: &Clock, write: usize) -> Option<VisibleBy> {
        let returned = self.operations[write].return_line;
        let before = returned.is_some_and(|line| line < self.operations[read].invoke_line);
        if !before || self.operations[write].outcome != Outcome::Ok {
            return None;
        }
        let place = self.order.places[write];
        if self.operations[read].extras.is_final {
            Some(VisibleBy::Final)
        } else if self.levels[read] == Level::Strict && self.levels[write].is_log() {
            Some(VisibleBy::Log)
        } else if self.levels[read] != Level::Eventual && place.is_some_and(|at| own.holds(at)) {
            Some(VisibleBy::Own)
        } else {
            None
        }
    }

    /// Whether a write may have happened, and may be visible to a read.
    pub(crate) fn may_see(&self, read: usize, write: usize) -> bool {
        let write = &self.operations[write];
        let happened = write.outcome == Outcome::Ok || write.outcome.is_unknown();
        let returned = self.operations[read].return_line;
        happened && returned.is_some_and(|line| write.invoke_line < line)
    }
}

impl VisibleBy {
    /// Explains why the write that returned on `line` must be visible.
    pub(crate) fn why(self, line: usize) -> String {
        match self {
            Self::Own => format!("line {line} acknowledged it earlier in the same session"),
            Self::Log => format!("line {line} acknowledged it before the strict read began"),
            Self::Final => format!("line {line} acknowledged it before the final read began"),
        }
    }
}
