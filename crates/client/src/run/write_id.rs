//! Assigns the id of a write. The id holds a timestamp, so this may first read the cluster's clock.

use latitude_types::{Error, Reason, Result, Timestamp};
use tokio::time::Instant;

use super::{Place, Run, patience};
use crate::ids::Ticket;
use crate::link::Link;
use crate::lock;
use crate::session::Session;

/// So many other nodes are asked for their clocks at most, where one node's is in doubt.
const CLOCKS_ASKED_MAX: usize = 4;

impl Run<'_> {
    /// The write's id. Without one the server would make one, which no retry could repeat.
    pub(super) async fn name(&self, link: &Link) -> Result<Ticket, (Error, Place)> {
        let ids = &self.client.ids;
        let seen = self.call.keyspace.options().session.as_ref().map(Session::clock);
        let above = seen.unwrap_or_default();
        if ids.needs_clock_for(above) {
            // If it fails: an old clock is better than none, and the attempt will tell.
            let _ = self.hear_clock(link).await;
        }
        let begun = match ids.begin(above) {
            // Either the session is wrong, or the estimate, which one node alone does not move so far.
            Err(error) if error.reason == Reason::TokenFromFuture => {
                self.hear_other_clocks(link, above).await;
                ids.begin(above)
            }
            begun => begun,
        };
        begun.map_err(|error| {
            if error.reason == Reason::ClockUnsynced {
                // Asked again when the range is located.
                lock(&self.client.routes).forget_keyspace(self.call.keyspace.name());
            }
            (error, Place::Seeds)
        })
    }

    async fn hear_clock(&self, link: &Link) -> Result<()> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        link.hello(patience(link, 0).min(left)).await.map(drop)
    }

    /// Asks nodes for their clocks, but for the one that has just been asked, until what they tell reaches `above`.
    async fn hear_other_clocks(&self, asked: &Link, above: Timestamp) {
        let mut others = self.client.links_to_ask().unwrap_or_default();
        others.retain(|other| other.address() != asked.address());
        others.truncate(CLOCKS_ASKED_MAX);
        for other in others {
            let _ = self.hear_clock(&other).await;
            if !self.client.ids.needs_clock_for(above) {
                return;
            }
        }
    }
}
