//! Tracks the replicas that this node is sending a snapshot to, or has just sent one to. They need the log
//! after it.
//!
//! Such a replica replies to no appends, so it looks unresponsive. If its entries were purged, it would need
//! another snapshot at once, and under steady writes this would repeat forever (pitfall M20).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{RangeId, ReplicaId};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// How long a replica may take to install a snapshot and catch up.
const KEPT_FOR: Duration = Duration::from_secs(600);
/// How long it may take to reply to the first append after the snapshot.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Recipients(Arc<Mutex<BTreeMap<(RangeId, ReplicaId), Sent>>>);

struct Sent {
    /// The snapshot's last entry.
    index: u64,
    bytes: u64,
    progressed: Instant,
}

impl Recipients {
    pub(super) fn begin(&self, to: (RangeId, ReplicaId), index: u64) {
        self.lock().insert(to, Sent { index, bytes: 0, progressed: Instant::now() });
    }

    pub(super) fn progress(&self, to: (RangeId, ReplicaId), bytes: u64) {
        if let Some(sent) = self.lock().get_mut(&to) {
            (sent.bytes, sent.progressed) = (sent.bytes + bytes, Instant::now());
        }
    }

    pub(super) fn fail(&self, to: (RangeId, ReplicaId)) {
        self.lock().remove(&to);
    }

    /// Returns the last entry of a range that no recipient needs, and the size of the largest snapshot.
    /// Keeping that many more bytes of log costs less than sending another snapshot.
    pub(crate) fn needs(
        &self,
        range: RangeId,
        matched: impl Fn(ReplicaId) -> Option<u64>,
    ) -> (u64, u64) {
        let (mut unneeded, mut bytes) = (u64::MAX, 0);
        for ((_, replica), sent) in self.lock().iter().filter(|((of, _), _)| *of == range) {
            let matched = matched(*replica).unwrap_or(0);
            if matched < sent.index || sent.progressed.elapsed() < FIRST_REPLY_TIMEOUT {
                unneeded = unneeded.min(matched.max(sent.index));
            }
            bytes = bytes.max(sent.bytes);
        }
        (unneeded, bytes)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(RangeId, ReplicaId), Sent>> {
        let mut all = self.0.lock();
        all.retain(|_, sent| sent.progressed.elapsed() < KEPT_FOR);
        all
    }
}
