//! Hedged requests, for calls that any node can serve ("happy eyeballs", RFC 8305).
//!
//! ```text
//!   first   ├──────────────── silent ─ ─ ─ ─ dropped
//!   second  │← HEAD_START →├──── replies and wins
//!   third   │              │← HEAD_START →│   never started
//! ```
//!
//! A node that is down, or behind a firewall that drops packets, costs one head start instead of a timeout.
//! The first node nearly always replies within its head start, so the others receive no request.

use std::time::Duration;

use latitude_rpc::net::staggered;
use latitude_types::{Error, Result};

use crate::net::version::skip_old_unless_all;

/// How long an attempt runs before the next one starts.
const HEAD_START: Duration = Duration::from_millis(200);
/// Enough for a seed in the client's region. Such a seed then gets the only connection, so that consecutive commands
/// of a script reach the same node.
const FIRST_SEED_HEAD_START: Duration = Duration::from_millis(20);

/// Starts the attempts in order, each one `HEAD_START` after the previous one or as soon as any attempt
/// fails. Returns the first success and drops the other attempts, so they must be safe to cancel.
///
/// # Errors
/// The errors of all attempts, in the order in which they failed, but those of old nodes first.
pub(crate) async fn race<T>(
    attempts: Vec<impl Future<Output = Result<T>>>,
) -> Result<T, Vec<Error>> {
    staggered(attempts, HEAD_START, 1).await.map_err(skip_old_unless_all)
}

/// Like [`race`], for seeds whose distances are unknown: all others start together, shortly after the first.
pub(crate) async fn race_seeds<T>(
    attempts: Vec<impl Future<Output = Result<T>>>,
) -> Result<T, Vec<Error>> {
    staggered(attempts, FIRST_SEED_HEAD_START, usize::MAX).await.map_err(skip_old_unless_all)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures::future::BoxFuture;
    use latitude_types::Reason;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Races attempts given as (milliseconds, succeeds). Returns the result, the total time and each start
    /// time.
    async fn run(attempts: &[(u64, bool)]) -> (Result<usize, usize>, Duration, Vec<u128>) {
        let (started, begun) = (Instant::now(), RefCell::new(Vec::new()));
        let attempt = |(number, (takes, answers)): (usize, &(u64, bool))| {
            let (takes, answers) = (Duration::from_millis(*takes), *answers);
            let begun = &begun;
            async move {
                begun.borrow_mut().push(started.elapsed().as_millis());
                sleep(takes).await;
                let silent = || Error::new(Reason::Unreachable, "silent");
                answers.then_some(number).ok_or_else(silent)
            }
        };
        let raced = race(attempts.iter().enumerate().map(attempt).collect()).await;
        (raced.map_err(|failures| failures.len()), started.elapsed(), begun.into_inner())
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_first_attempt_is_the_only_one() {
        assert_eq!(run(&[(150, true), (1, true)]).await, (Ok(0), ms(150), vec![0]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_costs_a_head_start_and_no_timeout() {
        let raced = run(&[(3_000, false), (3_000, false), (5, true), (5, true)]).await;
        assert_eq!(raced, (Ok(2), ms(405), vec![0, 200, 400]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_first_attempt_may_still_win() {
        assert_eq!(run(&[(250, true), (100, true)]).await, (Ok(0), ms(250), vec![0, 200]));
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_failure_the_next_one_begins_at_once() {
        assert_eq!(run(&[(1, false), (1, false), (1, true)]).await, (Ok(2), ms(3), vec![0, 1, 2]));
    }

    #[tokio::test(start_paused = true)]
    async fn if_all_attempts_fail_all_errors_are_returned() {
        assert_eq!(run(&[(900, false), (10, false)]).await, (Err(2), ms(900), vec![0, 200]));
        let none = Vec::<BoxFuture<'static, Result<()>>>::new();
        assert_eq!(race(none).await, Err(vec![]));
    }
}
