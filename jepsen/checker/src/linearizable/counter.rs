//! Models one key as a counter: each operation constrains the sum, and adds an amount.
//!
//! ```text
//!   read 5                    the sum is 5
//!   add 3                     adds 3 to any sum
//!   add 3, read 5             the sum is 2, then 3 is added, atomically
//!   add 3 within 0..=9        the sum is within -3..=6, then 3 is added
//!      failed: out of bounds  the sum is outside -3..=6
//! ```
//!
//! So every operation requires the sum to be inside or outside one interval. An absent counter is 0. A read
//! in an indeterminate operation requires nothing.

pub(super) mod bounds;

use std::fmt;

use super::UnknownReason;
use super::kind::doubt;
use super::object::{Object, Step};
use crate::history::{MicroOp, Operation, Outcome, Value};

/// The precondition and effect of an operation on the counter.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Action {
    /// The interval. It is empty if no sum matches all the operation's results.
    low: i128,
    high: i128,
    /// Whether the sum must be inside the interval or outside it.
    within: bool,
    amount: i128,
}

impl Action {
    /// Returns `None` if the operation had no effect and reveals nothing.
    fn of(operation: &Operation) -> Option<Self> {
        let outcome = operation.outcome;
        let mut action = Self { low: i128::MIN, high: i128::MAX, within: true, amount: 0 };
        for micro_op in &operation.micro_ops {
            match *micro_op {
                MicroOp::Read { ref value, .. } if outcome == Outcome::Ok => {
                    let sum = if let Value::Integer(sum) = *value { sum } else { 0 };
                    action.narrow(sum, sum);
                }
                MicroOp::Add { amount, .. } => action.amount += i128::from(amount),
                MicroOp::BoundedAdd { amount, low, high, .. } => {
                    action.amount += i128::from(amount);
                    action.narrow(low, high);
                }
                _ => {}
            }
        }
        match outcome {
            Outcome::Ok => Some(action),
            Outcome::Info | Outcome::Pending => Some(action).filter(|action| action.amount != 0),
            Outcome::Mismatch => {
                Some(Self { within: false, amount: 0, ..action }).filter(Self::is_constrained)
            }
            Outcome::Fail => None,
        }
    }

    /// Requires the sum, plus the amount added so far, to be within the bounds.
    fn narrow(&mut self, low: i64, high: i64) {
        self.low = self.low.max(i128::from(low) - self.amount);
        self.high = self.high.min(i128::from(high) - self.amount);
    }

    /// Whether the action excludes any sums.
    fn is_constrained(&self) -> bool {
        (self.low, self.high) != (i128::MIN, i128::MAX)
    }

    fn allows(&self, sum: i128) -> bool {
        (self.low..=self.high).contains(&sum) == self.within
    }
}

/// The operations on one key that constrain its order.
#[derive(Clone, Debug)]
pub(super) struct Counter<'a> {
    key: &'a str,
    /// The steps in call order, without indeterminate steps that add nothing.
    steps: Vec<Step<'a, Action>>,
}

impl<'a> Counter<'a> {
    /// Takes the operations on `key`, in invocation order.
    pub(super) fn new(key: &'a str, operations: &[&'a Operation]) -> Result<Self, UnknownReason> {
        let mut steps = Vec::new();
        for &operation in operations {
            if !operation.micro_ops.iter().all(is_of_counter) {
                return Err(doubt(key, operation));
            }
            steps.extend(Action::of(operation).map(|action| Step::new(operation, action)));
        }
        Ok(Self { key, steps })
    }
}

/// Whether a counter supports this micro-operation.
pub(super) fn is_of_counter(micro_op: &MicroOp) -> bool {
    match micro_op {
        MicroOp::Read { value, .. } => !matches!(value, Value::List(_)),
        MicroOp::Add { .. } | MicroOp::BoundedAdd { .. } => true,
        _ => false,
    }
}

impl Object for Counter<'_> {
    type Action = Action;
    type State = i128;

    fn key(&self) -> &str {
        self.key
    }

    fn steps(&self) -> &[Step<'_, Action>] {
        &self.steps
    }

    fn initial(&self) -> i128 {
        0
    }

    fn after(&self, step: usize, sum: i128) -> Option<i128> {
        let action = &self.steps[step].action;
        action.allows(sum).then(|| sum + action.amount)
    }

    fn is_read_only(&self, step: usize) -> bool {
        self.steps[step].action.amount == 0
    }

    fn number(sum: i128) -> u128 {
        sum.cast_unsigned()
    }

    fn show(&self, sum: i128) -> String {
        sum.to_string()
    }

    fn describe(&self, step: usize) -> String {
        self.steps[step].action.to_string()
    }
}

/// Describes the required sums and the added amount.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { low, high, within, amount } = *self;
        let end = |end: i128, none| if end == none { String::new() } else { end.to_string() };
        let interval = format!("{}..={}", end(low, i128::MIN), end(high, i128::MAX));
        match within {
            true if !self.is_constrained() => f.write_str("saw any sum")?,
            true if low > high => f.write_str("saw two sums at once")?,
            true if low == high => write!(f, "saw {low}")?,
            true => write!(f, "saw a sum within {interval}")?,
            false => write!(f, "saw a sum outside {interval}")?,
        }
        if amount == 0 { Ok(()) } else { write!(f, ", and added {amount}") }
    }
}
