//! Divides one budget among the log entries that a node's ranges have in flight. It has no clock and no I/O.
//!
//! ```text
//!   range 1: [ queue ] ─▶ entry, entry ─┐
//!   range 2: [ queue ] ─▶ entry, entry ─┼─▶ scheduler, links, followers, sync: shared, and first come, first served
//!   locks:             ─▶ entry ────────┘
//! ```
//!
//! An entry waits behind the entries of all ranges. If each range proposed its whole queue, a write to an idle range
//! would take as long as those to the busy ones. With smaller entries, the excess waits in the queues of the busy
//! ranges, where a write that expires costs no replication.
//!
//! Only the size of an entry changes. No range waits for another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_range::Operation;
use latitude_types::RangeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::host::priority::Priority;

/// An operation costs its size and this many bytes, which stand for the work that any operation needs.
const OPERATION_COST: usize = 1 << 10;
/// About how long a node needs to process one budget.
const BUDGET_TAKES: Duration = Duration::from_millis(20);
/// Every entry has this much room. An entry that needs no more is *small*, and the budget ignores it.
pub(super) const ROOM_MIN: usize = 9 << 10;

/// The large entries that this node has in flight.
pub(crate) struct EntryBudget {
    bytes: usize,
    /// An older entry probably lacks a quorum, so it causes no work.
    age_max: Duration,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    /// The range and the proposal time of each, in the order of their proposals.
    in_flight: BTreeMap<u64, (RangeId, Instant)>,
    proposed: u64,
}

/// Counts a large entry as in flight until it is dropped.
pub(super) struct Charge {
    budget: Arc<EntryBudget>,
    number: u64,
}

/// The room that an operation takes in its entry.
pub(super) fn cost(operation: &Operation, priority: Priority) -> usize {
    if priority == Priority::Normal { operation.size() + OPERATION_COST } else { 0 }
}

impl EntryBudget {
    pub(crate) fn new(bytes: usize, age_max: Duration) -> Self {
        Self { bytes, age_max, entries: Mutex::default() }
    }

    /// The room for the operations of a range's next entry: an equal share beside the other ranges' large entries.
    ///
    /// Entries in flight cannot shrink. So ranges that become busy at once exceed the budget for one round of entries.
    pub(super) fn room(&self, range: RangeId, travel_time: Duration, now: Instant) -> usize {
        // With one budget, the node would be idle while the entries travel.
        let budgets = 1 + travel_time.div_duration_f64(BUDGET_TAKES) as usize;
        let (bytes, entries) = (self.bytes * budgets, self.entries.lock());
        let newest_first = entries.in_flight.values().rev();
        let recent = newest_first.take_while(|(_, proposed)| now < *proposed + self.age_max);
        // Further entries would not change the result.
        let others = recent.filter(|(of, _)| *of != range).take(bytes / ROOM_MIN).count();
        (bytes / (1 + others)).max(ROOM_MIN)
    }

    /// Records the proposal of a large entry.
    pub(super) fn charge(self: &Arc<Self>, range: RangeId, now: Instant) -> Charge {
        let mut entries = self.entries.lock();
        entries.proposed += 1;
        let number = entries.proposed;
        entries.in_flight.insert(number, (range, now));
        Charge { budget: Arc::clone(self), number }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.entries.lock().in_flight.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const BYTES: usize = 1 << 20;
    const AGE_MAX: Duration = Duration::from_secs(1);

    /// Each range fills two entries, and replaces one whenever it commits. The oldest entry commits first.
    #[test]
    fn busy_ranges_get_equal_shares_and_stay_within_the_budget_and_their_minimums() {
        for ranges in [2, 8, 64, 500] {
            let (budget, now) = (Arc::new(EntryBudget::new(BYTES, AGE_MAX)), Instant::now());
            let propose = |range| {
                let room = budget.room(range, Duration::ZERO, now);
                (range, room, (room > ROOM_MIN).then(|| budget.charge(range, now)))
            };
            let entries = 2 * ranges;
            let mut in_flight: VecDeque<_> =
                (0..entries).map(|entry| propose(RangeId(entry as u64 / 2))).collect();
            let mut committed = vec![0; ranges];
            for commits in 0..10 * entries {
                let (range, room, _) = in_flight.pop_front().unwrap();
                in_flight.push_back(propose(range));
                if commits >= entries {
                    committed[range.0 as usize] += room;
                    // A range does not count its own two entries.
                    let limit = BYTES + BYTES / (entries - 1) + entries * ROOM_MIN;
                    assert!(in_flight.iter().map(|(_, room, _)| room).sum::<usize>() <= limit);
                }
            }
            let (least, most) = (committed.iter().min().unwrap(), committed.iter().max().unwrap());
            assert!(*most <= least + least / 10, "{ranges} ranges: {least} to {most}");
        }
    }

    #[test]
    fn only_the_recent_entries_of_other_ranges_take_room() {
        let (budget, began) = (Arc::new(EntryBudget::new(BYTES, AGE_MAX)), Instant::now());
        let (healthy, later) = (RangeId(99), began + AGE_MAX);
        let _without_quorum: Vec<_> =
            (0..40).map(|entry| budget.charge(RangeId(entry / 2), began)).collect();
        assert_eq!(budget.room(healthy, Duration::ZERO, began), BYTES / 41);
        let _own = budget.charge(healthy, later);
        assert_eq!(budget.room(healthy, Duration::ZERO, later), BYTES);
        let slow = [(); 2].map(|()| budget.charge(RangeId(98), later));
        assert_eq!(budget.room(healthy, Duration::ZERO, later), BYTES / 3);
        drop(slow);
        assert_eq!(budget.room(healthy, Duration::ZERO, later), BYTES);
    }
}
