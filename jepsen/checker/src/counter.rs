//! Checks that every read of a counter is within the possible sums, and that the final value is exact.
//!
//! ```text
//!   process 0   add 5 ──ok──▶ read v         certain: 5, acknowledged in its own session
//!   process 1      add -2 (unknown)          possible: -2 and 3
//!   process 2           add 3 ...            so 5 - 2 ≤ v ≤ 5 + 3
//! ```
//!
//! A read includes every *certain* addition, and any subset of the *possible* ones. An addition is possible
//! if it began before the read returned and did not fail. The lower bound is the certain sum plus all
//! possible negative additions. The upper bound is the certain sum plus all possible positive ones. The
//! certain additions depend on the read:
//! - Eventual: none.
//! - Causal and sequential: those acknowledged earlier in its session (including tokens), at any level.
//! - Strict: the same, plus those that the log acknowledged before the read began.
//! - Final (marked by the harness, after all faults have healed): all that were acknowledged before the read
//!   began. The others are indeterminate by then, and each counts once or not at all. The read must equal the
//!   certain sum plus *some subset* of them.
//!
//! A bounded addition goes through the log, and counts if it succeeded. An addition that returns the new sum
//! is one operation with two micro-operations: `add`, and a read that includes the addition. An absent
//! counter is 0. A history that deletes a counter cannot be checked, because a delete cancels some additions
//! and not others.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{MicroOp, Operation, Outcome, Value};
use crate::promise::{Failure, Report, UnknownReason, violation};
use crate::session_order::Clock;
use crate::visibility::{Visibility, VisibleBy};
use crate::{History, Level, Violation};

/// Checks every counter of a history. Operations without a level are strict.
pub fn check(history: &History) -> Report {
    check_operations(&history.operations(), Level::Strict)
}

/// Like [`check`], for the operations of one history in invocation order. Operations without a level use
/// `default_level`. Takes O(n × (log n + sessions)), and longer for final reads with many indeterminate additions.
pub fn check_operations(operations: &[Operation], default_level: Level) -> Report {
    Report::new(operations, verify(operations, default_level))
}

/// The maximum number of subset sums to compare with a final read. Above it, only the bounds are checked.
const SUMS_MAX: usize = 100_000;

/// The sums of the positive and of the negative amounts.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sum {
    pub(crate) up: i128,
    pub(crate) down: i128,
}

impl Sum {
    fn plus(self, amount: i128) -> Self {
        Self { up: self.up + amount.max(0), down: self.down + amount.min(0) }
    }

    pub(crate) fn net(self) -> i128 {
        self.up + self.down
    }
}

/// The prefix sums of a sequence of additions.
#[derive(Default)]
pub(crate) struct Sums(Vec<(u64, Sum)>);

impl Sums {
    /// Appends an addition. `at` must not be below that of the previous addition.
    pub(crate) fn push(&mut self, at: u64, amount: impl Into<i128>) {
        let last = self.0.last().map_or(Sum::default(), |&(_, sum)| sum);
        self.0.push((at, last.plus(amount.into())));
    }

    /// The sums of the additions below `at`.
    pub(crate) fn below(&self, at: u64) -> Sum {
        let count = self.0.partition_point(|&(other, _)| other < at);
        count.checked_sub(1).map_or(Sum::default(), |last| self.0[last].1)
    }
}

/// The additions to a counter.
#[derive(Default)]
struct Counter {
    additions: Vec<(usize, i64)>,
    /// The additions that may have happened, by invocation line.
    possible: Sums,
    /// The acknowledged additions, and those of them that went through the log, by return line.
    acknowledged: Sums,
    by_log: Sums,
    /// The acknowledged additions, and those of them that are local, by chain and position.
    own: BTreeMap<usize, Sums>,
    own_local: BTreeMap<usize, Sums>,
}

fn verify(operations: &[Operation], default_level: Level) -> Result<(), Failure> {
    let visibility = Visibility::new(operations, default_level)?;
    let mut counters: BTreeMap<&str, Counter> = BTreeMap::new();
    for (at, operation) in operations.iter().enumerate() {
        let counter = counters.entry(operation.micro_ops[0].key()).or_default();
        if let Some(amount) = amount(operation)? {
            counter.additions.push((at, amount));
        }
    }
    for counter in counters.values_mut() {
        counter.sum(&visibility);
    }
    let mut broken = None;
    visibility.order.walk(|at, own| {
        let operation = &operations[at];
        let value = match operation.micro_ops.last() {
            Some(MicroOp::Read { value: Value::Integer(value), .. }) => *value,
            Some(MicroOp::Read { .. }) => 0,
            _ => return,
        };
        if operation.outcome == Outcome::Ok && broken.is_none() {
            let counter = &counters[operation.micro_ops[0].key()];
            broken = counter.verify(&visibility, at, i128::from(value), own);
        }
    });
    broken.map_or(Ok(()), |violation| Err(violation.into()))
}

/// The amount that an operation adds, if it may have happened. The operation must be a read, an addition, or
/// an addition that returns the new sum.
fn amount(operation: &Operation) -> Result<Option<i64>, Failure> {
    let happened = operation.outcome == Outcome::Ok || operation.outcome.is_unknown();
    match operation.micro_ops.as_slice() {
        [MicroOp::Read { value: Value::Absent | Value::Integer(_), .. }] => Ok(None),
        [MicroOp::Add { amount, .. } | MicroOp::BoundedAdd { amount, .. }] => {
            Ok(happened.then_some(*amount))
        }
        [
            MicroOp::Add { key, amount } | MicroOp::BoundedAdd { key, amount, .. },
            MicroOp::Read { key: read, value: Value::Absent | Value::Integer(_) },
        ] if key == read => Ok(happened.then_some(*amount)),
        [MicroOp::Delete { .. }] if !happened => Ok(None),
        _ => Err(UnknownReason::of_type(operation).into()),
    }
}

impl Counter {
    fn sum(&mut self, visibility: &Visibility<'_>) {
        let mut returned = Vec::new();
        for &(at, amount) in &self.additions {
            let operation = &visibility.operations[at];
            self.possible.push(operation.invoke_line as u64, amount);
            let (Some(line), Some(place)) = (operation.return_line, visibility.order.places[at])
            else {
                continue;
            };
            let log = visibility.levels[at].is_log();
            returned.push((line as u64, amount, log));
            self.own.entry(place.chain).or_default().push(place.at.into(), amount);
            if !log {
                self.own_local.entry(place.chain).or_default().push(place.at.into(), amount);
            }
        }
        returned.sort_unstable();
        for (line, amount, log) in returned {
            self.acknowledged.push(line, amount);
            if log {
                self.by_log.push(line, amount);
            }
        }
    }

    /// The sum of the additions that a read must include, excluding an addition in the same operation.
    fn certain(&self, visibility: &Visibility<'_>, read: usize, own: &Clock) -> Sum {
        let operation = &visibility.operations[read];
        let began = operation.invoke_line as u64;
        if operation.extras.is_final {
            return self.acknowledged.below(began);
        }
        let (mut sum, own_sums) = match visibility.levels[read] {
            Level::Eventual => return Sum::default(),
            Level::Strict => (self.by_log.below(began), &self.own_local),
            Level::Sequential | Level::Causal => (Sum::default(), &self.own),
        };
        for (&chain, sums) in own_sums {
            let of_chain = sums.below(u64::from(own.of(chain)) + 1);
            sum = Sum { up: sum.up + of_chain.up, down: sum.down + of_chain.down };
        }
        sum
    }

    fn verify(
        &self,
        visibility: &Visibility<'_>,
        read: usize,
        value: i128,
        own: &Clock,
    ) -> Option<Violation> {
        let operation = &visibility.operations[read];
        let line = operation.return_line?;
        let of_itself = self.additions.binary_search_by_key(&read, |&(at, _)| at);
        let of_itself = of_itself.map_or(0, |at| self.additions[at].1.into());
        let certain = self.certain(visibility, read, own).plus(of_itself);
        let possible = self.possible.below(line as u64);
        let (low, high) = (certain.up + possible.down, certain.down + possible.up);
        if value < low || value > high {
            let why = format!(
                "line {line} read {value}, but the required additions sum to {}, and the optional ones allow \
                 only {low} to {high}",
                certain.net()
            );
            return Some(self.violation(visibility, read, own, value > high, why));
        }
        if operation.extras.is_final {
            let open = |&&(at, _): &&(usize, i64)| {
                at != read
                    && visibility.may_see(read, at)
                    && visibility.must_see(read, own, at).is_none()
            };
            let open: Vec<i64> =
                self.additions.iter().filter(open).map(|&(_, amount)| amount).collect();
            if !some_sum_is(&open, value - certain.net()) {
                let why = format!(
                    "line {line} read {value} at the end, but the acknowledged additions sum to {}, and no \
                     subset of the {} indeterminate additions explains the difference",
                    certain.net(),
                    open.len()
                );
                return Some(self.violation(visibility, read, own, value > certain.net(), why));
            }
        }
        None
    }

    /// Builds a violation that cites the read, and some of the additions that it must or may include.
    fn violation(
        &self,
        visibility: &Visibility<'_>,
        read: usize,
        own: &Clock,
        too_much: bool,
        why: String,
    ) -> Violation {
        let operation = &visibility.operations[read];
        let shown = |&&(at, amount): &&(usize, i64)| {
            let by: Option<VisibleBy> = visibility.must_see(read, own, at);
            visibility.may_see(read, at) && ((amount > 0) == too_much || by.is_some())
        };
        let additions = self.additions.iter().rev().filter(shown).take(ADDITIONS_SHOWN_MAX);
        let mut cited: Vec<&Operation> =
            additions.map(|&(at, _)| &visibility.operations[at]).collect();
        cited.insert(0, operation);
        let rule = match (operation.extras.is_final, too_much) {
            (true, false) => "a counter ends below its additions",
            (true, true) => "a counter ends above its additions",
            (false, false) => "a counter is below its minimum possible value",
            (false, true) => "a counter is above its maximum possible value",
        };
        violation(rule, &cited, why)
    }
}

/// Whether a subset of the amounts adds up to `wanted`. Returns true if there are too many distinct sums, so
/// that only the caller's check of the bounds applies.
fn some_sum_is(amounts: &[i64], wanted: i128) -> bool {
    let mut sums = BTreeSet::from([0i128]);
    for &amount in amounts {
        let more: Vec<i128> = sums.iter().map(|sum| sum + i128::from(amount)).collect();
        sums.extend(more);
        if sums.len() > SUMS_MAX {
            return true;
        }
    }
    sums.contains(&wanted)
}

/// The maximum number of additions that an explanation cites.
const ADDITIONS_SHOWN_MAX: usize = 5;

#[cfg(test)]
mod tests;
