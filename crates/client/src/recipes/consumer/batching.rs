//! Fits the size of batches to the handler's speed.
//!
//! A handler that timed out has probably handled some of its events. So the next batch has one event.
//! Batches then grow while they are expected to take at most three quarters of the time limit.

use std::time::Duration;

use futures::FutureExt;

use crate::api::watch::{Changes, Event, Watch};

const BYTES_MAX: usize = 1 << 20;
/// The most events in a batch while the handler's speed is unknown.
const FIRST_SIZE_MAX: usize = 100;

pub(super) struct Batching {
    size: usize,
    size_max: usize,
    target: Duration,
    /// The size of the last batch that timed out.
    too_large: usize,
}

impl Batching {
    pub(super) fn new(size_max: usize, time_limit: Duration) -> Self {
        let size = size_max.min(FIRST_SIZE_MAX);
        Self { size, size_max, too_large: usize::MAX, target: time_limit / 4 * 3 }
    }

    /// Fills a batch with the results that have arrived after `changes`. Under a steady load each has only a few
    /// events, and a call of the handler for each would never catch up.
    pub(super) fn gather(&self, mut changes: Changes, watch: &mut Watch) -> Changes {
        let mut bytes: usize = changes.events.iter().map(Event::size).sum();
        while changes.events.len() < self.size && bytes < BYTES_MAX && changes.complete_to.is_none()
        {
            // The next call returns an error again.
            let Some(Ok(mut next)) = watch.next().now_or_never() else { break };
            bytes += next.events.iter().map(Event::size).sum::<usize>();
            changes.events.append(&mut next.events);
            changes = Changes { events: changes.events, ..next };
        }
        changes
    }

    /// Splits the next batch off some events. It has at least one.
    pub(super) fn split<'a>(&self, events: &'a [Event]) -> (&'a [Event], &'a [Event]) {
        let mut bytes = 0;
        let fits = |event: &&Event| {
            bytes += event.size();
            bytes <= BYTES_MAX
        };
        events.split_at(events.iter().take(self.size).take_while(fits).count().max(1))
    }

    pub(super) fn timed_out(&mut self, events: usize) {
        (self.size, self.too_large) = (1, events);
    }

    pub(super) fn succeeded(&mut self, events: usize, elapsed: Duration) {
        let fitting = events as f64 * self.target.div_duration_f64(elapsed).min(2.0);
        // Rounded up, because the time of a small batch may be mostly that of the handler's start.
        let tried = (fitting.ceil() as usize).min(self.too_large - 1);
        self.size = tried.max(fitting as usize).clamp(self.size, self.size_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fast_handler_gets_large_batches() {
        for (each_ms, size) in [(1, 1000), (100, 225), (280, 100)] {
            let mut batching = Batching::new(1000, Duration::from_secs(30));
            assert_eq!(batching.size, 100);
            for _ in 0..5 {
                batching.succeeded(
                    batching.size,
                    Duration::from_millis(each_ms) * batching.size as u32,
                );
            }
            assert!(batching.size.abs_diff(size) <= 1, "{each_ms}: {}", batching.size);
        }
    }

    #[test]
    fn a_size_that_timed_out_returns_only_when_the_handler_is_faster() {
        let mut batching = Batching::new(100, Duration::from_secs(30));
        batching.timed_out(2);
        for (seconds, size) in [(16, 1), (16, 1), (1, 2), (0, 4)] {
            batching.succeeded(batching.size, Duration::from_secs(seconds));
            assert_eq!(batching.size, size);
        }
    }
}
