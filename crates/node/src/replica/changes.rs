//! Reports the replicas whose leader, members or origins have changed. A loop that reacts only to those changes visits
//! no other replica, however many are busy.

use std::collections::BTreeSet;
use std::sync::Arc;

use latitude_types::RangeId;
use parking_lot::Mutex;

use super::Replicas;
use super::handle::Replica;
use super::quiescence::Visits;

type Ranges = Arc<Mutex<BTreeSet<RangeId>>>;

/// The changed ranges that each subscriber has yet to take.
#[derive(Default)]
pub(crate) struct Changes(Mutex<Vec<Ranges>>);

impl Changes {
    /// Records that a replica has opened or changed. Call it after the change is readable.
    pub(crate) fn record(&self, range: RangeId) {
        for ranges in self.0.lock().iter() {
            ranges.lock().insert(range);
        }
    }

    /// Subscribes until the node stops.
    pub(crate) fn subscribe(&self) -> Changed {
        let ranges = Ranges::default();
        self.0.lock().push(Arc::clone(&ranges));
        Changed { ranges, visits: Visits::default() }
    }
}

/// One loop's subscription to [`Changes`].
pub(crate) struct Changed {
    ranges: Ranges,
    visits: Visits,
}

impl Changed {
    /// The ranges that have changed since they were last taken.
    pub(crate) fn take(&mut self) -> BTreeSet<RangeId> {
        std::mem::take(&mut self.ranges.lock())
    }

    /// Like [`Self::take`], but returns all ranges at first, after a change of the directory, and once a minute.
    pub(crate) fn take_or_all(&mut self, replicas: &Replicas) -> BTreeSet<RangeId> {
        let mut ranges = self.take();
        if self.visits.is_full_pass(replicas) {
            ranges.extend(replicas.all().iter().map(Replica::id));
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subscriber_takes_a_changed_range_once() {
        let changes = Changes::default();
        let (mut first, mut second) = (changes.subscribe(), changes.subscribe());
        for range in [4, 2, 4] {
            changes.record(RangeId(range));
        }
        assert_eq!(first.take(), [2, 4].map(RangeId).into());
        changes.record(RangeId(7));
        assert_eq!(first.take(), [RangeId(7)].into());
        assert_eq!(second.take(), [2, 4, 7].map(RangeId).into());
        assert!(second.take().is_empty());
    }
}
