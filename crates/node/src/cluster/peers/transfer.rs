//! Tracks whether a link moves requests and replies, even while none of them completes.

use std::time::Duration;

use latitude_consensus::SMALL_BYTES_MAX;
use latitude_rpc::net::Progress;
use latitude_rpc::pb::peer::Frame;
use tokio::time::Instant;

/// How often a node reports that requests are arriving, while it sends no reply.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Fewer bytes are no evidence of a frame: they may be HTTP/2 pings and window updates.
pub(crate) const PART_LEN_MIN: u64 = 512;
/// After a long frame, another one is expected for this long.
const LONG_FRAMES_FOR: Duration = Duration::from_secs(1);

/// The progress of a link's current connection.
#[derive(Default)]
pub(super) struct Transfer {
    socket: Progress,
    /// The bytes that the socket had received when the last frame was complete.
    framed: u64,
    /// The arrival of the last frame that was more than a keepalive.
    moved: Option<Instant>,
    /// The arrival of the last frame above [`SMALL_BYTES_MAX`].
    last_long: Option<Instant>,
}

impl Transfer {
    pub(super) fn new(socket: Progress) -> Self {
        Self { socket, framed: 0, moved: None, last_long: None }
    }

    pub(super) fn on_frame(&mut self, frame: &Frame, now: Instant) {
        if self.has_long_part() {
            self.last_long = Some(now);
        }
        self.framed = self.socket.received();
        if frame.is_receiving || !frame.messages.is_empty() {
            self.moved = Some(now);
        }
    }

    /// Whether a frame above [`SMALL_BYTES_MAX`] is arriving, or has just arrived.
    pub(super) fn receives_long_frames(&self) -> bool {
        self.has_long_part() || self.last_long.is_some_and(|at| at.elapsed() < LONG_FRAMES_FOR)
    }

    fn has_long_part(&self) -> bool {
        self.socket.received() > self.framed + SMALL_BYTES_MAX as u64
    }

    /// When bytes of a request or of a reply were last seen to arrive.
    pub(super) fn last_progress(&self) -> Option<Instant> {
        let has_part = self.socket.received() >= self.framed + PART_LEN_MIN;
        self.moved.max(self.socket.last_received().filter(|_| has_part))
    }
}
