//! Checks that every read of a set contains all required elements, and no impossible ones.
//!
//! ```text
//!   process 0   add 7 ──ok──▶ read {7}        the read must see the addition, and it was not removed
//!   process 1   read {7} ──▶ remove 7 ──ok    the removal observed the addition, and cancels it
//!   process 2   add 7 (concurrent)            the removal did not observe it, so it stays (add wins)
//! ```
//!
//! A read contains an element if it sees an addition of it, and sees no removal that observed that addition.
//! As for counters, the operations that a read must see depend on its level. An eventual read must see none.
//! A causal or sequential read must see those of its own session. A strict read must also see those that the
//! log acknowledged before it, and a final read all that were acknowledged before it. A read may see any
//! other operation that had begun. The checks for each element are:
//! - *No phantoms*: the element was added by an operation that had begun and did not fail.
//! - *No lost elements*: the element is present if the read must see an addition that no removal can have
//!   observed. A removal cannot have observed an addition that was invoked after the removal returned.
//! - *No resurrected elements*: the element is absent if the read must see removals that certainly observed
//!   every addition.
//! - *No duplicates* within one reply.
//!
//! A removal certainly observed an addition in three cases:
//! - The addition is earlier in the removal's session.
//! - Both went through the log, and the addition was acknowledged before the removal was invoked.
//! - The element was added once, and the removal's session had read it. Neither that read nor the removal is
//!   eventual.
//!
//! A delete of the set is a removal of every element. The check is exact if each element is added once.
//! [`removes`](crate::removes) checks elements that are added repeatedly.
//!
//! Flags and siblings are also checked as sets ([`steps`]).

mod steps;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::history::{MicroOp, Operation, Outcome, Value};
use crate::promise::{Failure, Report, UnknownReason, violation};
use crate::session_order::Clock;
use crate::visibility::Visibility;
use crate::{History, Level, Violation};
use steps::{ON, added, elements, removed};

/// Checks every set of a history. Operations without a level are strict.
pub fn check(history: &History) -> Report {
    check_operations(&history.operations(), Level::Strict)
}

/// Like [`check`], for the operations of one history in invocation order. Operations without a level use
/// `default_level`. Takes time proportional to the number of returned and expected elements in all reads.
pub fn check_operations(operations: &[Operation], default_level: Level) -> Report {
    Report::new(operations, verify(operations, default_level))
}

/// The operations on an element.
#[derive(Default)]
struct Element {
    additions: Vec<usize>,
    removals: Vec<Removal>,
    failed: Option<usize>,
    /// For each chain, the position of its first read that returned the element and was not eventual.
    seen: BTreeMap<usize, u32>,
}

/// A removal of an element, or a delete of its set.
struct Removal {
    operation: usize,
    /// The additions that the removal certainly observed, sorted.
    observed: Vec<usize>,
}

impl Removal {
    fn new(operation: usize) -> Self {
        Self { operation, observed: Vec::new() }
    }
}

/// The elements of each set.
type Elements<'a> = HashMap<&'a str, BTreeMap<i64, Element>>;

fn verify(operations: &[Operation], default_level: Level) -> Result<(), Failure> {
    let visibility = Visibility::new(operations, default_level)?;
    let mut sets = Elements::new();
    for (at, operation) in operations.iter().enumerate() {
        take(&mut sets, at, operation)?;
    }
    for (at, operation) in operations.iter().enumerate() {
        if let ([MicroOp::Delete { key }], true) = (&operation.micro_ops[..], happened(operation)) {
            let elements = sets.get_mut(key.as_str()).into_iter().flat_map(BTreeMap::values_mut);
            elements.for_each(|element| element.removals.push(Removal::new(at)));
        }
    }
    for element in sets.values_mut().flat_map(BTreeMap::values_mut) {
        element.removals.sort_unstable_by_key(|removal| removal.operation);
    }
    let mut broken = None;
    visibility.order.walk(|at, own| {
        let operation = &operations[at];
        let Some(set) = sets.get_mut(operation.micro_ops[0].key()) else { return };
        match &operation.micro_ops[0] {
            MicroOp::Read { value, .. } if operation.outcome == Outcome::Ok => {
                let list = elements(value);
                broken = broken.take().or_else(|| verify_read(&visibility, set, at, list, own));
                record_seen(&visibility, set, at, list);
            }
            MicroOp::Delete { .. } => {
                set.values_mut().for_each(|element| record_observed(&visibility, element, at, own));
            }
            step => {
                for element in removed(step) {
                    if let Some(element) = set.get_mut(element) {
                        record_observed(&visibility, element, at, own);
                    }
                }
            }
        }
    });
    broken.map_or(Ok(()), |violation: Violation| Err(violation.into()))
}

fn happened(operation: &Operation) -> bool {
    operation.outcome == Outcome::Ok || operation.outcome.is_unknown()
}

fn take<'a>(sets: &mut Elements<'a>, at: usize, operation: &'a Operation) -> Result<(), Failure> {
    let set = sets.entry(operation.micro_ops[0].key()).or_default();
    let step = match operation.micro_ops.as_slice() {
        [MicroOp::Read { value: Value::Absent | Value::List(_) | Value::Integer(ON), .. }]
        | [MicroOp::Delete { .. }] => return Ok(()),
        [step] if added(step).is_some() || !removed(step).is_empty() => step,
        _ => return Err(UnknownReason::of_type(operation).into()),
    };
    if let Some(element) = added(step) {
        let element = set.entry(element).or_default();
        match happened(operation) {
            true => element.additions.push(at),
            false => element.failed = Some(at),
        }
    }
    for element in removed(step).iter().filter(|_| happened(operation)) {
        set.entry(*element).or_default().removals.push(Removal::new(at));
    }
    Ok(())
}

fn record_seen(
    visibility: &Visibility<'_>,
    set: &mut BTreeMap<i64, Element>,
    read: usize,
    list: &[i64],
) {
    let Some(place) = visibility.order.places[read] else { return };
    if visibility.levels[read] != Level::Eventual {
        for element in list {
            if let Some(element) = set.get_mut(element) {
                element.seen.entry(place.chain).or_insert(place.at);
            }
        }
    }
}

/// Records the additions that an operation certainly observed, if it is a removal of the element.
fn record_observed(
    visibility: &Visibility<'_>,
    element: &mut Element,
    removal: usize,
    own: &Clock,
) {
    let found = element.removals.binary_search_by_key(&removal, |removal| removal.operation);
    if let Ok(found) = found {
        let additions = element.additions.iter().copied();
        let observed = additions.filter(|&at| has_observed(visibility, element, removal, at, own));
        element.removals[found].observed = observed.collect();
    }
}

/// Whether a removal certainly observed an addition.
fn has_observed(
    visibility: &Visibility<'_>,
    element: &Element,
    removal: usize,
    addition: usize,
    own: &Clock,
) -> bool {
    let (removed, added) = (&visibility.operations[removal], &visibility.operations[addition]);
    let acknowledged = added.outcome == Outcome::Ok;
    let returned = added.return_line.is_some_and(|line| line < removed.invoke_line);
    let log = visibility.levels[addition].is_log() && visibility.levels[removal].is_log();
    let in_session = visibility.order.places[addition].is_some_and(|place| own.holds(place));
    let has_read = element.seen.iter().any(|(&chain, &at)| own.of(chain) >= at);
    let saw =
        element.additions.len() == 1 && visibility.levels[removal] != Level::Eventual && has_read;
    (acknowledged && (in_session || (log && returned))) || saw
}

fn verify_read(
    visibility: &Visibility<'_>,
    set: &BTreeMap<i64, Element>,
    read: usize,
    list: &[i64],
    own: &Clock,
) -> Option<Violation> {
    let operations = visibility.operations;
    let operation = &operations[read];
    let line = operation.return_line?;
    let mut held = BTreeSet::new();
    for &value in list {
        if !held.insert(value) {
            let why = format!("line {line} returned {value} twice");
            return Some(violation("an element twice in a set", &[operation], why));
        }
        let Some(element) = set.get(&value) else {
            let why = format!("line {line} returned {value}, which no client ever added");
            return Some(violation("a phantom element", &[operation], why));
        };
        let additions = || element.additions.iter().filter(|&&at| visibility.may_see(read, at));
        if additions().next().is_none() {
            let (others, why): (Vec<&Operation>, _) = match element.failed {
                Some(failed) => (
                    vec![operation, &operations[failed]],
                    format!(
                        "line {line} returned {value}, but its addition failed and must never take effect"
                    ),
                ),
                None => (
                    vec![operation],
                    format!("line {line} returned {value} before any client added it"),
                ),
            };
            return Some(violation("a phantom element", &others, why));
        }
        let ended = |addition: usize| {
            let mut removals = element.removals.iter().rev();
            removals.find(|removal| {
                removal.observed.binary_search(&addition).is_ok()
                    && visibility.must_see(read, own, removal.operation).is_some()
            })
        };
        // Check the last addition first, because it is the least likely to have been removed.
        let each = additions().rev().map(|&at| ended(at));
        if let Some(removals) = each.collect::<Option<Vec<_>>>() {
            let removal = removals[0].operation;
            let by = visibility.must_see(read, own, removal)?;
            let removed = operations[removal].return_line?;
            let why = format!(
                "line {line} returned {value}, although a removal had observed its addition: {}",
                by.why(removed)
            );
            let mut cited = vec![operation, &operations[removal]];
            cited.extend(additions().map(|&at| &operations[at]));
            return Some(violation("a removed element is back", &cited, why));
        }
    }
    // Check the elements that the read must contain.
    for (&value, element) in set {
        if held.contains(&value) {
            continue;
        }
        let kept = |addition: &&usize| {
            !element.removals.iter().rev().any(|removal| {
                let removed = operations[removal.operation].return_line;
                let too_early =
                    removed.is_some_and(|line| line < operations[**addition].invoke_line);
                visibility.may_see(read, removal.operation) && !too_early
            })
        };
        let certain = element.additions.iter().filter(kept);
        let mut certain = certain.filter_map(|&at| Some((at, visibility.must_see(read, own, at)?)));
        if let Some((addition, by)) = certain.next() {
            let added = operations[addition].return_line?;
            let why = format!(
                "line {line} did not return {value}, although no removal can have observed its addition: {}",
                by.why(added)
            );
            let cited = [operation, &operations[addition]];
            return Some(violation("an added element is missing", &cited, why));
        }
    }
    None
}

#[cfg(test)]
mod tests;
