//! Decides how many rows an import keeps in flight.
//!
//! Many rows in flight share log entries and syncs. But every row has a timeout, and behind a rate limit or a
//! slow link a long queue would use it up. So the default limit is half the number of rows written in the last
//! second: at that rate, the queue drains in half a second, before the SDK retries an attempt. Large rows are
//! limited in the same way, to the bytes that were written in the last second.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::Instant;

use crate::rows::ValueType;

/// The bounds of the default limit.
const ROWS_MIN: usize = 64;
const ROWS_MAX: usize = 2048;
/// The bounds of the limit on bytes. A single row may exceed them.
const BYTES_MIN: usize = 128 << 10;
const BYTES_MAX: usize = 32 << 20;
/// How long a written row counts towards the limit.
const PERIOD: Duration = Duration::from_secs(1);

/// The limits on rows and bytes in flight.
pub(crate) struct Window {
    min: usize,
    max: usize,
    bytes_min: usize,
    /// When the most recent rows were written, and their sizes, oldest first.
    written: VecDeque<(Instant, usize)>,
    /// The sum of these sizes.
    written_bytes: usize,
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
        let bytes_min = if concurrency.is_some() { BYTES_MAX } else { BYTES_MIN };
        Self { min, max, bytes_min, written: VecDeque::new(), written_bytes: 0 }
    }

    /// Counts a row of `size` bytes that was written at `now`.
    pub(crate) fn on_written(&mut self, size: usize, now: Instant) {
        if self.written.len() == 2 * ROWS_MAX {
            self.forget_oldest();
        }
        self.written.push_back((now, size));
        self.written_bytes += size;
    }

    /// Whether this many rows, of this total size, may be in flight at `now`.
    pub(crate) fn allows(&mut self, rows: usize, bytes: usize, now: Instant) -> bool {
        let (rows_max, bytes_max) = self.limits(now);
        rows == 1 || rows <= rows_max && bytes <= bytes_max
    }

    fn limits(&mut self, now: Instant) -> (usize, usize) {
        while self.written.front().is_some_and(|(at, _)| now - *at > PERIOD) {
            self.forget_oldest();
        }
        let rows = (self.written.len() / 2).clamp(self.min, self.max);
        (rows, self.written_bytes.clamp(self.bytes_min, BYTES_MAX))
    }

    fn forget_oldest(&mut self) {
        self.written_bytes -= self.written.pop_front().map_or(0, |(_, size)| size);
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
            (0..rows).for_each(|_| window.on_written(1, now));
            window.limits(now).0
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
    fn the_bytes_follow_those_of_the_last_second() {
        let (mut window, now) = (Window::new(None, ValueType::Register), Instant::now());
        for (written, limit) in [(0, 128 << 10), (1 << 20, 1 << 20), (40 << 20, 32 << 20)] {
            window.on_written(written, now);
            assert!(window.allows(2, limit, now) && !window.allows(2, limit + 1, now));
            assert!(window.allows(1, limit + 1, now));
        }
        assert!(!window.allows(2, 1 << 20, now + 2 * PERIOD));
    }

    #[test]
    fn an_explicit_limit_is_fixed() {
        assert_eq!(limits(2, ValueType::Register), [2; 4]);
        assert_eq!(limits(5_000, ValueType::Map), [5_000; 4]);
    }
}
