//! The worst behaviour that each level allows, for testing applications (`latitude start --adversary`).
//!
//! An idle cluster returns the latest value for nearly every read. An application that relies on more than
//! its level guarantees then works, until a link is slow or a node fails. This mode injects such faults all
//! the time:
//!
//! ```text
//!   followers apply log entries late      their reads are stale, unless the session requires newer data
//!   peers' local writes arrive late       causal and eventual reads miss them, unless the session depends on them
//!   eventual writes arrive less late      they overtake the log writes that preceded them
//!   some writes lose their reply          their outcome is unknown; half of them have taken effect
//! ```
//!
//! It only adds delays and drops replies, as a network or a disk could at any time. So no guarantee depends
//! on this file.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_clock::PhysicalClock;
use latitude_consensus::{Failpoints, Step};
use latitude_range::{Body, Delta, Entry};
use latitude_types::{Error, Level, RangeId, Reason, Timestamp};
use rand::RngExt;
use tokio::time::sleep;

use super::Host;

/// The age at which a write takes effect on other replicas.
const DELAY: Duration = Duration::from_secs(1);
/// The same for an eventual write. It is both late and ahead of the log by half a second.
const EVENTUAL_DELAY: Duration = Duration::from_millis(500);
/// One in this many writes loses its reply.
const DROP_ONE_IN: u32 = 50;

/// The rest of a delay that began at a write's timestamp. The delays of queued writes overlap, so they do not add up.
fn remaining(delay: Duration, written: Timestamp, now_us: u64) -> Duration {
    let age_ms = (now_us / 1000).saturating_sub(written.unix_ms());
    delay.saturating_sub(Duration::from_millis(age_ms))
}

/// Wraps other failpoints, and delays the apply step on followers.
pub(crate) struct DelayedApply {
    pub(crate) failpoints: Arc<dyn Failpoints>,
    pub(crate) clock: Arc<dyn PhysicalClock>,
}

impl Failpoints for DelayedApply {
    fn reached(&self, range: RangeId, step: Step) -> io::Result<()> {
        self.failpoints.reached(range, step)
    }

    fn apply_delay(&self, range: RangeId, proposal: &[u8]) -> Option<Duration> {
        // Applications do not read the meta range.
        (range != RangeId::META).then(|| match Entry::decode(proposal) {
            Ok(Entry { body: Body::Write(_), commit_ts, .. }) => {
                remaining(DELAY, commit_ts.time, self.clock.wall_us())
            }
            // A replica whose admission is late would pass its requests to the leader, which is not stale.
            _ => Duration::ZERO,
        })
    }
}

impl Host {
    /// Whether followers lag on purpose. Strict reads then go to the leader, or competing transactions would time out.
    pub(crate) fn delays_followers(&self) -> bool {
        self.config.adversary
    }

    /// Delays the encoded local writes that arrived from another node.
    pub(crate) async fn withhold(&self, deltas: &[Bytes]) {
        if !self.config.adversary {
            return;
        }
        let now_us = self.clock.hybrid().physical_us();
        let waits = deltas.iter().filter_map(|bytes| Delta::decode(bytes).ok()).map(|delta| {
            let delay = if delta.level == Level::Eventual { EVENTUAL_DELAY } else { DELAY };
            remaining(delay, delta.origin_ts, now_us)
        });
        let longest = waits.max();
        if let Some(wait) = longest {
            sleep(wait).await;
        }
    }

    /// Delays the reply that a keyspace was created, while its followers open and are admitted. The leader would
    /// otherwise serve the first requests of all regions, and none would be stale.
    pub(crate) async fn withhold_new_keyspace(&self) {
        if self.config.adversary {
            sleep(DELAY).await;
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
        Err(Error::unknown(Reason::DeadlineExceeded, message).retry_after(Duration::from_millis(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_counts_from_the_write_and_a_slow_clock_does_not_extend_it() {
        let written = Timestamp::from_ms(60_000);
        let left_ms = |age_ms: i64| {
            let now_us = written.unix_ms().saturating_add_signed(age_ms) * 1000;
            remaining(DELAY, written, now_us).as_millis()
        };
        assert_eq!([-5000, 0, 300, 1000, 8000].map(left_ms), [1000, 1000, 700, 0, 0]);
    }
}
