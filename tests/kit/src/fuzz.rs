//! Runs a parser on inputs that are nearly valid.
//!
//! ```text
//!   seeds ──▶ pool ──▶ edits ──▶ parser ──▶ rejected
//!              ▲                   │
//!              └──── accepted ─────┘
//! ```
//!
//! A fuzz target is an ordinary test in a module `fuzz` next to its parser. It provides valid inputs (seeds)
//! and a function that parses one input and checks the parser's invariants. The function must not panic or
//! exceed the limits on time and memory.
//!
//! `cargo test` tries a small, fixed sequence of inputs. `cargo xtask fuzz` tries random inputs for the
//! duration in [`TIME`]. Only `cargo xtask fuzz` checks the parser's time limit, because a test must not
//! depend on the machine's load.

mod edit;
mod limits;
mod pool;

use std::cell::Cell;
use std::time::{Duration, Instant};

use proptest::strategy::Strategy;
use proptest::test_runner::{Config, TestError, TestRunner};

use edit::Recipe;
use pool::Pool;

/// The environment variable that sets the run time of each target, in seconds.
pub const TIME: &str = "FUZZ_SECONDS";

/// The maximum number of inputs and the maximum time for one target in `cargo test`.
const INPUTS: u64 = 2000;
const TIME_IN_TESTS: Duration = Duration::from_millis(400);

/// Fuzzes `parser`, which returns whether it accepted the input.
///
/// # Panics
///
/// If the parser panics or exceeds its limits. The message has the smallest failing input that was found.
/// Also panics if the parser rejects a seed, because edits of an invalid seed test little.
pub fn fuzz<S: Into<Vec<u8>>>(seeds: impl IntoIterator<Item = S>, parser: impl Fn(&[u8]) -> bool) {
    let mut pool = Pool::new(seeds.into_iter().map(Into::into).collect());
    for seed in pool.seeds() {
        assert!(parser(seed), "the parser rejects a seed: {}", seed.escape_ascii());
    }
    let recipes = edit::recipes();
    let seconds =
        std::env::var(TIME).ok().map(|text| text.parse().expect("FUZZ_SECONDS must be a number"));
    let is_timed = seconds.is_some();
    let (limit, time, mut runner) = match seconds {
        Some(seconds) => {
            (u64::MAX, Duration::from_secs(seconds), TestRunner::new(Config::default()))
        }
        None => (INPUTS, TIME_IN_TESTS, TestRunner::deterministic()),
    };
    let (started, mut tried, mut accepted) = (now(), 0, 0);
    while tried < limit && started.elapsed() < time {
        let recipe = recipes.new_tree(&mut runner).expect("the strategy rejects no recipe");
        let input = Cell::new(None);
        let tested = runner.run_one(recipe, |recipe: Recipe| {
            let edited = recipe.build(&pool);
            if limits::run_within_limits(&edited, &parser, is_timed) {
                input.set(Some(edited));
            }
            Ok(())
        });
        match tested {
            Ok(_) => {}
            Err(TestError::Fail(reason, recipe)) => {
                panic!("{reason}\ninput: b\"{}\"", recipe.build(&pool).escape_ascii());
            }
            Err(TestError::Abort(reason)) => panic!("{reason}"),
        }
        tried += 1;
        if let Some(input) = input.take() {
            accepted += 1;
            pool.keep(input);
        }
    }
    eprintln!("{tried} inputs, {accepted} of them accepted");
}

#[expect(clippy::disallowed_methods, reason = "measures the parser; nothing here is simulated")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the message with which `fuzz` fails for this parser.
    fn failure(parser: fn(&[u8]) -> bool) -> String {
        let failed = std::panic::catch_unwind(|| fuzz(["[1,2]"], parser)).unwrap_err();
        *failed.downcast::<String>().unwrap()
    }

    #[test]
    fn a_panic_is_reported_with_its_input() {
        let message = failure(|input| {
            assert!(!input.ends_with(b"]]"), "two brackets");
            true
        });
        assert!(message.contains("two brackets") && message.ends_with("]]\""), "{message}");
    }

    #[test]
    fn an_excessive_allocation_is_reported() {
        let message = failure(|input| {
            let size = if input.starts_with(b"[1") { 0 } else { 1 << 30 };
            drop(std::hint::black_box(Vec::<u8>::with_capacity(size)));
            true
        });
        assert!(message.contains("bytes of memory"), "{message}");
    }

    #[test]
    fn a_rejected_seed_fails_the_test() {
        assert!(failure(|_| false).contains("the parser rejects a seed: [1,2]"));
    }
}
