//! The worst behaviour that each level allows, for testing applications (`latitude start --adversary`).
//!
//! An idle cluster returns the latest value for nearly every read. An application that relies on more than
//! its level guarantees then works, until a link is slow or a node fails. This mode injects such faults all
//! the time:
//!
//! ```text
//!   followers apply log entries late      their reads are stale, unless the session requires newer data
//!   peers' local writes arrive late       causal and eventual reads miss them, unless the session depends on them
//!   some writes lose their reply          their outcome is unknown; half of them have taken effect
//! ```
//!
//! It only adds delays and drops replies, as a network or a disk could at any time. So no guarantee depends
//! on this file.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Failpoints, Step};
use latitude_types::{Error, RangeId, Reason};
use rand::RngExt;

use super::Host;

/// How long changes are delayed.
const DELAY: Duration = Duration::from_secs(1);
/// One in this many writes loses its reply.
const DROP_ONE_IN: u32 = 50;

/// Wraps other failpoints, and delays the apply step on followers.
pub(crate) struct DelayedApply(pub(crate) Arc<dyn Failpoints>);

impl Failpoints for DelayedApply {
    fn reached(&self, range: RangeId, step: Step) -> io::Result<()> {
        self.0.reached(range, step)
    }

    fn apply_delay(&self, range: RangeId) -> Duration {
        // Applications do not read the meta range.
        if range == RangeId::META { Duration::ZERO } else { DELAY }
    }
}

impl Host {
    /// Delays local writes that arrived from another node.
    pub(crate) async fn withhold(&self) {
        if self.config.adversary {
            tokio::time::sleep(DELAY).await;
        }
    }

    /// Randomly fails a write to this range with an unknown outcome.
    pub(crate) fn maybe_drop_reply(&self, range: RangeId) -> Result<(), Error> {
        // This is called twice for each write: before and after it.
        let one_in = 2 * DROP_ONE_IN;
        let random = || self.random.lock().random_ratio(1, one_in);
        if !self.config.adversary || range == RangeId::META || !random() {
            return Ok(());
        }
        let message = "--adversary dropped the reply: the write may have taken effect. Read the key, or retry if \
         the write is safe to apply twice";
        Err(Error::unknown(Reason::DeadlineExceeded, message))
    }
}
