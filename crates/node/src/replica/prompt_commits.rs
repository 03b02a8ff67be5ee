//! Lets followers apply the entries of a watched range at once, unless the node has many such writes.
//!
//! A leader batches commit indexes and entries for its followers, which delays their watches by 30 to 100 ms. Without
//! batches, each entry costs every follower another message and another apply.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::RangeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Replicas;

/// The most writes a second, in all watched ranges that this node leads, for which it does not batch.
const RATE_MAX: u32 = 300;
/// Writes may be this far ahead of that rate.
const BURST: Duration = Duration::from_millis(100);
/// Batching ends at most this long after a higher rate has ended.
const MEMORY: Duration = Duration::from_secs(1);
/// A node repeats the list of its watched ranges every second.
const WATCHED_FOR: Duration = Duration::from_secs(3);

/// The ranges that are watched on other nodes, and their rate of writes.
#[derive(Default)]
pub(crate) struct PromptCommits(Mutex<State>);

#[derive(Default)]
struct State {
    watched_until: BTreeMap<RangeId, Instant>,
    /// The time that the writes so far would take at [`RATE_MAX`].
    busy_until: Option<Instant>,
}

impl Replicas {
    /// Records that another node serves watches of these ranges. Their followers do not rest, at any rate of writes.
    pub(crate) fn on_watched(&self, ranges: &[RangeId]) {
        self.prompt_commits.on_watched(ranges, Instant::now());
        for handle in ranges.iter().filter_map(|range| self.get(*range)) {
            handle.group.prevent_rest(WATCHED_FOR);
        }
    }
}

impl PromptCommits {
    fn on_watched(&self, ranges: &[RangeId], now: Instant) {
        let mut state = self.0.lock();
        state.watched_until.retain(|_, until| now < *until);
        state.watched_until.extend(ranges.iter().map(|range| (*range, now + WATCHED_FOR)));
    }

    /// Counts the writes of a new entry. Returns whether the followers should get it without batching.
    pub(super) fn admits(&self, range: RangeId, writes: usize, now: Instant) -> bool {
        let mut state = self.0.lock();
        if writes == 0 || state.watched_until.get(&range).is_none_or(|until| *until <= now) {
            return false;
        }
        let cost = Duration::from_secs(1) * writes as u32 / RATE_MAX;
        let busy_until = state.busy_until.map_or(now, |until| until.max(now)) + cost;
        state.busy_until = Some(busy_until.min(now + MEMORY));
        busy_until <= now + BURST
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_watched_range_below_the_rate_is_prompt() {
        let (commits, range, mut now) = (PromptCommits::default(), RangeId(2), Instant::now());
        let mut prompt_in_a_second = |rate: u32| {
            commits.on_watched(&[range], now);
            assert!(!commits.admits(RangeId(3), 1, now));
            let admitted = (0..rate).filter(|_| {
                now += Duration::from_secs(1) / rate;
                commits.admits(range, 1, now)
            });
            admitted.count()
        };
        let prompt = [290, 3_000, 3_000, 100, 100, 100].map(&mut prompt_in_a_second);
        assert_eq!([prompt[0], prompt[2], prompt[5]], [290, 0, 100]);
        assert!(!commits.admits(range, 1, now + WATCHED_FOR));
    }
}
