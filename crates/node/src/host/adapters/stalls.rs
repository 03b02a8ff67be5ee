//! Measures stalls of the process by how late a sleeping thread wakes.
//!
//! A timer of the runtime would also be late behind the node's own tasks, so a busy node would look starved.

#![expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::host::ports::StallMeter;

const SLEEP: Duration = Duration::from_millis(100);
/// A shorter delay may come from the node's own load: a CPU quota stops a busy process until the quota's period ends.
/// The default period on Linux is 100 ms.
const STALL_MIN: Duration = Duration::from_millis(100);

/// A thread that only sleeps. It ends after this value is dropped.
pub struct StallThread(Arc<Mutex<Stalls>>);

struct Stalls {
    recorded: Duration,
    wakes_at: Instant,
}

impl Stalls {
    /// Includes a stall that the thread has not recorded yet: another thread may resume first.
    fn total_at(&self, now: Instant) -> Duration {
        let late = now.saturating_duration_since(self.wakes_at);
        if late >= STALL_MIN { self.recorded + late } else { self.recorded }
    }
}

impl StallThread {
    /// Starts the thread.
    pub fn start() -> Self {
        let stalls =
            Arc::new(Mutex::new(Stalls { recorded: Duration::ZERO, wakes_at: Instant::now() }));
        let shared = Arc::downgrade(&stalls);
        std::thread::spawn(move || {
            while let Some(shared) = shared.upgrade() {
                let (mut stalls, now) = (shared.lock(), Instant::now());
                *stalls = Stalls { recorded: stalls.total_at(now), wakes_at: now + SLEEP };
                drop(stalls);
                std::thread::sleep(SLEEP);
            }
        });
        Self(stalls)
    }
}

impl StallMeter for StallThread {
    fn total(&self) -> Duration {
        self.0.lock().total_at(Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_delay_is_a_stall() {
        let stalls = Stalls { recorded: Duration::from_secs(1), wakes_at: Instant::now() };
        let total_ms =
            |late_ms| stalls.total_at(stalls.wakes_at + Duration::from_millis(late_ms)).as_millis();
        assert_eq!([0, 99, 100].map(total_ms), [1_000, 1_000, 1_100]);
    }
}
