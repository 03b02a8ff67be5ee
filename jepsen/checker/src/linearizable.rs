//! Checks that every key is linearizable: its operations have a legal order in which an operation that
//! returned before another was invoked comes first.
//!
//! ```text
//!   operations ──by key──▶ Register ──▶ thin air ──▶ zones ──▶ search ──▶ verdict
//!                     │                 values       values    the rest: cas, delete,
//!                     │                 never        written   values written twice
//!                     │                 written      once
//!                     ├──▶ Counter ───▶ bounds ──────────────▶ search
//!                     │                 impossible sums
//!                     └──▶ List ──────▶ anomalies ───────────▶ search
//!                                       lost or phantom elements
//! ```
//!
//! The operations on a key determine its type ([`kind`]). An operation on a counter or a list may have
//! several micro-operations on the key, such as an addition and a read of the new sum. They take effect
//! atomically.
//!
//! Linearizability is local: a store is linearizable if each of its keys is. So each key is checked
//! separately. [`monitor`] is a cheaper additional check for histories whose replies carry versions.
//!
//! Sources: Herlihy and Wing, "Linearizability" (1990) for the definition and locality; Gibbons and
//! Korach, "Testing shared memories" (1997) for zones; Wing and Gong (1993) and Lowe, "Testing for
//! linearizability" (2017) for the search.

mod counter;
mod kind;
mod list;
pub mod monitor;
mod object;
pub(crate) mod register;
mod search;
pub(crate) mod thin_air;
mod zones;

use std::collections::BTreeMap;
use std::fmt;

use crate::history::{History, Operation};
use crate::{Counts, Violation};
use counter::{Counter, bounds};
use kind::Kind;
use list::{List, Prefixes};
use object::Object;
use register::{Numbered, Register};
use search::Found;

/// The verdict on a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Every key has a legal order.
    Linearizable,
    /// This key has no legal order.
    Violation(Violation),
    /// No violation was found, but this key could not be checked.
    Unknown {
        /// The key.
        key: String,
        /// The reason.
        doubt: UnknownReason,
    },
}

/// Why a key could not be checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UnknownReason {
    /// The search exceeded its budget of configurations.
    OutOfBudget,
    /// The operation touches several keys, or no supported type allows both it and the earlier operations on
    /// the key.
    UnsupportedType {
        /// The line of its invocation.
        line: usize,
        /// The operation as text.
        text: String,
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

/// The limit on the work of a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    /// The maximum number of configurations to cache for one key, or for the whole store if its keys are
    /// checked together. Each takes a few hundred bytes.
    pub configurations: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { configurations: 2_000_000 }
    }
}

/// Checks every operation of a history.
pub fn check(history: &History) -> Report {
    check_operations(&history.operations(), Budget::default())
}

/// Checks the operations of one history, in invocation order. If the history mixes levels, the caller must
/// remove the reads at weaker levels.
pub fn check_operations(operations: &[Operation], budget: Budget) -> Report {
    Report { verdict: verdict(operations, budget), counts: Counts::of(operations) }
}

fn verdict(operations: &[Operation], budget: Budget) -> Verdict {
    let mut unknown = None;
    for (key, operations) in by_key(operations) {
        match verify(key, &operations, budget) {
            Ok(None) => {}
            Ok(Some(violation)) => return Verdict::Violation(violation),
            Err(doubt) => {
                unknown.get_or_insert(Verdict::Unknown { key: key.to_owned(), doubt });
            }
        }
    }
    unknown.unwrap_or(Verdict::Linearizable)
}

/// Groups the operations by the keys that they touch, keeping their order.
pub(crate) fn by_key<'a>(
    operations: impl IntoIterator<Item = &'a Operation>,
) -> BTreeMap<&'a str, Vec<&'a Operation>> {
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        let mut touched: Vec<_> = operation.micro_ops.iter().map(|op| op.key()).collect();
        touched.sort_unstable();
        touched.dedup();
        for key in touched {
            keys.entry(key).or_default().push(operation);
        }
    }
    keys
}

/// Checks one key with the cheapest method that can decide it.
fn verify(
    key: &str,
    operations: &[&Operation],
    budget: Budget,
) -> Result<Option<Violation>, UnknownReason> {
    match Kind::of(key, operations)? {
        Kind::Register => {
            let register = Register::new(key, operations)?;
            let quick = thin_air::verify(&register).or_else(|| zones::verify(&register));
            if quick.is_some() || zones::is_complete(&register) {
                return Ok(quick);
            }
            search(&Numbered::new(&register), budget)
        }
        Kind::Counter => {
            let counter = Counter::new(key, operations)?;
            bounds::verify(&counter)
                .map_or_else(|| search(&counter, budget), |found| Ok(Some(found)))
        }
        Kind::List => {
            let list = List::new(key, operations)?;
            let quick = list::anomalies::verify(&list);
            quick.map_or_else(|| search(&Prefixes::new(&list), budget), |found| Ok(Some(found)))
        }
    }
}

fn search(object: &impl Object, budget: Budget) -> Result<Option<Violation>, UnknownReason> {
    match search::verify(object, budget) {
        Found::Order => Ok(None),
        Found::Violation(violation) => Ok(Some(violation)),
        Found::OutOfBudget => Err(UnknownReason::OutOfBudget),
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Linearizable => f.write_str("linearizable"),
            Self::Violation(violation) => write!(f, "not linearizable\n{violation}"),
            Self::Unknown { key, doubt } => write!(f, "unknown\nkey {key}: {doubt}"),
        }
    }
}

impl fmt::Display for UnknownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutOfBudget => f.write_str("the search ran out of its budget"),
            Self::UnsupportedType { line, text } => write!(
                f,
                "line {line}: `{text}` is not an operation of the key's type: each key must be used as one \
                 register, counter or list"
            ),
        }
    }
}

#[cfg(test)]
mod definition;
#[cfg(test)]
mod object_tests;
#[cfg(test)]
mod tests;
