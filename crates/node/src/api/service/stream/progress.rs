//! Decides when a stream needs a frame only to show that the node is alive.

use std::mem::take;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::api::connections::Activity;

/// A frame is due after a whole tick without one. So frames are at most two ticks apart, and sending one resets no
/// timer. The protocol allows 250 ms.
const TICK: Duration = Duration::from_millis(100);

pub(super) struct ProgressTimer<'a> {
    activity: &'a Activity,
    /// The blocks that the connection had received at the last frame.
    blocks_reported: u64,
    /// Whether a frame was sent during this tick.
    has_sent: bool,
    /// `None` while the stream is idle.
    tick: Option<Pin<Box<Sleep>>>,
}

impl<'a> ProgressTimer<'a> {
    pub(super) fn new(activity: &'a Activity) -> Self {
        Self { activity, blocks_reported: 0, has_sent: false, tick: None }
    }

    pub(super) fn on_frame_sent(&mut self) {
        (self.has_sent, self.blocks_reported) = (true, self.activity.blocks_received());
    }

    /// Resolves when a frame is due. It may be cancelled and called again.
    pub(super) async fn due(&mut self, has_commands: bool) {
        loop {
            let Some(tick) = &mut self.tick else {
                if !has_commands {
                    self.activity.received_beyond(self.blocks_reported).await;
                }
                // The first tick passes without a frame, because most replies are ready sooner.
                (self.tick, self.has_sent) = (Some(Box::pin(sleep(TICK))), true);
                continue;
            };
            tick.as_mut().await;
            tick.as_mut().reset(Instant::now() + TICK);
            if take(&mut self.has_sent) {
                continue;
            }
            if has_commands || self.activity.blocks_received() > self.blocks_reported {
                return;
            }
            self.tick = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    async fn is_due(timer: &mut ProgressTimer<'_>, has_commands: bool) -> bool {
        let due = timeout(Duration::from_millis(250), timer.due(has_commands)).await;
        due.inspect(|()| timer.on_frame_sent()).is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn frames_are_due_during_commands_and_uploads_and_an_idle_stream_has_no_timer() {
        let activity = Activity::default();
        let mut timer = ProgressTimer::new(&activity);
        for (has_commands, bytes) in [(true, 0), (false, 1024)] {
            for _ in 0..5 {
                activity.on_received(bytes);
                assert!(is_due(&mut timer, has_commands).await);
            }
            // An HTTP/2 ping.
            activity.on_received(17);
            assert!(!is_due(&mut timer, false).await && timer.tick.is_none());
        }
    }
}
