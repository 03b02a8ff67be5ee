//! Checks sets, maps and counters that expire: a key has what was written since it last expired.
//!
//! ```text
//!   adds    a ─── TTL ───▶
//!                 b ─── TTL ───▶         c ─── TTL ───▶
//!   reads   │ a   │ a b         │ none   │ c           │ none
//! ```
//!
//! The keys get only adds of unique elements, all with one TTL. So a read itself shows the refreshes that have kept
//! its elements alive. The time to check a key is cubic in the number of its operations: use many keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::expiry::{Bounds, Call};
use crate::problem::{exercised, violation};

/// An add that was acknowledged, or whose outcome is unknown.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Add {
    /// The keyspace and the key.
    pub key: String,
    /// An element that no other add of this key has.
    pub element: i64,
    /// If not, the outcome is unknown.
    pub is_acknowledged: bool,
    /// Session, level and times.
    pub call: Call,
}

/// A successful read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Read {
    /// The keyspace and the key.
    pub key: String,
    /// Empty if the key was absent.
    pub elements: BTreeSet<i64>,
    /// Session, level and times.
    pub call: Call,
}

/// An add that has taken effect, with its acknowledgement and the reads that show it.
struct Proven<'a> {
    add: &'a Add,
    proofs: Vec<Call>,
    /// The end of the first proof. The add's TTL began between the start of its call and this time.
    by: Duration,
}

/// Checks adds and reads, in any order. Returns the number of keys that a read found expired.
pub fn check(
    adds: &[Add],
    reads: &[Read],
    ttl: Duration,
    bounds: &Bounds,
) -> Result<usize, Problem> {
    let mut keys: BTreeMap<&str, (Vec<&Add>, Vec<&Read>)> = BTreeMap::new();
    adds.iter().for_each(|add| keys.entry(&add.key).or_default().0.push(add));
    reads.iter().for_each(|read| keys.entry(&read.key).or_default().1.push(read));
    let mut expired = 0;
    for (adds, reads) in keys.values() {
        let mut proven: Vec<_> = adds.iter().filter_map(|add| prove(add, reads)).collect();
        proven.sort_by_key(|of| of.add.call.start);
        let mut has_expired = false;
        for read in reads {
            check_shown(&proven, read, ttl, bounds)?;
            has_expired |= check_missing(&proven, read, ttl, bounds)?;
        }
        expired += usize::from(has_expired);
    }
    let found = reads.iter().filter(|read| !read.elements.is_empty()).count();
    exercised(found, "no read returned an element")?;
    exercised(expired, "no read found a key expired")
}

fn prove<'a>(add: &'a Add, reads: &[&Read]) -> Option<Proven<'a>> {
    let shown = reads.iter().filter(|read| read.elements.contains(&add.element));
    let proofs: Vec<Call> =
        shown.map(|read| read.call).chain(add.is_acknowledged.then_some(add.call)).collect();
    let by = proofs.iter().map(|call| call.end).min()?;
    Some(Proven { add, proofs, by })
}

/// The elements of a read must belong to one life, which may have lasted until the read.
fn check_shown(
    proven: &[Proven<'_>],
    read: &Read,
    ttl: Duration,
    bounds: &Bounds,
) -> Result<(), Problem> {
    let is_shown = |of: &&Proven<'_>| {
        read.elements.contains(&of.add.element) && of.add.call.start <= read.call.end
    };
    let shown: Vec<_> = proven.iter().filter(is_shown).collect();
    if shown.len() != read.elements.len() {
        return violation("a read returned an element that was not written", &[read]);
    }
    let Some((&first, later)) = shown.split_first() else { return Ok(()) };
    let mut last = first;
    for &next in later {
        if last.by + ttl + bounds.early < next.add.call.start {
            return violation("a write continued an expired value", &[last.add, next.add, read]);
        }
        if next.by > last.by {
            last = next;
        }
    }
    match bounds.late.get(&read.call.level) {
        Some(late) if last.by + ttl + *late < read.call.start => {
            violation("a value was read too long after its expiry", &[last.add, read])
        }
        _ => Ok(()),
    }
}

/// A read may lack an element that it must observe only if the refreshes that it knows leave room for an expiry.
/// Returns whether it lacks one.
fn check_missing(
    proven: &[Proven<'_>],
    read: &Read,
    ttl: Duration,
    bounds: &Bounds,
) -> Result<bool, Problem> {
    let is_shown = |of: &Proven<'_>| read.elements.contains(&of.add.element);
    let is_known =
        |of: &&Proven<'_>| is_shown(of) || of.proofs.iter().any(|call| call.precedes(&read.call));
    let known: Vec<_> = proven.iter().filter(is_known).collect();
    let surely_until = |of: &Proven<'_>| (of.add.call.start + ttl).saturating_sub(bounds.early);
    // The chain of refreshes from the latest missing add reaches furthest.
    let Some(&gone) = known.iter().rfind(|of| !is_shown(of)) else { return Ok(false) };
    let mut alive_until = surely_until(gone);
    for &refresh in &known {
        if refresh.by < alive_until {
            alive_until = alive_until.max(surely_until(refresh));
        }
    }
    if read.call.end < alive_until {
        return violation("an element vanished before its key's expiry", &[gone.add, read]);
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level::{self, Causal, Eventual, Sequential, Strict};
    use crate::problem::rule_of;

    const CONTINUED: &str = "a write continued an expired value";
    const EARLY: &str = "an element vanished before its key's expiry";
    const LATE: &str = "a value was read too long after its expiry";

    fn call(level: Level, at: u64) -> Call {
        let time = Duration::from_secs(at);
        Call { session: at, level, start: time, end: time }
    }

    /// An add whose element is its time.
    fn add(level: Level, at: u64) -> Add {
        let (key, element) = ("k".to_owned(), at as i64);
        Add { key, element, is_acknowledged: true, call: call(level, at) }
    }

    fn read(level: Level, at: u64, elements: &[i64]) -> Read {
        let elements = elements.iter().copied().collect();
        Read { key: "k".to_owned(), elements, call: call(level, at) }
    }

    /// Judges a read between two others that exercise the guarantee. The TTL is 10 s, and the tolerance 2 s.
    fn rule(adds: &[Add], judged: Read) -> &'static str {
        let early = Duration::from_secs(2);
        let late = [Strict, Causal, Eventual].map(|level| (level, early)).into();
        let adds = [&[add(Strict, 1)], adds].concat();
        let reads = [read(Strict, 2, &[1]), judged, read(Strict, 99, &[])];
        rule_of(check(&adds, &reads, Duration::from_secs(10), &Bounds { early, late }))
    }

    #[test]
    fn a_value_goes_within_the_bounds() {
        assert_eq!([8, 9].map(|at| rule(&[], read(Strict, at, &[]))), [EARLY, "valid"]);
        assert_eq!([13, 14].map(|at| rule(&[], read(Strict, at, &[1]))), ["valid", LATE]);
        let at_20 = |level| rule(&[], read(level, 20, &[1]));
        assert_eq!([Sequential, Eventual].map(at_20), ["valid", LATE]);
    }

    #[test]
    fn a_write_after_the_expiry_begins_a_new_value() {
        let then = |at: u64, level, elements: &[i64]| {
            rule(&[add(Strict, at)], read(level, at + 1, elements))
        };
        assert_eq!(then(13, Strict, &[1, 13]), "valid");
        assert_eq!(then(14, Strict, &[14]), "valid");
        assert_eq!(then(14, Strict, &[1, 14]), CONTINUED);
        assert_eq!(then(14, Sequential, &[1, 14]), CONTINUED);
    }

    #[test]
    fn a_timely_refresh_brings_the_earlier_content_back() {
        let adds = [add(Causal, 8), add(Strict, 15)];
        let at_20 = |elements: &[i64]| rule(&adds, read(Strict, 20, elements));
        assert_eq!([at_20(&[15]), at_20(&[1, 8, 15])], ["valid"; 2]);
        assert_eq!([at_20(&[8, 15]), at_20(&[1, 15])], [EARLY, CONTINUED]);
    }

    #[test]
    fn a_read_dates_an_add_with_an_unknown_outcome() {
        let adds = [Add { is_acknowledged: false, ..add(Strict, 5) }];
        let at_50 = |elements: &[i64]| rule(&adds, read(Strict, 50, elements));
        assert_eq!([at_50(&[5]), at_50(&[])], ["valid"; 2]);
    }

    #[test]
    fn an_element_needs_an_earlier_add() {
        for read in [read(Strict, 9, &[7]), read(Strict, 3, &[1, 5])] {
            let rule = rule(&[add(Strict, 5)], read);
            assert_eq!(rule, "a read returned an element that was not written");
        }
    }

    #[test]
    fn a_run_without_an_element_or_without_an_expiry_proves_nothing() {
        let bounds = Bounds { early: Duration::ZERO, late: BTreeMap::new() };
        for read in [read(Strict, 2, &[1]), read(Strict, 20, &[])] {
            let checked = check(&[add(Strict, 1)], &[read], Duration::from_secs(10), &bounds);
            assert_eq!(rule_of(checked), "unexercised");
        }
    }
}
