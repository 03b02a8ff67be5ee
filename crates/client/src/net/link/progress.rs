//! The progress that a node reports on a stream. It tells a slow link or node from a dead one.

use std::time::Duration;

use latitude_rpc::net;
use tokio::time::Instant;

/// A transfer below this rate counts as stuck.
pub(super) const BYTES_PER_SECOND_MIN: u64 = 8 << 10;

#[derive(Default)]
pub(super) struct Progress {
    /// The traffic of the stream's connection. `None` without a stream, or if its node reports no progress.
    traffic: Option<net::Progress>,
    /// When the oldest unread frame will have crossed even the slowest link. After that, the node has stopped
    /// reading.
    uploaded_by: Option<Instant>,
    last_part_at: Option<Instant>,
    /// Whether more parts will follow.
    pub(super) is_downloading: bool,
}

impl Progress {
    pub(super) fn on_report(&mut self, traffic: &net::Progress) {
        self.traffic.get_or_insert_with(|| traffic.clone());
    }

    pub(super) fn on_part(&mut self, is_last: bool) {
        (self.last_part_at, self.is_downloading) = (Some(Instant::now()), !is_last);
    }

    pub(super) fn begin_upload(&mut self, bytes: usize, now: Instant) {
        self.uploaded_by =
            Some(now + Duration::from_millis(bytes as u64 * 1000 / BYTES_PER_SECOND_MIN));
    }

    /// The last sign of life. `None` if the node reports no progress.
    pub(super) fn received_at(&self) -> Option<Instant> {
        self.traffic.as_ref()?.last_received()
    }

    /// The time up to which transfers explain why a command has no reply. `read_at`: when the node read it.
    pub(super) fn in_transit_until(&self, read_at: Option<Instant>) -> Option<Instant> {
        read_at.or(self.uploaded_by).max(self.last_part_at)
    }
}
