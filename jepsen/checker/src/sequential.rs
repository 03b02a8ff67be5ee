//! Checks that the whole store is sequentially consistent.
//!
//! There must be ONE total order of all operations, over all keys, with these properties:
//! - It contains every session's strict and sequential operations in program order, which is the order in
//!   which their process invoked them.
//! - Each read returns the last preceding write of its key. It returns absent if there is no such write, or
//!   if that write is a delete.
//! - A conditional write succeeds if and only if the key has the expected value at the write's position.
//!
//! ```text
//!   process 0 ─▶ w x 1 ──────────▶ r y 0          the order need not follow the lines: a read may be
//!   process 1 ──────▶ w y 1 ──────────▶ r x 1     stale. But no order allows both of these:
//!
//!   process 2 ─▶ r x 1 ─▶ r y null                IRIW: 2 puts x before y, and 3 puts y before x
//!   process 3 ─▶ r y 1 ─▶ r x null
//! ```
//!
//! Unlike linearizability, this property is not local: keys that are each consistent may be inconsistent
//! together. So the whole store is checked at once.
//!
//! How operations are interpreted:
//! - A session is a process. `token_from` records that the process took over another process's token.
//!   Everything that the other process had completed before the invocation line then precedes the operation.
//! - An indeterminate operation happened either once, after its process's completed operations, or not at
//!   all. It retires its process. A client that continues with the same token under a new number records that
//!   with `token_from`. Otherwise it starts a new session.
//! - A failed operation did not happen, but the operations before and after it in its session stay ordered.
//! - Weaker levels guarantee nothing here, so their reads are ignored. Their writes enter the order when they
//!   are folded. The history alone does not determine that position, so the verdict is unknown.
//!
//! There are two methods. If the replies have commit timestamps, these versions give the order of the writes,
//! and the check is exact and takes O(n log n). Without versions, a search is exact but suits only small
//! histories, such as those of [`litmus`] programs.
//!
//! HAZARD: the versions must belong to the *values* (the commit timestamps of their writes), and must be
//! comparable across all ranges. A log index, or the applied index of the replica that served a read, meets
//! neither condition.
//!
//! Sources: Lamport, "How to make a multiprocessor computer" (1979) for the definition; Gibbons and
//! Korach, "Testing shared memories" (1997): NP-complete in general, easy when the order of the writes is
//! known.

#[cfg(test)]
mod definition;
pub mod litmus;
mod ordered;
mod program;
mod search;
mod write_order;

use std::fmt;

use crate::history::{History, Operation};
use crate::linearizable::{by_key, thin_air};
use crate::mixed::{Folded, Mixed};
use crate::{Counts, Violation};
use program::Program;

pub use crate::linearizable::Budget;

/// The verdict on a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// There is a legal order. The checker constructed it, so this holds even if the versions are wrong.
    Sequential,
    /// There is no legal order. For a check by versions: there is none that agrees with the versions.
    Violation(Violation),
    /// The history could not be checked.
    Unknown(UnknownReason),
}

/// Why a history could not be checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UnknownReason {
    /// The search exceeded its budget of configurations.
    OutOfBudget,
    /// The operation is not a register operation, or has several micro-operations.
    NotARegister {
        /// The line of its invocation.
        line: usize,
        /// The operation as text.
        text: String,
    },
    /// A write at a weaker level, whose position in the order is unknown, or any operation at an unknown
    /// level.
    Level {
        /// The line of its invocation.
        line: usize,
        /// The requested level.
        level: String,
    },
}

/// How a verdict was reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    /// From the operations' values alone, without an order.
    Values,
    /// By the order of the versions in the replies.
    Versions,
    /// By searching for an order of the values.
    Search,
}

/// A verdict, with its method and the size of the checked history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// The method, or `None` if the history has operations that the checker does not support.
    pub method: Option<Method>,
    /// The numbers of operations and keys.
    pub counts: Counts,
}

/// Checks every operation of a history. Uses the versions if every reply that should carry one does. Searches
/// otherwise, or if the versions are inconclusive.
pub fn check(history: &History) -> Report {
    check_operations(&history.operations(), Budget::default())
}

/// Like [`check`], for the operations of one history in invocation order. Omitting operations of a session
/// also loses their tokens and their program order.
pub fn check_operations(operations: &[Operation], budget: Budget) -> Report {
    report(operations, budget, Trust::Versions)
}

/// Like [`check_operations`], for a history with local writes. `folded` gives the positions of those that had
/// an effect in the log, and they are checked with the other operations.
pub fn check_mixed(operations: &[Operation], folded: &[Folded], budget: Budget) -> Report {
    let Mixed { operations, local } = Mixed::new(operations, folded);
    report_of(Program::mixed(&operations, &local), &operations, budget, Trust::Versions)
}

/// Like [`check_operations`], but ignores versions and always searches.
pub fn check_values(operations: &[Operation], budget: Budget) -> Report {
    report(operations, budget, Trust::Values)
}

/// Whether a check relies on the versions, or only on the values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trust {
    Versions,
    Values,
}

fn report(operations: &[Operation], budget: Budget, trust: Trust) -> Report {
    report_of(Program::new(operations), operations, budget, trust)
}

fn report_of(
    program: Result<Program<'_>, UnknownReason>,
    operations: &[Operation],
    budget: Budget,
    trust: Trust,
) -> Report {
    let (verdict, method) = match program {
        Ok(program) => {
            let (verdict, method) = verify(&program, budget, trust);
            (verdict, Some(method))
        }
        Err(doubt) => (Verdict::Unknown(doubt), None),
    };
    Report { verdict, method, counts: Counts::of(operations) }
}

fn verify(program: &Program<'_>, budget: Budget, trust: Trust) -> (Verdict, Method) {
    if let Some(violation) = find_thin_air(program) {
        return (Verdict::Violation(violation), Method::Values);
    }
    if trust == Trust::Versions && ordered::is_possible(program) {
        match ordered::verify(program) {
            ordered::Found::Order => return (Verdict::Sequential, Method::Versions),
            ordered::Found::Violation(violation) => {
                return (Verdict::Violation(violation), Method::Versions);
            }
            ordered::Found::Unclear => {}
        }
    }
    let verdict = match search::verify(program, budget) {
        search::Found::Order => Verdict::Sequential,
        search::Found::Violation(violation) => Verdict::Violation(violation),
        search::Found::OutOfBudget => Verdict::Unknown(UnknownReason::OutOfBudget),
    };
    (verdict, Method::Search)
}

/// Finds a read of a value that was never written, or only by a failed write.
fn find_thin_air(program: &Program<'_>) -> Option<Violation> {
    by_key(program.checked()).into_iter().find_map(|(key, operations)| {
        let register = crate::linearizable::register::Register::new(key, &operations);
        thin_air::verify(&register.expect("the program has only register operations"))
    })
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Values => "by values alone",
            Self::Versions => "by versions",
            Self::Search => "by search",
        })
    }
}

/// The verdict with its method.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let method = |f: &mut fmt::Formatter<'_>| match self.method {
            Some(method) => write!(f, " ({method})"),
            None => Ok(()),
        };
        match &self.verdict {
            Verdict::Sequential => {
                f.write_str("sequentially consistent")?;
                method(f)
            }
            Verdict::Violation(violation) => {
                f.write_str("not sequentially consistent")?;
                method(f)?;
                write!(f, "\n{violation}")
            }
            Verdict::Unknown(doubt) => write!(f, "unknown\n{doubt}"),
        }
    }
}

impl fmt::Display for UnknownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutOfBudget => f.write_str("the search ran out of its budget"),
            Self::NotARegister { line, text } => {
                write!(f, "line {line}: `{text}` is not a single register operation")
            }
            Self::Level { line, level } => {
                write!(f, "line {line}: cannot order an operation at level {level}")
            }
        }
    }
}

#[cfg(test)]
mod tests;
