//! Thin entries: an append leaves out the deltas that the follower has already received from their origins'
//! streams.
//!
//! ```text
//!   leader ── append with a thin entry ──▶ follower restores it ──▶ Raft
//!          ◀────────── LacksDeltas ─────── or cannot, and does not wait
//!          ── the same append, with more ──▶ Raft
//! ```
//!
//! The leader is never certain which deltas a follower holds. After a rejection it stops guessing, and after another it
//! sends whole entries. Raft treats a rejected append as a lost message.

use std::time::Duration;

use bytes::Bytes;
use latitude_range::ThinEntry;
use latitude_types::{NodeId, RangeId};
use tokio::time::Instant;

use crate::log::REQUEST_BYTES_MAX;
use crate::wire::{Payload, Request};

/// After a rejection, its [`Evidence`] is not used for this many times the round trip of the rejected request. So
/// rejections delay a follower for only a small share of the time, at any distance.
const PAUSE_FACTOR: u32 = 50;
/// The shortest and the longest pause.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));

/// The weakest reason for which a leader leaves out a delta.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Evidence {
    /// The delta is old enough to have arrived.
    Age,
    /// Its origin has reported that the live subscribers have it.
    Report,
}

/// Access to the deltas that nodes stream to each other, which arrive before the log entries that fold them.
pub trait DeltaSource: Send + Sync {
    /// Removes from an encoded entry the deltas that node `to` probably holds. `None`: the entry must be sent
    /// in full.
    fn thin_out(&self, to: NodeId, entry: &Bytes, evidence: Evidence) -> Option<ThinEntry>;

    /// Rebuilds the full entry, if this node holds the deltas that were left out.
    fn restore(&self, range: RangeId, entry: &ThinEntry) -> Option<Bytes>;
}

/// Decides whether one follower receives thin entries.
#[derive(Default)]
pub(crate) struct Thinning {
    /// After a rejection: the end of the pause, and the evidence that still counts.
    pause: Option<(Instant, Option<Evidence>)>,
}

impl Thinning {
    /// Replaces the request's entries with thin ones where possible.
    pub(crate) fn thin_out(
        &mut self,
        streams: Option<&dyn DeltaSource>,
        to: NodeId,
        request: &mut Request,
    ) {
        self.pause.take_if(|(until, _)| *until <= Instant::now());
        let evidence = self.pause.map_or(Some(Evidence::Age), |(_, evidence)| evidence);
        let Some((streams, evidence)) = streams.zip(evidence) else { return };
        for payload in request.payloads() {
            if let Payload::Normal(entry) = payload
                && let Some(thin) = streams.thin_out(to, entry, evidence)
            {
                *payload = Payload::Thin(thin);
            }
        }
    }

    /// Requires stronger evidence for a while, because the follower has rejected a request that was sent at `sent`.
    pub(crate) fn refused(&mut self, sent: Instant) {
        let until = Instant::now() + (sent.elapsed() * PAUSE_FACTOR).clamp(PAUSE.0, PAUSE.1);
        self.pause = Some((until, self.pause.is_none().then_some(Evidence::Report)));
    }
}

/// Restores the request's thin entries, up to the first one that cannot be restored.
pub(crate) fn restore(streams: Option<&dyn DeltaSource>, range: RangeId, request: &mut Request) {
    let mut bytes = 0;
    for payload in request.payloads() {
        let Payload::Thin(thin) = payload else { continue };
        // Bound the restored size. A leader never adds an entry to a request that is full.
        let streams = streams.filter(|_| bytes <= REQUEST_BYTES_MAX);
        let Some(entry) = streams.and_then(|streams| streams.restore(range, thin)) else { return };
        bytes += entry.len();
        *payload = Payload::Normal(entry);
    }
}
