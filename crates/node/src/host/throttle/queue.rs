//! The writes that wait for one limit. It has no clock and no I/O.
//!
//! Writes go in the order of their first arrivals. Some SDKs give an attempt only one second. A retry has the
//! same id, so it keeps its place, and a write that never returns has used none of the limit.
//!
//! A keyspace is *busy* if it has waiting writes, or was the last to use the credit. Small writes of other keyspaces
//! pass at once. They count toward the limit, and get at most half of it, so the queue keeps moving.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::{KeyspaceId, Timestamp};

/// An unused limit is saved for this long.
const BURST: Duration = Duration::from_millis(100);
/// A write does not join a queue that takes longer than this.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The most bytes that overtake the queue in one burst.
const OVERTAKING_BYTES_MAX: u64 = 128 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Place {
    pub(super) arrival: Timestamp,
    /// Unique on this node.
    pub(super) attempt: u64,
    pub(super) keyspace: KeyspaceId,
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
    /// The number of `writes` in each keyspace that has any.
    by_keyspace: BTreeMap<KeyspaceId, usize>,
    /// The keyspace of the last write that passed in order.
    last: Option<KeyspaceId>,
    /// The bytes that may overtake the queue now.
    overtaking: u64,
}

impl<T> Queue<T> {
    pub(super) fn new(limit: u64) -> Self {
        Self {
            limit,
            credit: bytes_in(BURST, limit),
            writes: BTreeMap::new(),
            bytes: 0,
            by_keyspace: BTreeMap::new(),
            last: None,
            overtaking: OVERTAKING_BYTES_MAX,
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn is_too_long(&self) -> bool {
        self.bytes as i64 - self.credit > bytes_in(WAIT_MAX, self.limit)
    }

    /// Admits a write if it need not wait.
    pub(super) fn try_pass(&mut self, keyspace: KeyspaceId, bytes: u64) -> bool {
        let is_busy = self.last == Some(keyspace) || self.by_keyspace.contains_key(&keyspace);
        if self.credit > 0 && self.writes.is_empty() {
            self.last = Some(keyspace);
        } else if !is_busy && bytes <= self.overtaking {
            self.overtaking -= bytes;
        } else {
            return false;
        }
        self.credit -= bytes as i64;
        true
    }

    pub(super) fn push(&mut self, place: Place, bytes: u64, waiter: T) {
        self.bytes += bytes;
        *self.by_keyspace.entry(place.keyspace).or_default() += 1;
        assert!(self.writes.insert(place, (bytes, waiter)).is_none(), "a place is unique");
    }

    pub(super) fn remove(&mut self, place: Place) {
        let Some((bytes, _)) = self.writes.remove(&place) else { return };
        self.bytes -= bytes;
        match self.by_keyspace.get_mut(&place.keyspace) {
            Some(writes) if *writes > 1 => *writes -= 1,
            _ => _ = self.by_keyspace.remove(&place.keyspace),
        }
    }

    /// Admits the writes that the time since the last call pays for.
    pub(super) fn release(&mut self, elapsed: Duration) {
        let earned = bytes_in(elapsed, self.limit);
        self.credit += earned;
        self.overtaking = (self.overtaking + earned as u64 / 2).min(OVERTAKING_BYTES_MAX);
        while self.credit > 0
            && let Some((&place, &(bytes, _))) = self.writes.first_key_value()
        {
            self.credit -= bytes as i64;
            self.last = Some(place.keyspace);
            self.remove(place);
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

    const BUSY: KeyspaceId = KeyspaceId(7);
    const OTHER: KeyspaceId = KeyspaceId(8);

    fn place(arrival: u64, attempt: u64) -> Place {
        Place { arrival: Timestamp(arrival), attempt, keyspace: BUSY }
    }

    #[test]
    fn another_keyspace_overtakes_the_queue_with_half_of_the_limit() {
        let mut queue = Queue::new(100_000);
        (0..1_000).for_each(|write| queue.push(place(write, write), 1_000, ()));
        assert!(!queue.try_pass(BUSY, 1) && !queue.try_pass(OTHER, OVERTAKING_BYTES_MAX + 1));
        assert!(queue.try_pass(OTHER, OVERTAKING_BYTES_MAX) && !queue.try_pass(OTHER, 1));
        let mut overtaken = 0;
        for _ in 0..100 {
            queue.release(BURST);
            while queue.try_pass(OTHER, 1_000) {
                overtaken += 1;
            }
        }
        // The first burst of 131 kB has also come out of the queue's share.
        assert_eq!((overtaken, 1_000 - queue.waiting()), (500, 384));

        queue.release(Duration::from_secs(60));
        assert!(queue.try_pass(OTHER, 1 << 20), "a large write overdraws the credit");
        assert!(queue.try_pass(BUSY, 1) && !queue.try_pass(OTHER, 1), "the roles have changed");
    }

    #[test]
    fn a_retry_keeps_its_place_and_an_abandoned_write_costs_nothing() {
        let mut queue = Queue::new(1_000);
        queue.release(Duration::from_secs(60));
        assert!(queue.try_pass(BUSY, 100) && !queue.try_pass(BUSY, 1), "only a burst is saved");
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
