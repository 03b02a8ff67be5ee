//! Notices pauses of this process, such as in a live migration. During one, no message arrives, so all peers look silent.
//!
//! The task of the [verdicts](super::verdicts) announces when it will run next. If it is late, the process has paused.
//! Other tasks may run before it, so each answer also considers a pause that is not recorded yet.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A shorter delay of the task is no pause.
const LATE: Duration = Duration::from_millis(150);
/// After a long pause, peers get twice its length to reply, but at most this long.
const DOUBT_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Pauses(Mutex<State>);

#[derive(Default)]
struct State {
    /// When the task will run next, at the latest. `None` until it has started.
    due: Option<Instant>,
    /// The end of the last pause.
    ended: Option<Instant>,
    doubt_until: Option<Instant>,
}

impl State {
    fn delay(&self) -> Duration {
        self.due.map_or(Duration::ZERO, |due| due.elapsed())
    }
}

impl Pauses {
    /// Records that the task runs now, and again by `due`. A delay above `long` was a long pause.
    pub(super) fn tick(&self, due: Instant, long: Duration) {
        let (mut state, now) = (self.0.lock(), Instant::now());
        let delay = state.delay();
        // The start of the task counts as the end of a pause.
        if state.due.replace(due).is_none() || delay > LATE {
            state.ended = Some(now);
        }
        if delay > long {
            state.doubt_until = state.doubt_until.max(Some(now + (2 * delay).min(DOUBT_MAX)));
        }
    }

    /// The end of the last pause. The silence of a peer counts only from then on.
    pub(super) fn awake_since(&self) -> Instant {
        let state = self.0.lock();
        state.ended.filter(|_| state.delay() <= LATE).unwrap_or_else(Instant::now)
    }

    /// Whether a long pause has just ended.
    pub(super) fn is_recent(&self, long: Duration) -> bool {
        let state = self.0.lock();
        state.delay() > long || state.doubt_until.is_some_and(|until| Instant::now() < until)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_long_pause_is_recent_before_the_next_tick_and_for_a_limited_time_after_it() {
        let pauses = Pauses::default();
        pauses.tick(Instant::now() + SECOND, SECOND);
        advance(20 * SECOND).await;
        for is_recent in [true, true, true, false, false] {
            assert_eq!(pauses.is_recent(SECOND), is_recent);
            pauses.tick(Instant::now() + SECOND, SECOND);
            advance(SECOND).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_pause_only_restarts_the_silences() {
        for (delay, is_pause) in [(LATE, false), (2 * LATE, true)] {
            let (pauses, started) = (Pauses::default(), Instant::now());
            pauses.tick(started + SECOND, SECOND);
            advance(SECOND + delay).await;
            let expected = if is_pause { Instant::now() } else { started };
            assert_eq!(pauses.awake_since(), expected, "before the tick");
            pauses.tick(Instant::now() + SECOND, SECOND);
            advance(SECOND).await;
            assert_eq!((pauses.awake_since(), pauses.is_recent(SECOND)), (expected, false));
        }
    }
}
