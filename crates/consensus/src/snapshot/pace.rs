//! Limits the rate at which a node sends snapshots, for all ranges together.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// A rate limiter for bytes. It allows no burst after an idle period.
#[derive(Debug)]
pub(crate) struct Pace {
    bytes_per_second: AtomicU64,
    /// The earliest time at which the next bytes may pass. `None` before the first call.
    paid_at: Mutex<Option<Instant>>,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1).into(), paid_at: Mutex::new(None) }
    }

    /// The limit in bytes per second.
    pub(crate) fn rate(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed)
    }

    /// Changes the limit for all further bytes.
    pub(crate) fn set_rate(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// Resolves when these bytes may be sent. Callers are served in order.
    pub(crate) async fn pass(&self, bytes: usize) {
        let mut paid_at = self.paid_at.lock().await;
        let begin = paid_at.unwrap_or_else(Instant::now).max(Instant::now());
        tokio::time::sleep_until(begin).await;
        let cost = Duration::from_secs_f64(bytes as f64 / self.rate() as f64);
        *paid_at = Some(begin + cost);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_rate_applies_to_the_next_bytes() {
        let (pace, begun) = (Pace::new(1_000), Instant::now());
        pace.pass(1_000).await;
        pace.set_rate(100);
        pace.pass(1_000).await;
        pace.pass(0).await;
        assert_eq!(begun.elapsed(), Duration::from_secs(11));
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_is_limited_and_idle_time_allows_no_burst() {
        let pace = Pace::new(1_000);
        let begun = Instant::now();
        for _ in 0..5 {
            pace.pass(500).await;
        }
        assert_eq!(
            begun.elapsed(),
            Duration::from_secs(2),
            "the last call does not wait for its own bytes"
        );
        tokio::time::sleep(Duration::from_secs(60)).await;
        let begun = Instant::now();
        for _ in 0..3 {
            pace.pass(1_000).await;
        }
        assert_eq!(begun.elapsed(), Duration::from_secs(2));
    }
}
