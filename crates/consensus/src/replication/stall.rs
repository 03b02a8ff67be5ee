//! A timeout that distinguishes a slow connection from a dead one.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

/// Waits for `reply`. Returns `None` once `timeout` has passed since both the first poll and the last progress.
///
/// `last_progress` is called only when the timer expires.
pub async fn unless_stalled<T>(
    timeout: Duration,
    last_progress: impl Fn() -> Option<Instant>,
    reply: impl Future<Output = T>,
) -> Option<T> {
    let mut reply = pin!(reply);
    let mut deadline = Instant::now() + timeout;
    loop {
        if let Ok(reply) = timeout_at(deadline, &mut reply).await {
            return Some(reply);
        }
        deadline = last_progress()? + timeout;
        if deadline <= Instant::now() {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_timeout_counts_from_the_last_progress() {
        for (progress_seconds, expected_seconds) in [(None, 2), (Some(0), 2), (Some(7), 9)] {
            let began = Instant::now();
            let stalls_at = progress_seconds.map(|seconds| began + Duration::from_secs(seconds));
            let last_progress = || Some(stalls_at?.min(Instant::now()));
            let reply = unless_stalled(Duration::from_secs(2), last_progress, pending::<()>());
            assert_eq!(reply.await, None);
            assert_eq!(began.elapsed().as_secs(), expected_seconds);
        }
    }
}
