//! Checks that the whole store is causally convergent (CCv).
//!
//! An operation's *causal past*, or past, is everything that its session did or saw before it, and
//! transitively the pasts of those operations. There must be ONE order of all writes in which each write
//! follows its past. Every read must return the last write of its key, in that order, among the writes in its
//! past. It returns absent if there is no such write, or if that write is a delete. Sessions may see writes
//! at different times. They never see an effect without its causes, and never disagree on which of two writes
//! wins.
//!
//! ```text
//!   process 0 ─▶ w x 1 ─▶ w y 1         message passing: a session that sees y = 1 has x = 1 in its past,
//!   process 1 ─▶ r y 1 ─▶ r x null !    so it must not read x as absent
//!
//!   process 2 ─▶ r x 1 ─▶ r y null      long fork: allowed here. Two concurrent writes may become
//!   process 3 ─▶ r y 1 ─▶ r x null      visible in any order
//! ```
//!
//! If every value of a key is written once, a read's value identifies the write that it saw. A history is
//! then valid if and only if it has none of five *bad patterns* ([`Pattern`]). The checker keeps one vector
//! clock per operation, and takes O(operations × sessions).
//!
//! How operations are interpreted (the contract is section 1 of `docs/spec.md`):
//! - A session is a process. `token_from` passes on the operations that a process had completed before that
//!   line. A failed operation has no effect, but the operations before and after it in its session stay
//!   ordered.
//! - An operation without a level is causal. A conditional write always goes through the log. A successful
//!   one has seen the value that it replaced. A failed one is ignored.
//! - *Causal* operations follow the definition above.
//! - *Strict* operations, conditions and *sequential* writes also follow it.
//! - A *sequential* read sees only the log. From its past, it must reflect the log writes, and the writes that
//!   its own session has made or read (including those passed by tokens). It may miss another local write,
//!   which may not be folded yet. So may a strict read or a condition in an outage. As with any read, the write
//!   that it saw is in the past of later operations.
//! - *Eventual* reads guarantee nothing, so the checker verifies only that their values were written.
//!   *Eventual* writes carry no dependencies: a session that sees one need not see anything else. But such a
//!   write is in the past of its own session's later operations, and it overwrites that session's earlier
//!   writes to the key.
//! - An indeterminate write happened if an operation saw it, and then carries its session's past. Otherwise
//!   it is ignored. A failed write never happened, so reading it is a [`Pattern::ThinAirRead`].
//! - A read of an absent key does not identify the delete that it saw, unless an acknowledged delete has the
//!   same version. Otherwise the checker tries every delete of the key, and the initial state, wherever the
//!   choice matters. If that takes too long, the verdict is [`Verdict::Unknown`], never a guess.
//!
//! The verdict depends on a complete record of the tokens that clients exchange. An unrecorded token is a
//! dependency that the checker cannot see, so it may accept an invalid history. Versions only determine which
//! delete to try first. If all acknowledged writes have versions, valid histories with deletes are nearly
//! always decided. Long histories without versions often are not.
//!
//! Source: Bouajjani, Enea, Guerraoui, Hamza, "On verifying causal consistency" (POPL 2017), for the patterns
//! and the proof that there are no others if values are written once.

#[cfg(test)]
mod definition;
mod explain;
mod program;
mod walk;

use std::fmt;

use crate::history::{History, Operation};
use crate::linearizable::{by_key, register::Register, thin_air};
use crate::{Counts, Violation};
use explain::Explain;
use program::Program;
use walk::{AbsentReads, Guesses};

/// The verdict on a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Some order of the writes explains every read.
    Causal,
    /// No order of the writes explains every read.
    Violation(Pattern, Violation),
    /// The history could not be checked.
    Unknown(UnknownReason),
}

/// An anomaly that causal convergence forbids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Pattern {
    /// A read returned a value that was never written, or only by a failed write.
    ThinAirRead,
    /// An operation is in its own past.
    CyclicCO,
    /// A read returned the initial state, although a write of the key is in its past.
    WriteCOInitRead,
    /// A read returned a write, although the read's past has a causally later write of the same key.
    WriteCORead,
    /// Each read is valid alone, but no order of the writes explains all of them.
    CyclicCF,
}

/// Why a history could not be checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UnknownReason {
    /// This operation may have seen any of several deletes, and there were too many combinations to try.
    Absent {
        /// The line of its invocation.
        line: usize,
    },
    /// Two writes of a key wrote the same value, so it is unknown which one a read saw.
    WrittenTwice {
        /// The key.
        key: String,
        /// The lines of the two invocations.
        lines: (usize, usize),
    },
    /// The operation is not a register operation, or has several micro-operations.
    NotARegister {
        /// The line of its invocation.
        line: usize,
        /// The operation as text.
        text: String,
    },
    /// An unknown level.
    Level {
        /// The line of its invocation.
        line: usize,
        /// The requested level.
        level: String,
    },
}

/// A verdict, with the size of the checked history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// The numbers of operations and keys.
    pub counts: Counts,
}

/// The limit on the work spent on finding out which deletes the reads saw.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    /// The maximum number of operations to visit, summed over all combinations. The first combination is
    /// always tried.
    pub operations: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { operations: 200_000 }
    }
}

/// Checks every operation of a history.
pub fn check(history: &History) -> Report {
    check_operations(&history.operations(), Budget::default())
}

/// Like [`check`], for the operations of one history in invocation order.
pub fn check_operations(operations: &[Operation], budget: Budget) -> Report {
    let verdict = match Program::new(operations) {
        Ok(program) => verify(&program, budget),
        Err(doubt) => Verdict::Unknown(doubt),
    };
    Report { verdict, counts: Counts::of(operations) }
}

fn verify(program: &Program<'_>, budget: Budget) -> Verdict {
    if let Some(violation) = find_thin_air(program) {
        return Verdict::Violation(Pattern::ThinAirRead, violation);
    }
    if let Some(violation) = Explain::new(program).thin_swap() {
        return Verdict::Violation(Pattern::ThinAirRead, violation);
    }
    let Some(line) = program.first_undecided_line() else {
        return match attempt(program, &mut AbsentReads::Open) {
            Ok(()) => Verdict::Causal,
            Err((pattern, violation)) => Verdict::Violation(pattern, violation),
        };
    };
    let mut guesses = Guesses::default();
    let mut left = budget.operations;
    let mut first = None;
    loop {
        let mut absent_reads = AbsentReads::Guessed(&mut guesses);
        if first.is_some() {
            if is_valid(program, &mut absent_reads) {
                return Verdict::Causal;
            }
        } else {
            let Err(anomaly) = attempt(program, &mut absent_reads) else { return Verdict::Causal };
            // Prefer a violation that holds for every choice of deletes, because it gives the better
            // explanation.
            if let Err((pattern, violation)) = attempt(program, &mut AbsentReads::Open) {
                return Verdict::Violation(pattern, violation);
            }
            first = Some(anomaly);
        }
        if !guesses.advance()
            && let Some((pattern, mut violation)) = first.take()
        {
            if guesses.made > 1 {
                violation.why +=
                    "; every other choice of deletes for the reads of absent keys fails too";
            }
            return Verdict::Violation(pattern, violation);
        }
        match left.checked_sub(program.steps.len()) {
            Some(rest) => left = rest,
            None => return Verdict::Unknown(UnknownReason::Absent { line }),
        }
    }
}

/// Like [`attempt`], but builds no explanation.
fn is_valid(program: &Program<'_>, absent_reads: &mut AbsentReads<'_>) -> bool {
    let (sources, outcome) = walk::walk(program, absent_reads, &[]);
    outcome.is_ok_and(|walked| walk::cyclic(program, &sources, &walked.replaced).is_none())
}

/// Checks the history with one choice of sources for the reads of absent keys.
fn attempt(
    program: &Program<'_>,
    absent_reads: &mut AbsentReads<'_>,
) -> Result<(), (Pattern, Violation)> {
    let (sources, outcome) = walk::walk(program, absent_reads, &[]);
    let explain = Explain::new(program).with_sources(&sources);
    match outcome {
        Ok(walked) => match walk::cyclic(program, &sources, &walked.replaced) {
            Some(cyclic) => Err(explain.no_order(&cyclic, &walked.replaced)),
            None => Ok(()),
        },
        Err(anomaly) => Err(explain.anomaly(&anomaly)),
    }
}

/// Finds a read, at any level, of a value that was never written or only by a failed write.
fn find_thin_air(program: &Program<'_>) -> Option<Violation> {
    by_key(program.operations).into_iter().find_map(|(key, operations)| {
        let register = Register::new(key, &operations);
        thin_air::verify(&register.expect("the program has only register operations"))
    })
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Causal => f.write_str("causally convergent"),
            Self::Violation(pattern, violation) => {
                write!(f, "not causally convergent ({pattern})\n{violation}")
            }
            Self::Unknown(doubt) => write!(f, "unknown\n{doubt}"),
        }
    }
}

impl fmt::Display for UnknownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent { line } => write!(
                f,
                "line {line}: several deletes could explain the absent key, and there are too many \
                 combinations to try"
            ),
            Self::WrittenTwice { key, lines: (one, other) } => write!(
                f,
                "key {key}: lines {one} and {other} wrote the same value, so it is unknown which write a read saw"
            ),
            Self::NotARegister { line, text } => {
                write!(f, "line {line}: `{text}` is not a single register operation")
            }
            Self::Level { line, level } => {
                write!(f, "line {line}: unknown consistency level {level}")
            }
        }
    }
}

#[cfg(test)]
mod tests;
