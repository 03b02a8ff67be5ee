//! Limits on the time and memory that a parser uses for one input.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

/// The time limit for one input. A slow machine needs a tenth of it for the longest input.
const TIME_MAX: Duration = Duration::from_secs(1);
/// The number of attempts for an input that exceeds the time limit, because the machine may have been busy.
const ATTEMPTS: usize = 4;
/// The memory limit: a fixed amount, plus an amount per input byte, because one byte of a list may decode to
/// a struct.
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
    assert!(!(0..ATTEMPTS).all(is_slow), "the parser took more than {TIME_MAX:?}");
    accepted
}

fn in_bounded_memory(input: &[u8], parser: &impl Fn(&[u8]) -> bool) -> bool {
    let mut result = Ok(false);
    // Catch a panic inside the measurement; otherwise the allocation counter would stay active.
    let parse = || result = catch_unwind(AssertUnwindSafe(|| parser(input)));
    let allocated = allocation_counter::measure(parse).bytes_max;
    let accepted = result.unwrap_or_else(|panic| resume_unwind(panic));
    let limit = MEMORY_MAX.0 + input.len() * MEMORY_MAX.1;
    assert!(
        allocated <= limit as u64,
        "the parser used {allocated} bytes of memory for {} bytes of input",
        input.len()
    );
    accepted
}
