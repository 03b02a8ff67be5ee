//! The worst answers that levels allow, for people who test an application (`latitude start --adversary`).
//!
//! An idle cluster answers nearly every request with the newest value. An application that relies on more than its
//! level promises then works, until a link is slow or a node dies. An adversary is as slow as it may be, all the
//! time:
//!
//! ```text
//!   a follower applies log entries late     reads of it are old, unless the session demands more
//!   others' local writes are taken late     causal and eventual reads miss them, unless the session follows them
//!   some writes get no answer               their outcome is unknown; half of them have taken effect
//! ```
//!
//! It only waits and keeps silent, and a network or a disk could do the same at any time. So nothing that a level
//! promises depends on this file.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Failpoints, Step};
use latitude_types::{Error, RangeId, Reason};
use rand::RngExt;

use super::Host;

/// How long changes are withheld.
const DELAY: Duration = Duration::from_secs(1);
/// One write in so many gets no answer.
const DROP_ONE_IN: u32 = 50;

/// Delays what followers apply, on top of other failpoints.
pub(crate) struct DelayedApply(pub(crate) Arc<dyn Failpoints>);

impl Failpoints for DelayedApply {
    fn reached(&self, range: RangeId, step: Step) -> io::Result<()> {
        self.0.reached(range, step)
    }

    fn apply_delay(&self, range: RangeId) -> Duration {
        // An application does not see the cluster's own records.
        if range == RangeId::META { Duration::ZERO } else { DELAY }
    }
}

impl Host {
    /// Withholds local writes of another node that have arrived.
    pub(crate) async fn withhold(&self) {
        if self.config.adversary {
            tokio::time::sleep(DELAY).await;
        }
    }

    /// Now and then, that a write to this range gets no answer.
    pub(crate) fn maybe_drop_reply(&self, range: RangeId) -> Result<(), Error> {
        // Asked before and after a write.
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
