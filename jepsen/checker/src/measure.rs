//! Measures the speed of a checker, for tests that are run manually.

use std::time::Instant;

use crate::history::Operation;

/// Prints the verdict on a history, and the number of operations checked per second.
#[expect(
    clippy::disallowed_methods,
    reason = "the time is only printed, and no result depends on it"
)]
pub(crate) fn report(
    name: &str,
    operations: &[Operation],
    verify: impl Fn(&[Operation]) -> String,
) {
    let began = Instant::now();
    let verdict = verify(operations);
    let took = began.elapsed();
    let rate = operations.len() as f64 / took.as_secs_f64();
    let (count, verdict) = (operations.len(), verdict.lines().next().unwrap_or_default());
    println!("{name}: {count} operations in {took:?}, {rate:.0} per second: {verdict}");
}
