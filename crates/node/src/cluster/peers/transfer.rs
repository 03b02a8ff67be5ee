//! Tracks whether a link moves requests and replies, even while none of them completes.

use std::time::Duration;

use latitude_rpc::net::Progress;
use latitude_rpc::pb::peer::Frame;
use tokio::time::Instant;

/// How often a node reports that requests are arriving, while it sends no reply.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Fewer bytes are no evidence of a frame: they may be HTTP/2 pings and window updates.
pub(crate) const PART_LEN_MIN: u64 = 512;

/// The progress of a link's current connection.
#[derive(Default)]
pub(super) struct Transfer {
    socket: Progress,
    /// The bytes that the socket had received when the last frame was complete.
    framed: u64,
    /// The arrival of the last frame that was more than a keepalive.
    moved: Option<Instant>,
}

impl Transfer {
    pub(super) fn new(socket: Progress) -> Self {
        Self { socket, framed: 0, moved: None }
    }

    pub(super) fn on_frame(&mut self, frame: &Frame, now: Instant) {
        self.framed = self.socket.received();
        if frame.is_receiving || !frame.messages.is_empty() {
            self.moved = Some(now);
        }
    }

    /// When bytes of a request or of a reply were last seen to arrive.
    pub(super) fn last_progress(&self) -> Option<Instant> {
        let has_part = self.socket.received() >= self.framed + PART_LEN_MIN;
        self.moved.max(self.socket.last_received().filter(|_| has_part))
    }
}
