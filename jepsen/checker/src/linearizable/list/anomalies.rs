//! Finds impossible lists, and pairs of lists that cannot follow each other.
//!
//! The search finds all these violations and more, but these checks give better explanations.

use std::collections::HashMap;

use super::{Action, Found, List, show};
use crate::Violation;
use crate::history::Operation;
use crate::linearizable::object::Step;

/// A step on a list.
type ListStep<'a> = Step<'a, Action<'a>>;
/// A step, and the list that it read.
type Reader<'l, 'a> = (&'l ListStep<'a>, &'a [i64]);

/// Finds elements that were never appended or occur too often, pairs of lists where neither is a prefix of
/// the other, lost elements, and elements in the wrong order.
pub(in crate::linearizable) fn verify(list: &List<'_>) -> Option<Violation> {
    let mut readers: Vec<_> = list.readers().collect();
    readers.sort_by_key(|(_, found)| found.len());
    let mut appended: HashMap<i64, Vec<&ListStep<'_>>> = HashMap::new();
    for step in &list.steps {
        for &element in &step.action.appends {
            appended.entry(element).or_default().push(step);
        }
    }
    contradiction(list)
        .or_else(|| never_appended(list, &readers, &appended))
        .or_else(|| forked(list, &readers))
        .or_else(|| duplicated(list, &readers, &appended))
        .or_else(|| missing(list))
        .or_else(|| misplaced(list, &readers, &appended))
}

fn contradiction(list: &List<'_>) -> Option<Violation> {
    list.steps.iter().find_map(|step| match step.action.found {
        Found::Contradiction(seen) => {
            let why = format!(
                "line {}: {} contradicts the operation's other reads or appends",
                step.ret,
                show(seen)
            );
            Some(list.violation("one operation contradicts itself", &[step.source], why))
        }
        Found::Anything | Found::List(_) => None,
    })
}

/// Finds an element that was never appended. `readers` must be sorted by list length.
fn never_appended(
    list: &List<'_>,
    readers: &[Reader<'_, '_>],
    appended: &HashMap<i64, Vec<&ListStep<'_>>>,
) -> Option<Violation> {
    let mut known: &[i64] = &[];
    for &(reader, found) in readers {
        let more = found.strip_prefix(known).unwrap_or(found);
        known = found;
        let Some(&element) = more.iter().find(|&element| !appended.contains_key(element)) else {
            continue;
        };
        let line = reader.ret;
        let Some(failed) = list.failed.get(&element) else {
            let why = format!("line {line} saw {element}, but no client ever appended it");
            return Some(list.violation("an element from thin air", &[reader.source], why));
        };
        let why = format!(
            "line {line} saw {element}, but its only append (line {}) failed, and a failed append must never \
             take effect",
            failed.invoke_line
        );
        let rule = "an element of a failed append was seen";
        return Some(list.violation(rule, &[failed, reader.source], why));
    }
    None
}

/// Finds two lists where neither is a prefix of the other.
fn forked(list: &List<'_>, readers: &[Reader<'_, '_>]) -> Option<Violation> {
    let pair = readers.windows(2).find(|pair| !pair[1].1.starts_with(pair[0].1))?;
    let ((one, shorter), (other, longer)) = (pair[0], pair[1]);
    let why = format!(
        "a list only grows at its end, but line {} read {} and line {} read {}",
        one.ret,
        show(shorter),
        other.ret,
        show(longer)
    );
    let rule = "neither of two lists is a prefix of the other";
    Some(list.violation(rule, &[one.source, other.source], why))
}

/// Finds an element that occurs more often than appends of it had begun. Checks only the longest list,
/// because the others are its prefixes.
fn duplicated(
    list: &List<'_>,
    readers: &[Reader<'_, '_>],
    appended: &HashMap<i64, Vec<&ListStep<'_>>>,
) -> Option<Violation> {
    let (_, longest) = readers.last()?;
    let mut counts: HashMap<i64, usize> = HashMap::new();
    let mut count = |&element: &i64| {
        let count = counts.entry(element).or_default();
        *count += 1;
        (element, *count)
    };
    let counted: Vec<(i64, usize)> = longest.iter().map(&mut count).collect();
    // Go backwards from the last element, and track the earliest return of a step that read the element.
    let mut readers = readers.iter().rev().peekable();
    let mut earliest: Option<&ListStep<'_>> = None;
    for (at, &(element, count)) in counted.iter().enumerate().rev() {
        while let Some((reader, _)) = readers.next_if(|(_, found)| found.len() > at) {
            earliest = earliest.filter(|other| other.ret < reader.ret).or(Some(reader));
        }
        let reader = earliest?;
        let others = appended.get(&element).map_or(&[][..], Vec::as_slice);
        let begun = others.partition_point(|other| other.call < reader.ret);
        let own = others[..begun].iter().filter(|other| other.call == reader.call).count();
        if count > begun - own {
            return Some(appended_less(list, reader, element, others, begun - own));
        }
    }
    None
}

/// Reports that `reader` saw an element more often than it was appended.
fn appended_less(
    list: &List<'_>,
    reader: &ListStep<'_>,
    element: i64,
    appends: &[&ListStep<'_>],
    begun: usize,
) -> Violation {
    let line = reader.ret;
    let (rule, why) = if let (0, Some(first)) = (begun, appends.first()) {
        let later = first.call;
        let why =
            format!("line {line} saw {element}, but its append was invoked later, on line {later}");
        ("an element was seen before its append", why)
    } else {
        let why = format!(
            "line {line} saw {element} more often than it could have been appended (appends begun: {begun})"
        );
        ("an append took effect twice", why)
    };
    let appends = appends.iter().take(APPENDS_SHOWN_MAX).map(|step| step.source);
    let sources: Vec<&Operation> = appends.chain([reader.source]).collect();
    list.violation(rule, &sources, why)
}

/// Finds an element that a read missed, although it was certainly in the list when the read began. The lists
/// must have passed [`forked`].
fn missing(list: &List<'_>) -> Option<Violation> {
    let readers: Vec<_> = list.readers().collect();
    let longest = readers.iter().map(|(_, found)| found).max_by_key(|found| found.len())?;
    let mut lengths: HashMap<i64, usize> = HashMap::new();
    for (at, &element) in longest.iter().enumerate() {
        lengths.entry(element).or_insert(at + 1);
    }
    // For each reader, the shortest list read by it or by a reader that began later.
    let mut shortest = readers.clone();
    for at in (1..shortest.len()).rev() {
        if shortest[at].1.len() < shortest[at - 1].1.len() {
            shortest[at - 1] = shortest[at];
        }
    }
    list.steps.iter().filter(|step| step.is_certain()).find_map(|step| {
        // The minimum length of the list after the step has returned.
        let length = match (step.action.before(), step.action.appends.as_slice()) {
            (Some(before), appends) => before.len() + appends.len(),
            (None, [.., last]) => lengths.get(last).copied().unwrap_or(usize::MAX),
            (None, []) => 0,
        };
        let later = readers.partition_point(|(reader, _)| reader.call <= step.ret);
        let &(reader, found) = shortest.get(later)?;
        (found.len() < length).then(|| lost(list, step, reader, found))
    })
}

/// Finds an element that precedes another, although its append began after the other's had returned.
/// Considers only elements that were appended once.
fn misplaced(
    list: &List<'_>,
    readers: &[Reader<'_, '_>],
    appended: &HashMap<i64, Vec<&ListStep<'_>>>,
) -> Option<Violation> {
    let &(reader, longest) = readers.last()?;
    let mut earliest: Option<(i64, &ListStep<'_>)> = None;
    for &element in longest.iter().rev() {
        let Some(&[append]) = appended.get(&element).map(Vec::as_slice) else { continue };
        if let Some((later, other)) = earliest.filter(|(_, other)| other.ret < append.call) {
            let why = format!(
                "line {} acknowledged the append of {later} before that of {element} was invoked on line {}; but \
                 line {} read {element} before {later}",
                other.ret, append.call, reader.ret
            );
            let sources = [other.source, append.source, reader.source];
            return Some(list.violation("two elements are in the wrong order", &sources, why));
        }
        earliest = earliest.filter(|(_, other)| other.ret < append.ret).or(Some((element, append)));
    }
    None
}

/// Reports that `reader` missed an element that was in the list when `step` returned.
fn lost(list: &List<'_>, step: &ListStep<'_>, reader: &ListStep<'_>, found: &[i64]) -> Violation {
    let (rule, was) = match step.action.before() {
        None => ("an acknowledged append is missing", "acknowledged an append".to_owned()),
        Some(before) => ("a list became shorter", format!("read {}", show(before))),
    };
    let (ret, call, found) = (step.ret, reader.call, show(found));
    let why = format!("line {ret} {was} before line {call} was invoked, which read {found}");
    list.violation(rule, &[step.source, reader.source], why)
}

/// The maximum number of appends of one element that an explanation cites.
const APPENDS_SHOWN_MAX: usize = 2;
