//! Remembers when waiting writes first arrived, so that a retry keeps its place in a queue.
//!
//! A queue cannot use the birth of a write's id, because the client chooses it. With old births, one client would
//! always go first.

use std::collections::BTreeMap;

use latitude_types::{OperationId, Timestamp};

/// A write is remembered until at least this many others have waited without passing.
const GENERATION_LEN: usize = 8192;

/// The first arrivals of the writes that have not passed a queue.
pub(crate) struct Arrivals<Id = OperationId> {
    recent: BTreeMap<Id, Timestamp>,
    older: BTreeMap<Id, Timestamp>,
}

impl<Id> Default for Arrivals<Id> {
    fn default() -> Self {
        Self { recent: BTreeMap::new(), older: BTreeMap::new() }
    }
}

impl<Id: Copy + Ord> Arrivals<Id> {
    /// Records an attempt of a write, and returns the time of its first attempt.
    pub(crate) fn first(&mut self, id: Id, now: Timestamp) -> Timestamp {
        if self.recent.len() == GENERATION_LEN {
            self.older = std::mem::take(&mut self.recent);
        }
        *self.recent.entry(id).or_insert(self.older.remove(&id).unwrap_or(now))
    }

    /// Forgets a write that has left its queue.
    pub(crate) fn passed(&mut self, id: &Id) {
        self.recent.remove(id);
        self.older.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClientId, OperationKind};

    use super::*;

    fn id(sequence: usize) -> OperationId {
        let (birth, client) = (Timestamp::ZERO, ClientId([1; 16]));
        OperationId { birth, client, sequence: sequence as u64, kind: OperationKind::Log }
    }

    #[test]
    fn a_retry_keeps_its_arrival_until_it_passes_and_abandoned_writes_are_forgotten() {
        let (mut arrivals, early, late) = (Arrivals::default(), Timestamp(1), Timestamp(2));
        arrivals.first(id(0), early);
        for abandoned in 1..=2 * GENERATION_LEN {
            arrivals.first(id(abandoned), early);
            assert_eq!(arrivals.first(id(0), late), early);
        }
        arrivals.passed(&id(0));
        assert_eq!([0, 1].map(|write| arrivals.first(id(write), late)), [late, late]);
    }
}
