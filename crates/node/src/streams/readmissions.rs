//! Prepares this node for the readmission of a sealed origin, so that the entry blocks no session.
//!
//! ```text
//!   confirmed to the leader ─▶ new dependencies wait for the origin ─┬─▶ readmission applied
//!                                                                    └─▶ the log is 15 s further without it
//! ```
//!
//! The rule is [`latitude_streams::Watermarks::expect_readmission`]. A restart forgets the confirmation.

use std::sync::Arc;

use latitude_types::{NodeId, RangeId};

use super::Streams;
use crate::replica::Replicas;

/// A readmission that is not in the log this long after its confirmation has failed. The leader waits a third of this
/// time for the other confirmations.
const ABANDONED_AFTER_MS: u64 = 15_000;

impl Streams {
    /// Makes new dependencies wait for an origin of the range, even while it is sealed. The earlier ones are at most the
    /// hybrid clock.
    pub(crate) fn expect_readmission(&self, range: RangeId, origin: NodeId) {
        let mut state = self.state();
        // The clock is above the dependencies of all sessions that have passed their checks under this lock.
        let clock = self.inner.clock.hybrid();
        let now = clock.now().unwrap_or_else(|_| clock.peek());
        state.watermarks.expect_readmission(range, origin, now);
    }

    /// Stops waiting for the origins that have stayed sealed. The log decides that, not a timer: a node that is cut off
    /// may still get the entry.
    pub(super) fn end_abandoned_readmissions(&self, replicas: &Replicas) {
        let expected: Vec<_> = self.state().watermarks.expected_readmissions().collect();
        for (range, origin, confirmed) in expected {
            let due = confirmed.plus_ms(ABANDONED_AFTER_MS);
            let handle = replicas.get(range).filter(|_| due < self.inner.clock.estimate());
            let Some(handle) = handle else { continue };
            if handle.complete_up_to().time < due {
                handle.closed_timestamps.nudge();
                continue;
            }
            // The streams may not know of a readmission that was just applied.
            let origins = Arc::clone(&handle.group.origins().borrow());
            self.on_folded(range, &origins);
            self.state().watermarks.stop_expecting(range, origin, confirmed.next());
            self.advance_visible(replicas);
        }
    }
}
