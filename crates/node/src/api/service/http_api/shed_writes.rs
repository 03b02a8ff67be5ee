//! Repeats the writes of a batch with an `Idempotency-Key` that the node has shed.
//!
//! The client must retry such a batch whole. Its finished writes would take the same slots and tokens in each attempt,
//! and the others would never run.

use std::collections::VecDeque;
use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_types::Reason;
use tokio::time::{Instant, sleep_until};

const PAUSE_MIN: Duration = Duration::from_millis(10);

/// Runs the shed writes again until `give_up`, in waves as large as the one that passed, and updates their replies.
/// If no command has passed, the client waits instead.
pub(super) async fn repeat<F: Future<Output = Vec<v1::Reply>>>(
    commands: &[v1::Command],
    replies: &mut [v1::Reply],
    give_up: Instant,
    random: usize,
    run: impl Fn(Vec<v1::Command>) -> F,
) {
    let wave_len = replies.iter().filter(|reply| pause_after(reply).is_none()).count();
    let is_shed =
        |index: &usize| commands[*index].id.is_some() && pause_after(&replies[*index]).is_some();
    let mut shed: VecDeque<_> = (0..commands.len()).filter(is_shed).collect();
    // If the time is too short for all writes, the client's next attempt reaches different ones.
    shed.rotate_left(random % shed.len().max(1));
    let mut next_wave = Instant::now();
    while wave_len > 0 && !shed.is_empty() && next_wave < give_up {
        sleep_until(next_wave).await;
        let wave: Vec<_> = shed.drain(..wave_len.min(shed.len())).collect();
        let writes = wave.iter().map(|index| commands[*index].clone()).collect();
        let results = run(writes).await;
        next_wave =
            Instant::now() + results.iter().filter_map(pause_after).min().unwrap_or_default();
        for (index, reply) in wave.into_iter().zip(results) {
            shed.extend(pause_after(&reply).map(|_| index));
            replies[index] = reply;
        }
    }
}

/// The time to wait, if the command was shed.
fn pause_after(reply: &v1::Reply) -> Option<Duration> {
    let Some(v1::reply::Result::Error(error)) = &reply.result else { return None };
    let is_shed = error.outcome() == v1::Outcome::NotApplied
        && matches!(
            Reason::from_name(&error.reason),
            Some(Reason::TooManyRequests | Reason::RateLimited)
        );
    is_shed.then(|| Duration::from_millis(error.retry_after_ms.into()).max(PAUSE_MIN))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;
    use std::future::ready;

    use latitude_types::Error;

    use super::*;
    use crate::host::frames::error_reply;

    /// Sends 20 writes at a limit of one a second, and returns those that passed.
    async fn attempt(seconds: u64, random: usize) -> Vec<usize> {
        let (began, passed) = (Instant::now(), Cell::new(0));
        let limited = Error::new(Reason::RateLimited, "").retry_after(Duration::from_secs(1));
        let admit = |_| {
            let has_token = passed.get() <= began.elapsed().as_secs();
            passed.set(passed.get() + u64::from(has_token));
            if has_token { v1::Reply::default() } else { error_reply(&limited) }
        };
        let run =
            |writes: Vec<v1::Command>| ready(writes.into_iter().map(admit).collect::<Vec<_>>());
        let writes = vec![v1::Command { id: Some(Default::default()), ..Default::default() }; 20];
        let mut replies = run(writes.clone()).await;
        let time = Duration::from_secs(seconds);
        repeat(&writes, &mut replies, began + time, random, run).await;
        assert!(began.elapsed() <= time);
        (0..20).filter(|index| replies[*index].result.is_none()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_above_a_rate_limit_finishes_in_one_long_attempt_or_in_several_short_ones() {
        assert_eq!(attempt(30, 0).await.len(), 20);
        let mut done = BTreeSet::new();
        for random in 0..20 {
            let passed = attempt(5, random).await;
            assert!(passed.len() < 20);
            done.extend(passed);
        }
        assert_eq!(done.len(), 20);
    }
}
