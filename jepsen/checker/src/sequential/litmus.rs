//! Litmus tests: small programs, each with an outcome that distinguishes sequential consistency from a weaker
//! model.
//!
//! A test runs the sessions of a [`Litmus`] concurrently against a database, repeatedly and on fresh keys. It
//! passes each outcome to [`Litmus::check`], which decides from the definition. The forbidden outcomes listed
//! here are the classic ones. They serve as documentation and as tests of the checker.
//!
//! ```text
//!   store buffering    w x 1 ─▶ r y null      Each read precedes the other session's write, which
//!                      w y 1 ─▶ r x null      precedes that session's read: a cycle.
//! ```
//!
//! Sources: Adve and Gharachorloo, "Shared memory consistency models" (1996); Alglave, Maranget and
//! Tautschnig, "Herding cats" (2014) for the names.

use super::{Budget, Report, check_operations};
use crate::history::{Extras, MicroOp, Operation, Outcome, Value};

/// One step of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Writes a value to a key.
    Write(&'static str, i64),
    /// Reads a key.
    Read(&'static str),
}

/// The results of each session's reads, in program order. `None` means that the key was absent.
pub type Outcomes = Vec<Vec<Option<i64>>>;

/// A small program.
#[derive(Clone, Copy, Debug)]
pub struct Litmus {
    /// The name used in the literature.
    pub name: &'static str,
    /// The anomaly that the forbidden outcomes demonstrate.
    pub anomaly: &'static str,
    /// The steps of each session. All keys start absent, and each value is written once.
    pub sessions: &'static [&'static [Step]],
    /// Outcomes that sequential consistency forbids, as the results of each session's reads.
    pub forbidden: &'static [&'static [&'static [Option<i64>]]],
}

use Step::{Read, Write};

/// Every program.
pub const ALL: &[Litmus] = &[
    Litmus {
        name: "SB (store buffering)",
        anomaly: "a session's read overtook its own earlier write of another key",
        sessions: &[&[Write("x", 1), Read("y")], &[Write("y", 1), Read("x")]],
        forbidden: &[&[&[None], &[None]]],
    },
    Litmus {
        name: "MP (message passing)",
        anomaly: "a later write was seen, and an earlier one of the same session was not",
        sessions: &[&[Write("x", 1), Write("y", 1)], &[Read("y"), Read("x")]],
        forbidden: &[&[&[], &[Some(1), None]]],
    },
    Litmus {
        name: "LB (load buffering)",
        anomaly: "each of two reads saw a write that was made after the other read",
        sessions: &[&[Read("x"), Write("y", 1)], &[Read("y"), Write("x", 1)]],
        forbidden: &[&[&[Some(1)], &[Some(1)]]],
    },
    Litmus {
        name: "IRIW (independent reads of independent writes, long fork)",
        anomaly: "two observers saw two writes in opposite orders",
        sessions: &[
            &[Write("x", 1)],
            &[Write("y", 1)],
            &[Read("x"), Read("y")],
            &[Read("y"), Read("x")],
        ],
        forbidden: &[&[&[], &[], &[Some(1), None], &[Some(1), None]]],
    },
    Litmus {
        name: "WRC (write-to-read causality)",
        anomaly: "a write was seen, and one that its writer had seen before was not",
        sessions: &[&[Write("x", 1)], &[Read("x"), Write("y", 1)], &[Read("y"), Read("x")]],
        forbidden: &[&[&[], &[Some(1)], &[Some(1), None]]],
    },
    Litmus {
        name: "CoRR (coherence of two reads)",
        anomaly: "a session saw a write and then the state before it",
        sessions: &[&[Write("x", 1)], &[Read("x"), Read("x")]],
        forbidden: &[&[&[], &[Some(1), None]]],
    },
    Litmus {
        name: "CoRR2 (coherence for two observers)",
        anomaly: "two observers saw two writes of one key in opposite orders",
        sessions: &[
            &[Write("x", 1)],
            &[Write("x", 2)],
            &[Read("x"), Read("x")],
            &[Read("x"), Read("x")],
        ],
        forbidden: &[
            &[&[], &[], &[Some(1), Some(2)], &[Some(2), Some(1)]],
            &[&[], &[], &[Some(2), Some(1)], &[Some(1), Some(2)]],
        ],
    },
    Litmus {
        name: "CoWR (coherence of a write and a read)",
        anomaly: "a session did not see its own write, nor one that replaced it",
        sessions: &[&[Write("x", 1), Read("x")], &[Write("x", 2), Read("x")]],
        forbidden: &[
            &[&[None], &[Some(2)]],
            &[&[Some(1)], &[None]],
            &[&[None], &[None]],
            // Each saw the other's write as the last one.
            &[&[Some(2)], &[Some(1)]],
        ],
    },
    Litmus {
        name: "CoRW (coherence of a read and a write)",
        anomaly: "a session's write came before one that the session had seen",
        sessions: &[&[Read("x"), Write("x", 1)], &[Write("x", 2)], &[Read("x"), Read("x")]],
        forbidden: &[&[&[Some(1)], &[], &[None, None]], &[&[Some(2)], &[], &[Some(1), Some(2)]]],
    },
    Litmus {
        name: "2+2W (two writers of two keys)",
        anomaly: "two sessions each had their first write replaced by the other's last",
        sessions: &[
            &[Write("x", 1), Write("y", 2), Read("y")],
            &[Write("y", 1), Write("x", 2), Read("x")],
        ],
        forbidden: &[&[&[Some(1)], &[Some(1)]]],
    },
];

impl Litmus {
    /// Every conceivable outcome: each read returns absent, or any value written to its key.
    pub fn outcomes(&self) -> Vec<Outcomes> {
        let steps = || self.sessions.iter().flat_map(|steps| steps.iter());
        let mut all: Vec<Outcomes> = vec![vec![Vec::new(); self.sessions.len()]];
        for (session, steps_here) in self.sessions.iter().enumerate() {
            for step in *steps_here {
                let Read(key) = step else { continue };
                let written = steps().filter_map(|step| match step {
                    Write(to, value) if to == key => Some(Some(*value)),
                    _ => None,
                });
                let seen: Vec<_> = std::iter::once(None).chain(written).collect();
                let longer = |outcome: Outcomes| {
                    seen.iter()
                        .map(move |&value| {
                            let mut outcome = outcome.clone();
                            outcome[session].push(value);
                            outcome
                        })
                        .collect::<Vec<_>>()
                };
                all = all.into_iter().flat_map(longer).collect();
            }
        }
        all
    }

    /// The operations of a run with this outcome, with all sessions concurrent. Returns `None` if the number
    /// of values does not match the number of reads.
    pub fn operations(&self, outcome: &[Vec<Option<i64>>]) -> Option<Vec<Operation>> {
        let reads = |steps: &[Step]| steps.iter().filter(|step| matches!(step, Read(_))).count();
        let fits = outcome.len() == self.sessions.len()
            && self.sessions.iter().zip(outcome).all(|(steps, seen)| reads(steps) == seen.len());
        if !fits {
            return None;
        }
        let mut operations = Vec::new();
        for (process, (steps, seen)) in self.sessions.iter().zip(outcome).enumerate() {
            let mut seen = seen.iter();
            for (at, step) in steps.iter().enumerate() {
                let micro_op = match *step {
                    Write(key, value) => MicroOp::Write { key: key.to_owned(), value },
                    Read(key) => {
                        let value = seen.next()?.map_or(Value::Absent, Value::Integer);
                        MicroOp::Read { key: key.to_owned(), value }
                    }
                };
                // All first steps are invoked, then all of them return. The later steps follow the same
                // pattern.
                let line = at * 2 * self.sessions.len() + process + 1;
                operations.push(Operation {
                    process: process as u64,
                    invoke_line: line,
                    return_line: Some(line + self.sessions.len()),
                    micro_ops: vec![micro_op],
                    outcome: Outcome::Ok,
                    extras: Extras::default(),
                });
            }
        }
        operations.sort_by_key(|operation| operation.invoke_line);
        Some(operations)
    }

    /// Checks an outcome against the definition. Returns `None` if the number of values does not match the
    /// number of reads.
    pub fn check(&self, outcome: &[Vec<Option<i64>>]) -> Option<Report> {
        Some(check_operations(&self.operations(outcome)?, Budget::default()))
    }
}
