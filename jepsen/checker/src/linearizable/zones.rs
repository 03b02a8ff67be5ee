//! Checks registers whose values are written once, in O(n log n).
//!
//! Such a value is current during one unbroken interval. So the steps that write or read it, called its
//! *cluster*, are adjacent in every legal order, and it is enough to order whole clusters:
//!
//! ```text
//!   f = earliest return in the cluster, s = latest call
//!
//!   write 1 ├──┤f                      f < s: the forward zone [f, s]. The value is certainly
//!    read 1        s├───┤              current throughout the zone
//!   write 2 s├──────────┤f             f > s: the backward zone [s, f]. The value may have been
//!    read 2   s├────┤                  current for only an instant in the zone
//! ```
//!
//! Cluster A precedes cluster B if some step of A returned before some step of B was called: `f(A) < s(B)`.
//! Two clusters must not precede each other, and two backward zones never do. So the violations are:
//! - two forward zones that overlap,
//! - a backward zone inside a forward zone,
//! - within a cluster, a step that returned before the write was called.
//!
//! If all steps are reads and writes and every value is written once, there are no other violations (Gibbons
//! and Korach). With other kinds of step, a violation found here is still real, but there may be others.
//!
//! A step that read one value and wrote another belongs to both clusters. The initial null is a virtual write
//! at line 0.

use std::collections::HashMap;

use super::object::{NEVER, Step};
use super::register::{Action, Register, State, show};
use crate::Violation;
use crate::history::Operation;

/// Whether [`verify`] finds every violation of this register except values from thin air.
pub(super) fn is_complete(register: &Register<'_>) -> bool {
    let plain = |action| matches!(action, Action::Read(_) | Action::Write(Some(_)));
    register.steps.iter().all(|step| plain(step.action))
        && register.writers().values().all(|writers| writers.len() <= 1)
}

/// The steps that write or read one value.
#[derive(Debug)]
struct Cluster {
    state: State,
    /// The step that wrote the value, or `None` for the virtual initial write.
    writer: Option<usize>,
    /// The earliest return, and its step.
    f: (usize, Option<usize>),
    /// The latest call, and its step.
    s: (usize, Option<usize>),
}

/// Finds values that cannot be ordered.
pub(super) fn verify(register: &Register<'_>) -> Option<Violation> {
    let mut clusters = match clusters(register) {
        Ok(clusters) => clusters,
        Err(violation) => return Some(violation),
    };
    clusters.sort_unstable_by_key(|cluster| (cluster.f, cluster.s));
    let (forward, backward): (Vec<_>, Vec<_>) =
        clusters.iter().partition(|cluster| cluster.f.0 < cluster.s.0);

    // With the zones sorted by f, any overlap implies an overlap between two neighbours.
    if let Some(pair) = forward.windows(2).find(|pair| pair[1].f.0 < pair[0].s.0) {
        return Some(contradiction(register, pair[0], pair[1]));
    }
    // The forward zones are disjoint here, so only the last one that begins before s can enclose [s, f].
    backward.into_iter().find_map(|inner| {
        let after = forward.partition_point(|outer| outer.f.0 < inner.s.0);
        let outer = forward[..after].last()?;
        (inner.f.0 < outer.s.0).then(|| contradiction(register, outer, inner))
    })
}

/// Builds the clusters of the values that are written once. Fails if a single cluster contains a violation.
fn clusters(register: &Register<'_>) -> Result<Vec<Cluster>, Violation> {
    let steps = &register.steps;
    let mut clusters: HashMap<State, Cluster> = HashMap::new();
    for (state, writers) in register.writers() {
        let cluster = match (state, writers.as_slice()) {
            (None, []) => Cluster { state, writer: None, f: (0, None), s: (0, None) },
            (Some(_), &[writer]) => {
                let (f, s) =
                    ((steps[writer].ret, Some(writer)), (steps[writer].call, Some(writer)));
                Cluster { state, writer: Some(writer), f, s }
            }
            _ => continue,
        };
        clusters.insert(state, cluster);
    }
    let mut swaps: HashMap<State, usize> = HashMap::new();
    for (at, step) in steps.iter().enumerate() {
        // An indeterminate swap may never have read anything.
        let Some(state) = step.action.state_read().filter(|_| step.is_certain()) else { continue };
        let Some(cluster) = clusters.get_mut(&state) else { continue };
        if let Some(writer) = cluster.writer
            && step.ret < steps[writer].call
        {
            return Err(from_the_future(register, at, writer));
        }
        if matches!(step.action, Action::Swap(..))
            && let Some(first) = swaps.insert(state, at)
        {
            return Err(swapped_twice(register, state, first, at));
        }
        cluster.f = cluster.f.min((step.ret, Some(at)));
        cluster.s = cluster.s.max((step.call, Some(at)));
    }
    // The value of an indeterminate write may never have been current, unless a certain step read it.
    Ok(clusters.into_values().filter(|cluster| cluster.f.0 != NEVER).collect())
}

fn from_the_future(register: &Register<'_>, reader: usize, writer: usize) -> Violation {
    let (reader, writer) = (&register.steps[reader], &register.steps[writer]);
    Violation {
        key: register.key.to_owned(),
        rule: "a value was seen before its write",
        operations: register.cite(&[reader.source, writer.source]),
        why: format!(
            "line {} saw {}, but its only write was invoked later, on line {}",
            reader.ret,
            show(reader.action.state_read().flatten()),
            writer.call
        ),
    }
}

fn swapped_twice(register: &Register<'_>, state: State, first: usize, second: usize) -> Violation {
    let (first, second) = (&register.steps[first], &register.steps[second]);
    let mut sources = vec![first.source, second.source];
    let writer = register.steps.iter().find(|step| step.action.state_written() == Some(state));
    sources.extend(writer.map(|step| step.source));
    let value = show(state);
    Violation {
        key: register.key.to_owned(),
        rule: "two conditional writes replaced the same value",
        operations: register.cite(&sources),
        why: format!(
            "the key held {value} only once, so only one of the conditional writes on lines {} and {} can \
             have replaced it",
            first.call, second.call
        ),
    }
}

/// Reports that `one` and `other` precede each other.
fn contradiction(register: &Register<'_>, one: &Cluster, other: &Cluster) -> Violation {
    // The initial value is always the older one. Otherwise, the step that was called last saw the wrong
    // value.
    let age = |cluster: &Cluster| (cluster.writer.is_none(), cluster.s);
    let (old, new) = if age(one) > age(other) { (one, other) } else { (other, one) };
    let step = |at: Option<usize>| at.map(|at| &register.steps[at]);
    let (old_first, old_last) = (step(old.f.1), step(old.s.1));
    let (new_first, new_last) = (step(new.f.1), step(new.s.1));
    let (old_value, new_value) = (show(old.state), show(new.state));

    let acknowledged = new.f.1 == new.writer;
    let is_final = old_last.is_some_and(|step| step.source.extras.is_final);
    let rule = match old_last.map(|step| step.action) {
        Some(Action::Swap(..)) if acknowledged => {
            "a conditional write replaced an overwritten value"
        }
        _ if acknowledged && is_final => "an acknowledged write is missing at the final read",
        _ if acknowledged => "stale read after an acknowledged write",
        _ => "reads went back from a newer value to an older",
    };
    let older = match old_first {
        Some(first) => format!(
            "{old_value} is older than {new_value}: {} before line {} was invoked",
            describe_return(first, old.state),
            new.s.0
        ),
        None => format!("{old_value} is the initial value and older than {new_value}"),
    };
    let newer = new_first.expect("only the initial value has a virtual write, and it is the older");
    let why = format!(
        "{older}; but {} before line {} was invoked, which saw {old_value}",
        describe_return(newer, new.state),
        old.s.0
    );
    let cited = [old_first, old_last, new_first, new_last];
    let sources: Vec<&Operation> = cited.iter().flatten().map(|step| step.source).collect();
    Violation { key: register.key.to_owned(), rule, operations: register.cite(&sources), why }
}

/// Describes how the return of a step proves that its cluster's value was current.
fn describe_return(step: &Step<'_, Action>, state: State) -> String {
    let verb = match step.action {
        Action::Read(_) => "returned",
        action if action.state_written() == Some(state) => "acknowledged",
        _ => "replaced",
    };
    format!("line {} {verb} {}", step.ret, show(state))
}
