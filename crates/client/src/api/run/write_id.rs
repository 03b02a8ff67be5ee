//! Assigns the id of a write. The id holds a timestamp, so this may first read the cluster's clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use latitude_types::{Error, Reason, Result, Timestamp};
use tokio::time::{Instant, timeout};

use super::attempt::Destination;
use super::{Place, Run};
use crate::api::client::IntoRead;
use crate::model::session::Session;
use crate::net::ids::{Reading, Ticket};
use crate::net::link::{Link, attempt_timeout};
use crate::net::version::skip_old;

/// How many other nodes' clocks are read to confirm a clock jump.
const CLOCK_READS_MAX: usize = 4;

impl Run<'_> {
    /// Reads the cluster's clock if this machine may have been paused. A failure ends the attempt, because a birth
    /// from before the pause would silently lose to older writes.
    async fn read_clock_after_pause(&self, link: &Link) -> Result<()> {
        let Some(pause) = self.client.ids.unresolved_pause() else { return Ok(()) };
        let clock = Box::pin(self.read_clock(link)).await?;
        if clock == Timestamp::ZERO {
            let message = "cannot assign a write id: the node reports no clock";
            return Err(Error::new(Reason::ClockUnsynced, message));
        }
        self.client.ids.resolve_pause(pause, link.address(), clock);
        Ok(())
    }

    /// Assigns an id whose birth is above `floor` and the session. Without an id, the server would generate one that
    /// a retry cannot repeat.
    pub(super) async fn assign_id(
        &mut self,
        destination: &Destination,
        floor: Timestamp,
    ) -> Result<Ticket, (Error, Place)> {
        let Destination { route, next, link, for_node } = destination;
        if let Err(error) = self.read_clock_after_pause(link).await {
            if for_node.is_none() {
                link.leave_after(&error);
            }
            return Err((error, Place::Node { node: next.node, route: Arc::clone(route) }));
        }
        let ids = &self.client.ids;
        let seen = self.call.keyspace.options().session.as_ref().map(Session::clock);
        let above = seen.unwrap_or_default().max(floor);
        if ids.needs_clock_for(above) {
            // Ignore a failure: an old clock is better than none, and the attempt will report the error.
            drop(self.read_clock(link).await);
        }
        let doubt = self.clock_doubt.take();
        if doubt.is_some() || ids.is_disputed() {
            ids.settle(&self.poll_clocks().await, doubt == Some(Reason::IdFromFuture));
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
                self.client.routes.lock().forget_keyspace(self.call.keyspace.name());
            }
            (error, Place::Seeds)
        })
    }

    /// Keeps the fault of an id from later writes. Returns whether to retry at once, with a new id.
    pub(super) fn repair_id(&mut self, reason: Reason) -> bool {
        let ids = &self.client.ids;
        let is_in_doubt = match reason {
            // This process has not retired the id, so another one shares the client id.
            Reason::IdReused | Reason::IdRetired => {
                ids.replace_client();
                false
            }
            Reason::IdFromFuture => true,
            Reason::ClockUnsynced => ids.has_sole_source(),
            _ => false,
        };
        // Only a write that certainly had no effect may get a new id.
        if !is_in_doubt || self.unknown || self.has_new_id || self.ticket.is_none() {
            return false;
        }
        (self.ticket, self.clock_doubt) = (None, Some(reason));
        self.has_new_id = reason == Reason::IdFromFuture;
        self.has_new_id
    }

    /// Reads the clocks of the nearest nodes together. Silent nodes cost at most a quarter of the remaining time.
    async fn poll_clocks(&self) -> Vec<Reading> {
        let sent = Instant::now();
        let share = self.deadline.saturating_duration_since(sent) / 4;
        let mut links = self.client.candidate_links().unwrap_or_default();
        links.truncate(CLOCK_READS_MAX + 1);
        let read = |link: Arc<Link>| async move {
            let limit = attempt_timeout(&link, 0).min(share);
            let hello = timeout(limit, link.hello(limit)).await.ok()?.ok()?;
            let reading = Reading { clock: Timestamp(hello.clock), sent, received: Instant::now() };
            (hello.clock != 0).then_some((hello.node, reading))
        };
        // A node may have two addresses.
        let by_node: BTreeMap<_, _> =
            join_all(links.into_iter().map(read)).await.into_iter().flatten().collect();
        by_node.into_values().collect()
    }

    async fn read_clock(&self, link: &Link) -> Result<Timestamp> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        match timeout(left, link.hello(attempt_timeout(link, 0).min(left))).await {
            Ok(hello) => Ok(Timestamp(hello.map_err(|error| skip_old(error).into_read())?.clock)),
            Err(_) => {
                Err(Error::new(Reason::Unreachable, "the read of the node's clock timed out"))
            }
        }
    }

    /// Reads the clocks of nodes other than `tried`, until the estimate is close enough to `above`.
    async fn read_other_clocks(&self, tried: &Link, above: Timestamp) {
        let mut others = self.client.candidate_links().unwrap_or_default();
        others.retain(|other| other.address() != tried.address());
        others.truncate(CLOCK_READS_MAX);
        for other in others {
            drop(self.read_clock(&other).await);
            if !self.client.ids.needs_clock_for(above) {
                return;
            }
        }
    }
}
