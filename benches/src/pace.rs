//! Schedules the requests of an open loop.
//!
//! ```text
//!   pacer (a thread) ── request n is due at start + n / rate ──▶ queue ──▶ the client that has waited longest
//! ```
//!
//! Latency is measured from the time a request was due, not from the time a client was free to send it. A
//! stall of the cluster therefore shows in every request that was due during it (no *coordinated omission*).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The pacer checks at least this often whether its queue is closed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Evenly spaced due times.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    pub(crate) start: Instant,
    pub(crate) per_second: f64,
}

impl Schedule {
    /// Returns the due time of request `number`, counted from 0.
    pub(crate) fn due(&self, number: u64) -> Instant {
        self.start + Duration::from_secs_f64(number as f64 / self.per_second)
    }

    /// Returns the number of requests that are due by `now`.
    fn count(&self, now: Instant) -> u64 {
        if now < self.start {
            return 0;
        }
        // The estimate may be off by one, because due times are rounded.
        let estimate = ((now - self.start).as_secs_f64() * self.per_second) as u64;
        (estimate.saturating_sub(1)..).find(|number| self.due(*number) > now).unwrap_or(estimate)
    }
}

/// A queue of requests that become due at a fixed rate. Clients take them one at a time.
#[derive(Debug)]
pub(crate) struct RequestQueue {
    schedule: Schedule,
    due: Semaphore,
    taken: AtomicU64,
}

impl RequestQueue {
    /// Creates a queue and starts its pacer thread, which exits when the queue is closed or dropped.
    pub(crate) fn start(start: Instant, per_second: f64) -> Arc<Self> {
        let schedule = Schedule { start, per_second };
        let queue = Arc::new(Self { schedule, due: Semaphore::new(0), taken: AtomicU64::new(0) });
        let paced = Arc::downgrade(&queue);
        #[expect(
            clippy::disallowed_methods,
            reason = "tokio's timer has a resolution of one millisecond, which is longer than a request takes"
        )]
        std::thread::spawn(move || {
            let mut released = 0;
            while let Some(paced) = paced.upgrade().filter(|paced| !paced.due.is_closed()) {
                let count = paced.schedule.count(Instant::now());
                paced.due.add_permits((count - released) as usize);
                released = count;
                let next = paced.schedule.due(count).saturating_duration_since(Instant::now());
                std::thread::sleep(next.min(POLL_INTERVAL));
            }
        });
        queue
    }

    /// Waits until the next request is due and takes it. Returns its due time, which may be long ago if all
    /// clients were busy; `None` if the queue is closed.
    pub(crate) async fn next(&self) -> Option<Instant> {
        self.due.acquire().await.ok()?.forget();
        Some(self.schedule.due(self.taken.fetch_add(1, Ordering::Relaxed)))
    }

    /// Closes the queue. Requests that are still in it are never sent.
    pub(crate) fn close(&self) {
        self.due.close();
    }

    /// Returns the number of requests that were due before `end` and never taken.
    pub(crate) fn unsent(&self, end: Instant) -> u64 {
        self.schedule.count(end).saturating_sub(self.taken.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_due_at_even_intervals() {
        let start = Instant::now();
        let schedule = Schedule { start, per_second: 400.0 };
        assert_eq!(schedule.due(0), start);
        assert_eq!(schedule.due(1), start + Duration::from_micros(2_500));
        assert_eq!(schedule.due(4_000), start + Duration::from_secs(10));
    }

    #[test]
    fn a_request_counts_from_the_moment_it_is_due() {
        let start = Instant::now() + Duration::from_secs(1);
        for per_second in [0.5, 3.0, 1_000.0, 12_345.0] {
            let schedule = Schedule { start, per_second };
            assert_eq!(schedule.count(start - Duration::from_millis(1)), 0);
            for number in [0, 1, 2, 999, 100_000] {
                let due = schedule.due(number);
                assert_eq!(schedule.count(due), number + 1, "{per_second}");
                assert_eq!(schedule.count(due - Duration::from_nanos(1)), number, "{per_second}");
            }
        }
    }

    #[tokio::test]
    async fn a_late_client_gets_the_original_due_time() {
        // Start far enough in the past that all requests are late.
        let start = Instant::now() - Duration::from_secs(10);
        let queue = RequestQueue::start(start, 10.0);
        for number in 0..100 {
            let due = start + Duration::from_millis(100 * number);
            assert_eq!(queue.next().await, Some(due));
        }
        assert_eq!(queue.unsent(start + Duration::from_millis(10_050)), 1);
        queue.close();
        assert_eq!(queue.next().await, None);
    }
}
