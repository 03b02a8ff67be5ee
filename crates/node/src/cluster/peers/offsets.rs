//! The offsets of peers' clocks, and whether this node's clock disagrees with the majority.

use std::time::Duration;

use latitude_clock::CheckedBy;
use latitude_types::{NodeId, Timestamp};
use tokio::time::Instant;

use super::Peers;

/// A clock counts as synchronized again after this long without a disagreement with the majority.
const RECOVERY_TIME: Duration = Duration::from_secs(1);

impl Peers {
    /// How far a peer's clock is ahead, in milliseconds.
    pub(crate) fn clock_offset_ms(&self, node: NodeId) -> i64 {
        let offsets = self.inner.offsets.lock();
        offsets.offset(node).map_or(0, |offset| offset.ahead_us / 1000)
    }

    /// The next millisecond of the fastest peer's clock, as far as the measurements prove its lead. A peer that is
    /// too far ahead does not count.
    pub(crate) fn time_of_fastest(&self) -> Option<Timestamp> {
        let clock = self.inner.host.clock.hybrid();
        let limit_us = clock.max_offset().as_micros() as u64 / 2;
        let offsets = self.inner.offsets.lock();
        let leads_us = offsets.offsets().map(|(_, offset)| {
            u64::try_from(offset.ahead_us).unwrap_or(0).saturating_sub(offset.uncertainty_us)
        });
        let lead_us = leads_us.filter(|lead_us| *lead_us <= limit_us).max()?;
        Some(Timestamp::from_unix_ms((clock.physical_us() + lead_us).div_ceil(1000)))
    }

    /// Whether this node's clock disagrees with the majority, or did so recently. A clock that is drifting
    /// back alternates between being refused and accepted.
    pub(crate) fn is_unsynced(&self) -> bool {
        let is_recent = |at: Instant| at.elapsed() < RECOVERY_TIME;
        self.disagrees_with_majority() || self.inner.last_disagreement.lock().is_some_and(is_recent)
    }

    fn disagrees_with_majority(&self) -> bool {
        // Counting the nodes visits them all, and every write asks.
        if self.inner.offsets.lock().refused().next().is_none() {
            return false;
        }
        let nodes = self.inner.catalog.current().nodes().count();
        self.inner.offsets.lock().is_unsynced(nodes)
    }

    /// Records whether a message to or from a peer was refused because of its clock. Logs each change.
    pub(crate) fn observe_refusal(&self, node: NodeId, judge: CheckedBy, refused: bool) {
        let changed = self.inner.offsets.lock().observe(node, judge, refused);
        if refused && self.disagrees_with_majority() {
            *self.inner.last_disagreement.lock() = Some(Instant::now());
        }
        match (changed, refused, judge) {
            (false, ..) => {}
            (true, true, CheckedBy::Us) => {
                tracing::warn!(peer = %node, "the peer's clock is too far ahead: its messages are refused");
            }
            (true, true, CheckedBy::Peer) => {
                tracing::warn!(peer = %node, "the peer refuses this node's messages: this node's clock is too far ahead of the peer's");
            }
            (true, false, _) => {
                tracing::info!(peer = %node, "the clock offset to the peer is within the limit again")
            }
        }
    }
}
