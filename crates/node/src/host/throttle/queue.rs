//! The writes that wait for one limit. It has no clock and no I/O.
//!
//! Writes go in the order of their first arrivals. Some SDKs give an attempt only one second. A retry has the
//! same id, so it keeps its place, and a write that never returns has used none of the limit.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::Timestamp;

/// An unused limit is saved for this long.
const BURST: Duration = Duration::from_millis(100);
/// A write does not join a queue that takes longer than this.
const WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Place {
    pub(super) arrival: Timestamp,
    /// Unique on this node.
    pub(super) attempt: u64,
}

/// It drops the `T` of a write when it admits that write.
pub(super) struct Queue<T> {
    /// In bytes per second.
    pub(super) limit: u64,
    /// The bytes that may pass now. A large write overdraws it, and the next one waits for that.
    credit: i64,
    writes: BTreeMap<Place, (u64, T)>,
    /// The size of `writes`.
    bytes: u64,
}

impl<T> Queue<T> {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, credit: bytes_in(BURST, limit), writes: BTreeMap::new(), bytes: 0 }
    }

    pub(super) fn waiting(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn is_too_long(&self) -> bool {
        self.bytes as i64 - self.credit > bytes_in(WAIT_MAX, self.limit)
    }

    /// Admits a write if it need not wait.
    pub(super) fn try_pass(&mut self, bytes: u64) -> bool {
        let passes = self.credit > 0 && self.writes.is_empty();
        if passes {
            self.credit -= bytes as i64;
        }
        passes
    }

    pub(super) fn push(&mut self, place: Place, bytes: u64, waiter: T) {
        self.bytes += bytes;
        assert!(self.writes.insert(place, (bytes, waiter)).is_none(), "a place is unique");
    }

    pub(super) fn remove(&mut self, place: Place) {
        self.bytes -= self.writes.remove(&place).map_or(0, |(bytes, _)| bytes);
    }

    /// Admits the writes that the time since the last call pays for.
    pub(super) fn release(&mut self, elapsed: Duration) {
        self.credit += bytes_in(elapsed, self.limit);
        while self.credit > 0
            && let Some((_, (bytes, _))) = self.writes.pop_first()
        {
            self.credit -= bytes as i64;
            self.bytes -= bytes;
        }
        self.credit = self.credit.min(bytes_in(BURST, self.limit));
    }
}

fn bytes_in(time: Duration, limit: u64) -> i64 {
    (time.as_secs_f64() * limit as f64) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_keeps_its_place_and_an_abandoned_write_costs_nothing() {
        let place = |arrival, attempt| Place { arrival: Timestamp(arrival), attempt };
        let mut queue = Queue::new(1_000);
        queue.release(Duration::from_secs(60));
        assert!(queue.try_pass(100) && !queue.try_pass(1), "only a burst is saved");
        (1..=6).for_each(|write| queue.push(place(write, write), 1_000, write));
        assert!(queue.is_too_long());
        queue.remove(place(1, 1));
        queue.remove(place(2, 2));
        queue.push(place(2, 7), 1_000, 2);
        assert!(!queue.is_too_long());
        queue.release(Duration::from_secs(2));
        assert!(queue.writes.values().map(|(_, write)| *write).eq([4, 5, 6]));
    }
}
