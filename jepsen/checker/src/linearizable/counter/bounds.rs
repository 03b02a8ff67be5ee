//! Finds counter values that are impossible in any order, in O(n log n).
//!
//! ```text
//!   add 5 ├───┤                         completed before the read:  5
//!   add -2        ├────────────┤        concurrent:                 -2 and 3
//!   add 3 (unknown)  ├───────           so the read must return 3 to 8
//!   read             ├────┤
//! ```
//!
//! The search finds all these violations and more, but it may not finish if many additions are indeterminate.

use super::{Action, Counter};
use crate::Violation;
use crate::counter::Sums;
use crate::history::Operation;
use crate::linearizable::object::{Step, cite};

/// Finds a step that requires a sum below or above all possible sums.
pub(in crate::linearizable) fn verify(counter: &Counter<'_>) -> Option<Violation> {
    let (mut begun, mut returned) = (Sums::default(), Sums::default());
    for step in &counter.steps {
        begun.push(step.call as u64, step.action.amount);
    }
    let mut certain: Vec<_> = counter.steps.iter().filter(|step| step.is_certain()).collect();
    certain.sort_unstable_by_key(|step| step.ret);
    for step in &certain {
        returned.push(step.ret as u64, step.action.amount);
    }
    certain.into_iter().filter(|step| step.action.within).find_map(|step| {
        let Action { low, high, amount, .. } = step.action;
        let before = returned.below(step.call as u64);
        // All additions that had begun, except the step itself.
        let all = begun.below(step.ret as u64);
        let least = before.up + all.down - amount.min(0);
        let most = before.down + all.up - amount.max(0);
        let impossible = low > most || high < least || low > high;
        impossible.then(|| violation(counter, step, before.net(), (least, most)))
    })
}

fn violation(
    counter: &Counter<'_>,
    step: &Step<'_, Action>,
    before: i128,
    (least, most): (i128, i128),
) -> Violation {
    let too_much = step.action.low > most;
    let rule = match () {
        () if too_much => "a counter is above its maximum possible value",
        () if step.action.high < least => "a counter is below its minimum possible value",
        () => "one operation saw two different sums",
    };
    let counts = |other: &&Step<'_, Action>| {
        let in_time = if too_much { other.call < step.ret } else { other.ret < step.call };
        let adds = if too_much { other.action.amount > 0 } else { other.action.amount != 0 };
        adds && in_time && other.call != step.call
    };
    let additions = counter.steps.iter().rev().filter(counts).take(ADDITIONS_SHOWN_MAX);
    let sources: Vec<&Operation> = additions.chain([step]).map(|step| step.source).collect();
    let why = format!(
        "line {} {}; but the additions completed before line {} sum to {before}, and the concurrent ones \
         allow only {least} to {most}",
        step.ret, step.action, step.call
    );
    Violation { key: counter.key.to_owned(), rule, operations: cite(counter.key, &sources), why }
}

/// The maximum number of additions that an explanation cites.
const ADDITIONS_SHOWN_MAX: usize = 5;
