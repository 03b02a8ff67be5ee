//! Notices pauses of this process, such as in a live migration. After one, all peers look unreachable until their next
//! replies arrive. After several, the node declines leaderships for a while, because each pause interrupts their ranges.

use std::time::Duration;

use latitude_placement::slowness::probation_after_relapse;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Peers get as long to reply as the pause has lasted, but at most this long.
const DOUBT_MAX: Duration = Duration::from_secs(3);
/// A pause of this length costs the node its leaderships.
const LONG: Duration = Duration::from_secs(1);

/// The record of a task that runs at a fixed interval.
#[derive(Default)]
pub(crate) struct Pauses(Mutex<State>);

#[derive(Default)]
struct State {
    last_tick: Option<Instant>,
    doubt_until: Option<Instant>,
    /// The end of the last long pause, and the time after it in which the node declines leaderships.
    long_pause: Option<(Instant, Duration)>,
}

impl State {
    /// The value of `long_pause`, including a pause that no tick has recorded yet.
    fn long_pause_at(&self, now: Instant) -> Option<(Instant, Duration)> {
        if self.last_tick.is_none_or(|last| now - last <= LONG) {
            return self.long_pause;
        }
        let doubled =
            self.long_pause.and_then(|(ended, wait)| probation_after_relapse(wait, now - ended));
        Some((now, doubled.unwrap_or_default()))
    }
}

impl Pauses {
    /// Records that the process runs. A gap above `gap_max` since the last tick was a pause.
    pub(crate) fn tick(&self, gap_max: Duration) {
        let (mut state, now) = (self.0.lock(), Instant::now());
        state.long_pause = state.long_pause_at(now);
        let gap = state.last_tick.replace(now).map_or(Duration::ZERO, |last| now - last);
        if gap > gap_max {
            state.doubt_until = state.doubt_until.max(Some(now + gap.min(DOUBT_MAX)));
        }
    }

    /// Whether the process has paused so often that other nodes should keep their leaderships.
    pub(crate) fn are_frequent(&self) -> bool {
        let now = Instant::now();
        self.0.lock().long_pause_at(now).is_some_and(|(ended, wait)| now < ended + wait)
    }

    /// Whether a pause has just ended. The caller may run before the next tick.
    pub(crate) fn is_recent(&self, gap_max: Duration) -> bool {
        let state = self.0.lock();
        state.last_tick.is_some_and(|last| last.elapsed() > gap_max)
            || state.doubt_until.is_some_and(|until| Instant::now() < until)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_further_pause_doubles_the_wait_until_the_series_ends() {
        let pauses = Pauses::default();
        pauses.tick(LONG);
        // The seconds from a pause to the next one, and those among them in which the node declines.
        for (running, expected) in
            [(590, 0), (20, 15), (40, 30), (70, 60), (5, 5), (5, 5), (500, 480), (600, 480), (5, 0)]
        {
            advance(2 * LONG).await;
            let mut declined = 0;
            for _ in 0..running {
                declined += u32::from(pauses.are_frequent());
                pauses.tick(LONG);
                advance(LONG).await;
            }
            assert_eq!(declined, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_is_recent_before_the_next_tick_and_for_a_limited_time_after_it() {
        let (pauses, second) = (Pauses::default(), Duration::from_secs(1));
        pauses.tick(second);
        advance(20 * second).await;
        for is_recent in [true, true, true, false, false] {
            assert_eq!(pauses.is_recent(second), is_recent);
            pauses.tick(second);
            advance(second).await;
        }
    }
}
