//! The time and memory that a parser may take for an input.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

/// For the longest input. A slow machine needs a tenth of it.
const TIME_MAX: Duration = Duration::from_secs(1);
/// How often an input is tried that took too long: the machine may have been busy.
const ATTEMPTS: usize = 4;
/// Memory for any input, and for each of its bytes: a byte of a list may become a structure.
const MEMORY_MAX: (usize, usize) = (4 << 20, 512);

/// Runs the parser. Returns whether it accepted the input.
pub(crate) fn run_within_limits(
    input: &[u8],
    parser: &impl Fn(&[u8]) -> bool,
    is_timed: bool,
) -> bool {
    if !is_timed {
        return in_bounded_memory(input, parser);
    }
    let mut accepted = false;
    let is_slow = |_| {
        let started = super::now();
        accepted = in_bounded_memory(input, parser);
        started.elapsed() > TIME_MAX
    };
    assert!(!(0..ATTEMPTS).all(is_slow), "it takes more than {TIME_MAX:?}");
    accepted
}

fn in_bounded_memory(input: &[u8], parser: &impl Fn(&[u8]) -> bool) -> bool {
    let mut result = Ok(false);
    // The counter would count on after a panic.
    let parse = || result = catch_unwind(AssertUnwindSafe(|| parser(input)));
    let allocated = allocation_counter::measure(parse).bytes_max;
    let accepted = result.unwrap_or_else(|panic| resume_unwind(panic));
    let limit = MEMORY_MAX.0 + input.len() * MEMORY_MAX.1;
    assert!(
        allocated <= limit as u64,
        "it takes {allocated} bytes of memory for {} of input",
        input.len()
    );
    accepted
}
