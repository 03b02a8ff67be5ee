//! Chooses the moment of a sequential function across regions. See `docs/internals/moments.md`.
//!
//! At its first range's last entry, a function meets every open lock, and every replica that lags a little. Each such wait
//! takes a round trip between regions. So it reads the *settled past*: a slightly earlier moment without either.
//!
//! Any moment at or after the session timestamp is correct at sequential. This file only trades freshness for latency.

use std::collections::VecDeque;
use std::time::Duration;

use latitude_consistency::Moment;
use latitude_types::{KeySpan, Level, RangeId, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::locks::oldest_lock;
use crate::kv::serve::Serving;
use crate::replica::handle::Replica;

/// The most that a function's result is older than its first range's replica.
const PAST_MAX_MS: u64 = 1_000;
/// A range counts as used for as long as it keeps its history.
const USED_FOR: Duration = Duration::from_secs(10);
/// The most used ranges. It bounds the work of a first read.
const USED_MAX: usize = 64;

/// The ranges that such functions have read on this node, the latest last. The next function probably reads them too.
#[derive(Default)]
pub(crate) struct UsedRanges(Mutex<VecDeque<(RangeId, Instant)>>);

impl UsedRanges {
    fn record(&self, range: RangeId, now: Instant) {
        let mut used = self.0.lock();
        used.retain(|(other, _)| *other != range);
        used.push_back((range, now));
        if used.len() > USED_MAX {
            used.pop_front();
        }
    }

    fn list(&self, now: Instant) -> Vec<RangeId> {
        let used = self.0.lock();
        let recent = used.iter().filter(|(_, at)| now.saturating_duration_since(*at) < USED_FOR);
        recent.map(|(range, _)| *range).collect()
    }
}

/// The times that decide whether a read of a replica must wait.
#[derive(Clone, Copy)]
struct Standing {
    last_entry: Timestamp,
    complete: Timestamp,
    /// The oldest exclusive lock, or `complete` if there is none.
    unlocked_to: Timestamp,
}

impl Standing {
    fn of(handle: &Replica) -> Self {
        let last_entry = handle.group.applied_position().1.time;
        let complete = handle.complete_up_to().time;
        let oldest = oldest_lock(&handle.group.locks().borrow(), [&KeySpan::all()]);
        Self { last_entry, complete, unlocked_to: oldest.min(complete) }
    }
}

/// The latest moment at which no replica must wait, except for those that are too far behind the first one.
fn settled(first: Standing, others: &[Standing]) -> Timestamp {
    let all = || others.iter().chain([&first]);
    // A later moment would show nothing newer, and an unused idle range might not have reached it.
    let newest = all().map(|replica| replica.last_entry).fold(first.last_entry, Ord::max);
    let bounds = all().flat_map(|replica| [replica.complete, replica.unlocked_to]);
    bounds.filter(|bound| bound.plus_ms(PAST_MAX_MS) >= first.complete).fold(newest, Ord::min)
}

impl Serving<'_> {
    /// Whether this read may use the settled past. If so, later functions allow for its range.
    pub(super) fn enter_past(&self, moment: &Moment) -> bool {
        // A session with local writes needs the last fold of each range. Near voters answer too fast for any gain.
        let reads_past = moment.level() == Level::Sequential
            && !moment.session().requires_folds()
            && self.handle.group.needs_other_region();
        if reads_past {
            self.kv.used_ranges.record(self.handle.id(), Instant::now());
        }
        reads_past
    }

    /// The time at which to list a range that has reached the moment. `None`: at its last entry, as at strict.
    pub(super) fn time_in_past(&self, moment: &Moment) -> Option<Timestamp> {
        if moment.listed().is_empty() {
            let used = self.kv.used_ranges.list(Instant::now());
            let others = used.into_iter().filter_map(|range| self.kv.replicas.get(range));
            let others: Vec<_> = others.map(|handle| Standing::of(&handle)).collect();
            return Some(settled(Standing::of(self.handle), &others));
        }
        // The last entry of an idle first range can be old, and would hide later writes that this range has long had.
        let is_recent = moment.time().plus_ms(PAST_MAX_MS) >= self.kv.host.clock.estimate();
        is_recent.then(|| moment.time())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each replica has its last entry, its complete time and its oldest lock, in milliseconds.
    fn moment(first: [u64; 3], others: &[[u64; 3]]) -> u64 {
        let standing = |times: &[u64; 3]| {
            let [last_entry, complete, unlocked_to] = times.map(Timestamp::from_ms);
            Standing { last_entry, complete, unlocked_to }
        };
        settled(standing(&first), &others.iter().map(standing).collect::<Vec<_>>()).ms()
    }

    #[test]
    fn the_moment_precedes_open_locks_and_lagging_replicas_by_at_most_a_second() {
        let busy = [9_000; 3];
        assert_eq!(moment(busy, &[]), 9_000);
        assert_eq!(moment([9_000, 9_000, 8_700], &[]), 8_700);
        assert_eq!(moment(busy, &[[9_100, 9_100, 8_600], [10, 8_800, 8_800]]), 8_600);
        assert_eq!(moment(busy, &[[10, 8_000, 8_000]]), 8_000);
        assert_eq!(moment(busy, &[[10, 7_999, 7_999]]), 9_000, "a replica that is cut off");
        assert_eq!(moment(busy, &[[8_900, 8_900, 7_999]]), 8_900, "a stuck lock");
    }

    #[test]
    fn an_idle_first_range_goes_only_as_far_as_the_newest_used_entry() {
        let idle = [10, 9_000, 9_000];
        assert_eq!(moment(idle, &[]), 10);
        assert_eq!(moment(idle, &[[500, 9_000, 9_000]]), 500);
        assert_eq!(moment(idle, &[[9_200; 3]]), 9_000);
    }

    #[test]
    fn only_the_latest_ranges_count_as_used() {
        let (used, start) = (UsedRanges::default(), Instant::now());
        (0..USED_MAX as u64).for_each(|range| used.record(RangeId(range), start));
        let later = start + USED_FOR / 2;
        [0, 100].into_iter().for_each(|range| used.record(RangeId(range), later));
        let listed = used.list(later);
        assert!(listed.len() == USED_MAX && !listed.contains(&RangeId(1)));
        assert_eq!(used.list(start + USED_FOR), [RangeId(0), RangeId(100)]);
    }
}
