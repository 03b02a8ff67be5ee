//! Checks that no acknowledged write of a register is lost at the end of a run.
//!
//! ```text
//!   w x 1 ──ok──▶ w x 2 ──ok──▶ r x 1 (final) !     2 certainly follows 1, and no write of x follows 2
//! ```
//!
//! For each acknowledged write of its key, a final read must return that write or one that may have
//! overwritten it. Any write may have overwritten it unless it certainly precedes it. Write A certainly
//! precedes write B of the same key in three cases:
//! - Both went through the log, and A returned before B was invoked.
//! - A is earlier in B's session (including tokens).
//! - B's session had read A, and neither that read nor B is eventual.
//!
//! No other order is certain. Of two local writes from different sessions, either may win regardless of their
//! lines, because the nodes' clocks decide ("acknowledged does not mean winning").
//!
//! If a value was written several times, or the key is absent, the read may have seen any write of that
//! state. A read may return an indeterminate write, but need not. The harness marks the final reads, and
//! starts them when all other operations have returned. A write that returns later is not required either.
//! Only keys with final reads can be checked. If a written key has none, the verdict is at best unknown.

use std::collections::{BTreeMap, HashMap};

use crate::history::{Operation, Outcome};
use crate::linearizable::register::{Action, State, action, show};
use crate::promise::{Failure, Report, UnknownReason, violation};
use crate::session_order::Clock;
use crate::visibility::Visibility;
use crate::{History, Level, Violation};

/// Checks every final read of a history. Operations without a level are strict.
pub fn check(history: &History) -> Report {
    check_operations(&history.operations(), Level::Strict)
}

/// Like [`check`], for the operations of one history in invocation order. Operations without a level use
/// `default_level`. Takes O(n) if each final read has only a few candidate writes.
pub fn check_operations(operations: &[Operation], default_level: Level) -> Report {
    Report::new(operations, verify(operations, default_level))
}

/// A write that a final read may have seen.
struct Candidate {
    /// The write, or `None` for the initial state.
    write: Option<usize>,
    /// For each chain, the position at which it first read the write.
    seen: BTreeMap<usize, u32>,
    /// An acknowledged write that certainly follows this one.
    missing: Option<usize>,
}

/// A state that final reads of a key returned, with all writes that may have produced it.
struct Final {
    read: usize,
    began: usize,
    candidates: Vec<Candidate>,
}

fn verify(operations: &[Operation], default_level: Level) -> Result<(), Failure> {
    let visibility = Visibility::new(operations, default_level)?;
    let actions: Vec<Action> = operations
        .iter()
        .map(|operation| action(operation).ok_or_else(|| UnknownReason::of_type(operation).into()))
        .collect::<Result<_, Failure>>()?;
    let mut finals = finals(operations, &actions)?;
    visibility.order.walk(|at, own| {
        let operation = &operations[at];
        if operation.outcome != Outcome::Ok {
            return;
        }
        let Some(of_key) = finals.get_mut(operation.micro_ops[0].key()) else { return };
        for end in of_key.iter_mut() {
            see(&visibility, at, &actions[at], end);
            let returned = operation.return_line.is_some_and(|line| line < end.began);
            if actions[at].state_written().is_some() && returned {
                for candidate in &mut end.candidates {
                    if candidate.missing.is_none() && is_before(&visibility, candidate, at, own) {
                        candidate.missing = Some(at);
                    }
                }
            }
        }
    });
    let mut ends: Vec<&Final> = finals.values().flatten().collect();
    ends.sort_by_key(|end| end.read);
    for end in ends {
        if end.candidates.iter().all(|candidate| candidate.missing.is_some()) {
            return Err(lost(operations, end, &actions[end.read]).into());
        }
    }
    let unread = operations.iter().zip(&actions).find(|(operation, action)| {
        action.state_written().is_some()
            && operation.outcome == Outcome::Ok
            && !finals.contains_key(operation.micro_ops[0].key())
    });
    match unread {
        _ if finals.is_empty() => Err(UnknownReason::NoFinalReads.into()),
        Some((write, _)) => {
            let key = write.micro_ops[0].key().to_owned();
            Err(UnknownReason::MissingFinalRead { key, node: None }.into())
        }
        None => Ok(()),
    }
}

/// Groups the final reads by key and by returned state. The last read to begin represents its group.
fn finals<'a>(
    operations: &'a [Operation],
    actions: &[Action],
) -> Result<HashMap<&'a str, Vec<Final>>, Failure> {
    let mut writers: HashMap<(&str, State), Vec<usize>> = HashMap::new();
    for (at, operation) in operations.iter().enumerate() {
        let happened = operation.outcome == Outcome::Ok || operation.outcome.is_unknown();
        if let Some(state) = actions[at].state_written().filter(|_| happened) {
            writers.entry((operation.micro_ops[0].key(), state)).or_default().push(at);
        }
    }
    let mut finals: HashMap<&str, Vec<Final>> = HashMap::new();
    for (at, operation) in operations.iter().enumerate() {
        let Action::Read(state) = actions[at] else { continue };
        if !operation.extras.is_final || operation.outcome != Outcome::Ok {
            continue;
        }
        let key = operation.micro_ops[0].key();
        let of_key = finals.entry(key).or_default();
        if let Some(group) = of_key.iter_mut().find(|end| actions[end.read] == actions[at]) {
            (group.read, group.began) = (at, operation.invoke_line);
            continue;
        }
        let writers = writers.get(&(key, state)).map_or(&[][..], Vec::as_slice);
        let initial = state.is_none().then_some(None);
        let candidates: Vec<Candidate> = initial
            .into_iter()
            .chain(writers.iter().copied().map(Some))
            .map(|write| Candidate { write, seen: BTreeMap::new(), missing: None })
            .collect();
        if candidates.is_empty() {
            let why = format!(
                "the final read returned {}, but no write could have produced it",
                show(state)
            );
            return Err(violation("a value from thin air at the end", &[operation], why).into());
        }
        of_key.push(Final { read: at, began: operation.invoke_line, candidates });
    }
    Ok(finals)
}

/// Records that a session read the same state as a final read, if only one write can have produced it.
fn see(visibility: &Visibility<'_>, at: usize, action: &Action, end: &mut Final) {
    let [candidate] = end.candidates.as_mut_slice() else { return };
    let same = match (action.state_read(), candidate.write) {
        (Some(found), Some(write)) => {
            crate::linearizable::register::action(&visibility.operations[write])
                .and_then(Action::state_written)
                .is_some_and(|left| left == found)
        }
        _ => false,
    };
    if let Some(place) = visibility.order.places[at].filter(|_| same)
        && visibility.levels[at] != Level::Eventual
    {
        candidate.seen.entry(place.chain).or_insert(place.at);
    }
}

/// Whether a candidate certainly precedes an acknowledged write. `own` is that write's past within its
/// session.
fn is_before(
    visibility: &Visibility<'_>,
    candidate: &Candidate,
    write: usize,
    own: &Clock,
) -> bool {
    let Some(one) = candidate.write else { return true };
    if one == write {
        return false;
    }
    let operations = visibility.operations;
    let returned = operations[one].return_line.filter(|_| operations[one].outcome == Outcome::Ok);
    let by_log = visibility.levels[one].is_log()
        && visibility.levels[write].is_log()
        && returned.is_some_and(|line| line < operations[write].invoke_line);
    let by_session = visibility.order.places[one].is_some_and(|place| own.holds(place));
    let by_read = visibility.levels[write] != Level::Eventual
        && candidate.seen.iter().any(|(&chain, &at)| own.of(chain) >= at);
    by_log || by_session || by_read
}

fn lost(operations: &[Operation], end: &Final, read: &Action) -> Violation {
    let read_of = &operations[end.read];
    let mut cited = vec![read_of];
    let mut lines = Vec::new();
    for candidate in end.candidates.iter().rev().take(CANDIDATES_SHOWN_MAX) {
        let missing =
            &operations[candidate.missing.expect("every candidate precedes an acknowledged write")];
        cited.push(missing);
        let after = missing.return_line.unwrap_or(missing.invoke_line);
        lines.push(match candidate.write {
            Some(write) => {
                cited.push(&operations[write]);
                let line = operations[write].return_line.unwrap_or(operations[write].invoke_line);
                format!("written on line {line}, before the write on line {after}")
            }
            None => format!("the initial state, before the write on line {after}"),
        });
    }
    let found = read.state_read().map_or_else(String::new, show);
    let why = format!(
        "the final read returned {found} ({}), but the later write was acknowledged and never overwritten",
        lines.join("; ")
    );
    violation("an acknowledged write is missing at the end", &cited, why)
}

/// The maximum number of candidate writes that an explanation cites.
const CANDIDATES_SHOWN_MAX: usize = 3;

#[cfg(test)]
mod tests;
