//! The credit of one limit, and the writes that wait for it. It has no clock and no I/O.
//!
//! 1. A write may overdraw the credit, so that a large one cannot starve. The next one waits for the difference.
//! 2. The keyspaces that wait get equal numbers of bytes, so a flood delays another keyspace by about one write.
//! 3. The writes of a keyspace go in the order of their first arrivals. Some SDKs give an attempt only one second. A retry
//!    has the same id, so it keeps its place, and a write that never returns has used no credit.
//! 4. One write can take seconds of credit. So a small write passes at once, unless its keyspace has waiting writes or was
//!    the last to use the credit. Such writes get at most half of the credit, so the line keeps moving.

use std::collections::BTreeMap;

use latitude_types::{KeyspaceId, Timestamp};

/// The most bytes that overtake the line in one burst.
const OVERTAKING_BYTES_MAX: u64 = 128 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Place {
    pub(super) arrival: Timestamp,
    /// Unique on this node.
    pub(super) attempt: u64,
    pub(super) keyspace: KeyspaceId,
}

/// New credit for a limit, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Grant {
    pub(crate) bytes: u64,
    /// If set, the credit becomes at least this, however far it was overdrawn.
    pub(crate) at_least: Option<u64>,
    /// If set, credit beyond this is lost unless a waiting write takes it.
    pub(crate) saved_max: Option<u64>,
}

impl Grant {
    pub(crate) fn of(bytes: u64) -> Self {
        Self { bytes, at_least: None, saved_max: None }
    }
}

/// It drops the `T` of a write when it admits that write.
pub(super) struct Line<T> {
    /// The bytes that may pass now. Never positive while writes wait.
    credit: i64,
    /// The keyspaces that have waiting writes.
    keyspaces: BTreeMap<KeyspaceId, Waiting<T>>,
    /// The size of all waiting writes.
    bytes: u64,
    /// The keyspace of the last write that passed in order.
    last: Option<KeyspaceId>,
    /// [`Waiting::served`] of the last write that has waited. A keyspace begins there, so idle time earns it nothing.
    served: u64,
    /// The bytes that may overtake the line now.
    overtaking: u64,
}

struct Waiting<T> {
    /// Grows by the bytes of each admitted write. The keyspace with the lowest is next.
    served: u64,
    writes: BTreeMap<Place, (u64, T)>,
}

impl<T> Default for Line<T> {
    fn default() -> Self {
        let (keyspaces, overtaking) = (BTreeMap::new(), OVERTAKING_BYTES_MAX);
        Self { credit: 0, keyspaces, bytes: 0, last: None, served: 0, overtaking }
    }
}

impl<T> Line<T> {
    pub(super) fn waiting(&self) -> usize {
        self.keyspaces.values().map(|waiting| waiting.writes.len()).sum()
    }

    /// The credit that must be granted until all waiting writes have passed and are paid for.
    pub(super) fn owed_bytes(&self) -> u64 {
        self.bytes.saturating_sub_signed(self.credit)
    }

    /// Admits a write if it need not wait.
    pub(super) fn try_pass(&mut self, keyspace: KeyspaceId, bytes: u64) -> bool {
        let is_busy = self.last == Some(keyspace) || self.keyspaces.contains_key(&keyspace);
        if self.credit > 0 {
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
        let joins = Waiting { served: self.served, writes: BTreeMap::new() };
        let writes = &mut self.keyspaces.entry(place.keyspace).or_insert(joins).writes;
        assert!(writes.insert(place, (bytes, waiter)).is_none(), "a place is unique");
        self.bytes += bytes;
    }

    /// Removes a write and returns its bytes, if it still waits.
    pub(super) fn remove(&mut self, place: Place) -> Option<u64> {
        let writes = &mut self.keyspaces.get_mut(&place.keyspace)?.writes;
        let (bytes, _) = writes.remove(&place)?;
        if writes.is_empty() {
            self.keyspaces.remove(&place.keyspace);
        }
        self.bytes -= bytes;
        Some(bytes)
    }

    /// Adds credit, and admits the writes that it pays for.
    pub(super) fn grant(&mut self, Grant { bytes, at_least, saved_max }: Grant) {
        let at_least = at_least.map_or(i64::MIN, u64::cast_signed);
        self.credit = (self.credit + bytes as i64).max(at_least);
        self.overtaking = (self.overtaking + bytes / 2).min(OVERTAKING_BYTES_MAX);
        while self.credit > 0
            && let Some(next) = self.keyspaces.values_mut().min_by_key(|waiting| waiting.served)
            && let Some((&place, &(bytes, _))) = next.writes.first_key_value()
        {
            next.served += bytes;
            (self.served, self.last) = (next.served, Some(place.keyspace));
            self.credit -= bytes as i64;
            self.remove(place);
        }
        self.credit = self.credit.min(saved_max.map_or(i64::MAX, u64::cast_signed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: KeyspaceId = KeyspaceId(7);
    const OTHER: KeyspaceId = KeyspaceId(8);

    fn place(arrival: u64, attempt: u64) -> Place {
        Place { arrival: Timestamp(arrival), attempt, keyspace: BUSY }
    }

    fn waiting_in<T>(line: &Line<T>, keyspace: KeyspaceId) -> usize {
        line.keyspaces.get(&keyspace).map_or(0, |waiting| waiting.writes.len())
    }

    #[test]
    fn another_keyspace_overtakes_the_line_with_half_of_the_credit() {
        let mut line = Line::default();
        (0..1_000).for_each(|write| line.push(place(write, write), 1_000, ()));
        assert!(!line.try_pass(BUSY, 1) && !line.try_pass(OTHER, OVERTAKING_BYTES_MAX + 1));
        assert!(line.try_pass(OTHER, OVERTAKING_BYTES_MAX) && !line.try_pass(OTHER, 1));
        let mut overtaken = 0;
        for _ in 0..100 {
            line.grant(Grant::of(10_000));
            while line.try_pass(OTHER, 1_000) {
                overtaken += 1;
            }
        }
        // The first burst of 131 kB has also come out of the line's share.
        assert_eq!((overtaken, 1_000 - line.waiting()), (500, 374));

        line.grant(Grant { saved_max: Some(10_000), ..Grant::of(6_000_000) });
        assert!(line.try_pass(OTHER, 1 << 20), "a large write overdraws the credit");
        assert!(line.try_pass(BUSY, 1) && !line.try_pass(OTHER, 1), "the roles have changed");
    }

    #[test]
    fn keyspaces_that_wait_get_equal_bytes_whatever_their_arrivals_and_sizes() {
        let mut line = Line::default();
        (0..1_000).for_each(|write| line.push(place(write, write), 1_000, ()));
        line.grant(Grant::of(500_000));
        for write in 1_000..2_000 {
            line.push(Place { keyspace: OTHER, ..place(write, write) }, 100, ());
        }
        line.grant(Grant::of(20_000));
        assert_eq!([BUSY, OTHER].map(|keyspace| waiting_in(&line, keyspace)), [490, 900]);
    }

    #[test]
    fn keyspaces_with_one_write_at_a_time_do_not_starve_a_flood() {
        let mut line = Line::default();
        (0..100).for_each(|write| line.push(place(write, write), 1_000, ()));
        for write in 100..190 {
            for keyspace in [KeyspaceId(5), KeyspaceId(6)] {
                if waiting_in(&line, keyspace) == 0 {
                    line.push(Place { keyspace, ..place(write, write) }, 1_000, ());
                }
            }
            line.grant(Grant::of(1_000));
        }
        assert_eq!(waiting_in(&line, BUSY), 70);
    }

    #[test]
    fn a_retry_keeps_its_place_and_an_abandoned_write_costs_nothing() {
        let mut line = Line::default();
        line.grant(Grant { saved_max: Some(100), ..Grant::of(60_000) });
        assert!(line.try_pass(BUSY, 100) && !line.try_pass(BUSY, 1), "only a burst is saved");
        (1..=6).for_each(|write| line.push(place(write, write), 1_000, write));
        line.remove(place(1, 1));
        line.remove(place(2, 2));
        line.push(place(2, 7), 1_000, 2);
        assert_eq!(line.owed_bytes(), 5_000);
        line.grant(Grant::of(2_000));
        assert!(line.keyspaces[&BUSY].writes.values().map(|(_, write)| *write).eq([4, 5, 6]));
    }

    #[test]
    fn a_grant_can_forgive_an_overdraft() {
        let mut line = Line::<()>::default();
        line.grant(Grant::of(1));
        assert!(line.try_pass(BUSY, 8 << 20));
        line.grant(Grant { at_least: Some(100), ..Grant::of(1_000) });
        assert!(line.try_pass(BUSY, 100) && !line.try_pass(BUSY, 1));
    }
}
