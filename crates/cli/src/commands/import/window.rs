//! Decides how many rows an import keeps in flight.
//!
//! Many rows in flight share log entries and syncs. But every row has a timeout, and behind a rate limit or a
//! slow link a long queue would use it up. So the default limit is half the number of rows written in the last
//! second: at that rate, the queue drains in half a second, before the SDK retries an attempt.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::Instant;

use crate::rows::ValueType;

/// The bounds of the default limit.
const ROWS_MIN: usize = 64;
const ROWS_MAX: usize = 2048;
/// How long a written row counts towards the limit.
const PERIOD: Duration = Duration::from_secs(1);

/// The limit on rows in flight.
pub(crate) struct Window {
    min: usize,
    max: usize,
    /// When the most recent rows were written, oldest first.
    written: VecDeque<Instant>,
}

impl Window {
    /// A limit of `concurrency` rows if that is given, and otherwise the default for the type.
    pub(crate) fn new(concurrency: Option<NonZeroUsize>, value_type: ValueType) -> Self {
        let (min, max) = match (concurrency, value_type) {
            (Some(rows), _) => (rows.get(), rows.get()),
            (None, ValueType::Register | ValueType::Counter | ValueType::Flag) => {
                (ROWS_MIN, ROWS_MAX)
            }
            // Each row holds the key's current value, which the limit on bytes in flight does not count.
            (None, ValueType::Set | ValueType::Map | ValueType::Siblings) => (ROWS_MIN, ROWS_MIN),
        };
        Self { min, max, written: VecDeque::new() }
    }

    /// Counts a row that was written at `now`.
    pub(crate) fn on_written(&mut self, now: Instant) {
        if self.written.len() == 2 * ROWS_MAX {
            self.written.pop_front();
        }
        self.written.push_back(now);
    }

    /// The number of rows that may be in flight at `now`.
    pub(crate) fn limit(&mut self, now: Instant) -> usize {
        while self.written.front().is_some_and(|at| now - *at > PERIOD) {
            self.written.pop_front();
        }
        (self.written.len() / 2).clamp(self.min, self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit at the start, after 1,000 rows, after 10,000 more, and after a pause.
    fn limits(concurrency: usize, value_type: ValueType) -> [usize; 4] {
        let mut window = Window::new(NonZeroUsize::new(concurrency), value_type);
        let start = Instant::now();
        [(0, start), (1_000, start), (10_000, start), (0, start + 2 * PERIOD)].map(|(rows, now)| {
            (0..rows).for_each(|_| window.on_written(now));
            window.limit(now)
        })
    }

    #[test]
    fn the_default_follows_the_rate_of_written_rows() {
        assert_eq!(limits(0, ValueType::Register), [64, 500, 2048, 64]);
    }

    #[test]
    fn the_default_does_not_grow_for_types_that_are_read_first() {
        assert_eq!(limits(0, ValueType::Set), [64; 4]);
    }

    #[test]
    fn an_explicit_limit_is_fixed() {
        assert_eq!(limits(2, ValueType::Register), [2; 4]);
        assert_eq!(limits(5_000, ValueType::Map), [5_000; 4]);
    }
}
