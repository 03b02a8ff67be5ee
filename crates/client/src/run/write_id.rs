//! Assigns the id of a write. The id holds a timestamp, so this may first read the cluster's clock.

use latitude_types::{Error, Reason, Result, Timestamp};
use tokio::time::Instant;

use super::{Place, Run, attempt_timeout};
use crate::ids::Ticket;
use crate::link::Link;
use crate::lock;
use crate::session::Session;

/// How many other nodes' clocks are read to confirm a clock jump.
const CLOCK_READS_MAX: usize = 4;

impl Run<'_> {
    /// Assigns the write's id. Without one, the server would generate an id that a retry cannot repeat.
    pub(super) async fn assign_id(&self, link: &Link) -> Result<Ticket, (Error, Place)> {
        let ids = &self.client.ids;
        let seen = self.call.keyspace.options().session.as_ref().map(Session::clock);
        let above = seen.unwrap_or_default();
        if ids.needs_clock_for(above) {
            // Ignore a failure: an old clock is better than none, and the attempt will report the error.
            let _ = self.read_clock(link).await;
        }
        let begun = match ids.begin(above) {
            // Either the session or the estimate is wrong. A single node cannot advance the estimate that
            // far.
            Err(error) if error.reason == Reason::TokenFromFuture => {
                self.read_other_clocks(link, above).await;
                ids.begin(above)
            }
            begun => begun,
        };
        begun.map_err(|error| {
            if error.reason == Reason::ClockUnsynced {
                // The next range lookup reads the clock again.
                lock(&self.client.routes).forget_keyspace(self.call.keyspace.name());
            }
            (error, Place::Seeds)
        })
    }

    async fn read_clock(&self, link: &Link) -> Result<()> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        link.hello(attempt_timeout(link, 0).min(left)).await.map(drop)
    }

    /// Reads the clocks of nodes other than `tried`, until the estimate is close enough to `above`.
    async fn read_other_clocks(&self, tried: &Link, above: Timestamp) {
        let mut others = self.client.candidate_links().unwrap_or_default();
        others.retain(|other| other.address() != tried.address());
        others.truncate(CLOCK_READS_MAX);
        for other in others {
            let _ = self.read_clock(&other).await;
            if !self.client.ids.needs_clock_for(above) {
                return;
            }
        }
    }
}
