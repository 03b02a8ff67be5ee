//! Is the whole store causally convergent (CCv)?
//!
//! An operation's *causal past*, or past, is what its session did and saw before, and the pasts of that. There must be
//! ONE order of all writes that contains the past of each, such that every read returns the last write of
//! its key, in that order, among those in its past; absent if there is none, or if it is a delete. Sessions
//! may see writes at different times; they never see an effect without its causes, and never disagree on
//! which of two writes wins.
//!
//! ```text
//!   process 0 ─▶ w x 1 ─▶ w y 1         message passing: a session that sees y = 1 has x = 1 in its past,
//!   process 1 ─▶ r y 1 ─▶ r x null !    and cannot find x absent any more
//!
//!   process 2 ─▶ r x 1 ─▶ r y null      long fork: allowed here. Two writes that know nothing of each
//!   process 3 ─▶ r y 1 ─▶ r x null      other may arrive in any order
//! ```
//!
//! If every value of a key is written once, a read tells which write it saw, and a history is right exactly
//! if five *bad patterns* ([`Pattern`]) are absent. The search keeps one clock for each operation, and takes
//! O(operations × sessions).
//!
//! What counts, and why (the contract is section 1 of `docs/spec.md`):
//! - A session is a process, and `token_from` hands on what a process had completed before that line. A
//!   failed operation did nothing, but what follows it in its session still follows what precedes it.
//! - An operation that names no level is causal. A conditional write always goes through the log; one that
//!   succeeded has seen what it replaced. One that failed says nothing here.
//! - *Causal* operations: as above.
//! - *Strict and sequential* writes: as above. Their reads see only the log, so of their past they must show
//!   the log's writes and their own session's (tokens included), but not a local write that the session
//!   merely saw: it may not be folded yet. What they saw is in the past of what follows, like any read.
//! - *Eventual* reads promise nothing: they are left out, except that every value they return was written.
//!   *Eventual* writes carry no dependencies: a session that sees one need not see more. But the later operations of
//!   the writer's session have it in their past, and it is above what this session wrote to its key before.
//! - A write of unknown outcome happened if an operation saw it, with the past of its session; otherwise it
//!   does not matter. A failed write never happened: to see it is [`Pattern::ThinAirRead`].
//! - An absent key does not tell which delete removed it. Its version does, if a delete was acknowledged with
//!   the same version. Otherwise every delete of the key, and the initial state, is tried where it makes a
//!   difference; if that takes too long, the verdict is [`Verdict::Unknown`], never a guess.
//!
//! The verdict is only as good as the recorded exchange between clients: a token that was handed on and not
//! recorded is a cause that this checker does not know, so it will accept too much. Versions only say which
//! delete to try first: if all acknowledged writes show theirs, right histories with deletes are nearly
//! always decided, and long ones without versions often are not.
//!
//! Source: Bouajjani, Enea, Guerraoui, Hamza, "On verifying causal consistency" (POPL 2017): the patterns,
//! and the proof that there are no others if values are written once.

#[cfg(test)]
mod definition;
mod explain;
mod program;
mod walk;

use std::fmt;

use crate::history::{History, Operation};
use crate::linearizable::{by_key, evident, register::Register};
use crate::{Counts, Violation};
use explain::Explain;
use program::Program;
use walk::{Guesses, Nulls};

/// The verdict on a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// There is an order of the writes that explains every read.
    Causal,
    /// There is none.
    Violation(Pattern, Violation),
    /// The history could not be checked.
    Unknown(Doubt),
}

/// What no causally convergent store shows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Pattern {
    /// A value that was never written, or only by a failed write.
    ThinAirRead,
    /// An operation is in its own past.
    CyclicCO,
    /// A read found the initial state though a write of the key is in its past.
    WriteCOInitRead,
    /// A read found a write though another one of the key, which had it in its past, is in the read's.
    WriteCORead,
    /// Each read fits, but no order of the writes fits all of them.
    CyclicCF,
}

/// Why a history could not be checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Doubt {
    /// This operation may have found any of several deletes, and there were too many combinations to try.
    Absent {
        /// The line of its invocation.
        line: usize,
    },
    /// Two writes of a key left the same value, so the write that a read saw is unknown.
    WrittenTwice {
        /// The key.
        key: String,
        /// The lines of the two invocations.
        lines: (usize, usize),
    },
    /// An operation that no register has, or one with several steps.
    NotARegister {
        /// The line of its invocation.
        line: usize,
        /// What it does.
        text: String,
    },
    /// An unknown level.
    Level {
        /// The line of its invocation.
        line: usize,
        /// The level asked for.
        level: String,
    },
}

/// A verdict, and the size of what was checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// How much was checked.
    pub counts: Counts,
}

/// The effort allowed for finding out which deletes were seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    /// Operations that are visited, counted again for every combination. The first combination is always tried.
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

/// As [`check`], for the operations of one history in the order of their invocations.
pub fn check_operations(operations: &[Operation], budget: Budget) -> Report {
    let verdict = match Program::new(operations) {
        Ok(program) => judge(&program, budget),
        Err(doubt) => Verdict::Unknown(doubt),
    };
    Report { verdict, counts: Counts::of(operations) }
}

fn judge(program: &Program<'_>, budget: Budget) -> Verdict {
    if let Some(violation) = find_evident(program) {
        return Verdict::Violation(Pattern::ThinAirRead, violation);
    }
    if let Some(violation) = Explain::new(program).thin_swap() {
        return Verdict::Violation(Pattern::ThinAirRead, violation);
    }
    let Some(line) = program.line_open() else {
        return match attempt(program, &mut Nulls::Open) {
            Ok(()) => Verdict::Causal,
            Err((pattern, violation)) => Verdict::Violation(pattern, violation),
        };
    };
    let mut guesses = Guesses::default();
    let mut left = budget.operations;
    let mut first = None;
    loop {
        let mut nulls = Nulls::Guessed(&mut guesses);
        if first.is_some() {
            if is_right(program, &mut nulls) {
                return Verdict::Causal;
            }
        } else {
            let Err(broken) = attempt(program, &mut nulls) else { return Verdict::Causal };
            // The history is wrong for any explanation of the absent keys: that is the better explanation.
            if let Err((pattern, violation)) = attempt(program, &mut Nulls::Open) {
                return Verdict::Violation(pattern, violation);
            }
            first = Some(broken);
        }
        if !guesses.advance()
            && let Some((pattern, mut violation)) = first.take()
        {
            if guesses.made > 1 {
                violation.why +=
                    "; and no other choice of the deletes that the absent keys show is better";
            }
            return Verdict::Violation(pattern, violation);
        }
        match left.checked_sub(program.steps.len()) {
            Some(rest) => left = rest,
            None => return Verdict::Unknown(Doubt::Absent { line }),
        }
    }
}

/// As [`attempt`], without an explanation.
fn is_right(program: &Program<'_>, nulls: &mut Nulls<'_>) -> bool {
    let (sources, outcome) = walk::walk(program, nulls, &[]);
    outcome.is_ok_and(|walked| walk::cyclic(program, &sources, &walked.replaced).is_none())
}

/// Checks with one explanation of the absent keys.
fn attempt(program: &Program<'_>, nulls: &mut Nulls<'_>) -> Result<(), (Pattern, Violation)> {
    let (sources, outcome) = walk::walk(program, nulls, &[]);
    let explain = Explain::new(program).with_sources(&sources);
    match outcome {
        Ok(walked) => match walk::cyclic(program, &sources, &walked.replaced) {
            Some(cyclic) => Err(explain.no_order(&cyclic, &walked.replaced)),
            None => Ok(()),
        },
        Err(broken) => Err(explain.broken(&broken)),
    }
}

/// Finds a value that was never written, or only by a failed write, at any level.
fn find_evident(program: &Program<'_>) -> Option<Violation> {
    by_key(program.operations).into_iter().find_map(|(key, operations)| {
        let register = Register::new(key, &operations);
        evident::judge(&register.expect("the program took only operations of registers"))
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

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent { line } => write!(
                f,
                "line {line}: several deletes may be what was found absent, and there are too many \
                 combinations to try"
            ),
            Self::WrittenTwice { key, lines: (one, other) } => write!(
                f,
                "key {key}: lines {one} and {other} left the same value, and it is unknown which was seen"
            ),
            Self::NotARegister { line, text } => {
                write!(f, "line {line}: `{text}` is no single operation of a register")
            }
            Self::Level { line, level } => write!(f, "line {line}: there is no level {level}"),
        }
    }
}

#[cfg(test)]
mod tests;
