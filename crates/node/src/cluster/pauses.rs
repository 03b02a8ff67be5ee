//! Notices pauses of this process, such as in a live migration. After one, all peers look unreachable until their next
//! replies arrive.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Peers get as long to reply as the pause has lasted, but at most this long.
const DOUBT_MAX: Duration = Duration::from_secs(3);

/// The record of a task that runs at a fixed interval.
#[derive(Default)]
pub(crate) struct Pauses(Mutex<State>);

#[derive(Default)]
struct State {
    last_tick: Option<Instant>,
    doubt_until: Option<Instant>,
}

impl Pauses {
    /// Records that the process runs. A gap above `gap_max` since the last tick was a pause.
    pub(crate) fn tick(&self, gap_max: Duration) {
        let (mut state, now) = (self.0.lock(), Instant::now());
        let gap = state.last_tick.replace(now).map_or(Duration::ZERO, |last| now - last);
        if gap > gap_max {
            state.doubt_until = state.doubt_until.max(Some(now + gap.min(DOUBT_MAX)));
        }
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
