//! Spares a log write the error of a full disk if another voter can lead.
//!
//! A full node leads until the balancer's next check, and it must win an election if it has the longest log.

use std::time::Duration;

use latitude_placement::{Candidate, TransferCause};
use latitude_types::Error;
use tokio::time::{Instant, timeout_at};

use crate::kv::serve::Serving;
use crate::replica::candidates;
use crate::replica::errors::not_leader;

/// How often a waiting write wakes the balancer, because a voter may first have to catch up.
const WAKE_EVERY: Duration = Duration::from_millis(50);

impl Serving<'_> {
    /// Asks the balancer to transfer this range's leadership, because the disk is full. Returns `Ok` if this replica
    /// still leads after a few round trips, or if no other voter is fit to lead.
    ///
    /// # Errors
    /// `NO_LEADER` or `NOT_LEADER` once this replica no longer leads. All clients retry both.
    pub(super) async fn hand_over(&self) -> Result<(), Error> {
        let (group, until) = (&self.handle.group, self.short_deadline());
        loop {
            let leadership = group.leadership();
            if leadership.token.is_none() {
                return Err(not_leader(self.handle.id(), leadership.leader));
            }
            if Instant::now() >= until || !self.has_successor() {
                return Ok(());
            }
            self.kv.replicas.wake_balancer.notify_one();
            let next_wake = until.min(Instant::now() + WAKE_EVERY);
            if let Ok(Err(_)) = timeout_at(next_wake, group.leadership_changed(&leadership)).await {
                return Err(not_leader(self.handle.id(), None));
            }
        }
    }

    /// Whether the balancer will accept another voter once that has the log.
    fn has_successor(&self) -> bool {
        let (handle, status) = (self.handle, self.handle.group.status());
        status.voters.iter().filter(|voter| **voter != handle.group.replica()).any(|voter| {
            let candidate = candidates::of_voter(&self.kv.cluster, handle, &status, *voter);
            TransferCause::DiskFull.accepts(Candidate { lacks_log: false, ..candidate }.fitness())
        })
    }
}
