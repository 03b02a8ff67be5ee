//! Folding by name: an append leaves out the deltas that its follower has from their origins' streams.
//!
//! ```text
//!   leader ── append with a NamedEntry ──▶ follower restores it ──▶ Raft
//!          ◀────────── LacksDeltas ─────── or cannot, and does not wait
//!          ── the same append, whole ────▶ Raft
//! ```
//!
//! The leader only guesses what a follower holds. To Raft a refused append is a lost message.

use std::time::Duration;

use bytes::Bytes;
use latitude_range::NamedEntry;
use latitude_types::{NodeId, RangeId};
use tokio::time::Instant;

use crate::log::REQUEST_BYTES_MAX;
use crate::wire::{Payload, Request};

/// After a refusal entries are sent whole for so many times as long as it took. So refusals delay a follower for a
/// small part of the time, at any distance.
const PAUSE_FACTOR: u32 = 50;
/// The least and the longest pause.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));

/// The streams of local writes, which bring deltas to nodes before the log does.
pub trait Streams: Send + Sync {
    /// An encoded entry without the deltas that a node is expected to hold. `None`: it must be sent whole.
    fn name(&self, to: NodeId, entry: &Bytes) -> Option<NamedEntry>;

    /// The whole entry, if this node holds the deltas that it names.
    fn restore(&self, range: RangeId, entry: &NamedEntry) -> Option<Bytes>;
}

/// Whether the entries for one follower are named.
#[derive(Default)]
pub(crate) struct Naming {
    paused_until: Option<Instant>,
}

impl Naming {
    /// Names what it can of a request's entries.
    pub(crate) fn name(
        &mut self,
        streams: Option<&dyn Streams>,
        to: NodeId,
        request: &mut Request,
    ) {
        self.paused_until.take_if(|until| *until <= Instant::now());
        let Some(streams) = streams.filter(|_| self.paused_until.is_none()) else { return };
        for payload in request.payloads() {
            if let Payload::Normal(entry) = payload
                && let Some(named) = streams.name(to, entry)
            {
                *payload = Payload::Named(named);
            }
        }
    }

    /// The follower has refused a request that was sent at this time.
    pub(crate) fn refused(&mut self, sent: Instant) {
        self.paused_until =
            Some(Instant::now() + (sent.elapsed() * PAUSE_FACTOR).clamp(PAUSE.0, PAUSE.1));
    }
}

/// Restores what it can of a request's named entries.
pub(crate) fn restore(streams: Option<&dyn Streams>, range: RangeId, request: &mut Request) {
    let mut bytes = 0;
    for payload in request.payloads() {
        let Payload::Named(named) = payload else { continue };
        // No leader adds an entry to a request that is full.
        let streams = streams.filter(|_| bytes <= REQUEST_BYTES_MAX);
        let Some(entry) = streams.and_then(|streams| streams.restore(range, named)) else { return };
        bytes += entry.len();
        *payload = Payload::Normal(entry);
    }
}
