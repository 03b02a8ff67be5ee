//! Looks up the range of a key that is not in the route cache.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::ATTEMPT_TIMEOUT_MIN;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason, Result};
use tokio::time::{Instant, timeout_at};

use crate::api::client::Inner;
use crate::net::link::{Link, attempt_timeout};
use crate::net::race::{race, race_seeds};
use crate::net::routes::{Route, Target};
use crate::net::transport::with_dns_warning;

/// How often the timeout of a lookup doubles while all nodes are slow. Other lookups wait for it, so it stays short.
const DOUBLINGS_MAX: u32 = 2;
/// The same before any node has replied, when the nodes may be at any distance.
const FIRST_DOUBLINGS_MAX: u32 = 4;
/// A node that replies within this time is in the client's region. The first reply includes the handshakes.
const NEIGHBOUR_ROUND_TRIP: Duration = Duration::from_millis(30);

impl Inner {
    /// Requests the target's range from the known nodes and seeds, nearest first, and concurrently if they
    /// are slow. `turn` counts the operation's earlier lookups. Each lookup starts at another node, because a
    /// lagging node would return the same stale routes again.
    pub(crate) async fn locate(
        &self,
        keyspace: &str,
        target: &Target,
        turn: usize,
        deadline: Instant,
    ) -> Result<Arc<Route>> {
        let located = timeout_at(deadline, async {
            // Only one lookup runs at a time. Waiting operations continue as soon as it has cached their
            // routes.
            let _guard = loop {
                let routes_updated = self.routes_updated.notified();
                if let Some(route) = self.routes.lock().find(keyspace, target) {
                    return Ok(route);
                }
                tokio::select! {
                    biased;
                    () = routes_updated => {}
                    guard = self.locating.lock() => break guard,
                }
            };
            if let Some(route) = self.routes.lock().find(keyspace, target) {
                return Ok(route);
            }
            let mut links = self.candidate_links()?;
            let first = turn % links.len();
            links.rotate_left(first);
            let tried = links.iter().map(|link| self.locate_at(link, keyspace, target));
            let began = Instant::now();
            let is_new = self.routes.lock().places().next().is_none();
            let raced = match is_new {
                true => race_seeds(tried.collect()).await,
                false => race(tried.collect()).await,
            };
            self.count_timeout(raced.as_ref().err().map(Vec::as_slice), began);
            match raced {
                Ok(route) => {
                    self.routes_updated.notify_waiters();
                    Ok(route)
                }
                // A node's own error is more useful than "unreachable". All nodes were tried, because one may
                // not know a new keyspace yet.
                Err(failures) => {
                    let error = failures.iter().find(|failure| !failure.is_retryable());
                    let error = error.or(failures.first()).cloned();
                    Err(error.expect("at least one node was tried"))
                }
            }
        });
        located.await.unwrap_or_else(|_| {
            let links = self.candidate_links()?;
            let tried: Vec<_> = links.iter().take(3).map(|link| link.address()).collect();
            let message = format!("no reply in time from {}", tried.join(", "));
            Err(Error::new(Reason::Unreachable, with_dns_warning(message, &tried)))
        })
    }

    /// Gives the next lookup more time if this one timed out without a reply from any node.
    fn count_timeout(&self, failures: Option<&[Error]>, began: Instant) {
        let is_unreachable = |failure: &Error| failure.reason == Reason::Unreachable;
        let timed_out = began.elapsed() >= ATTEMPT_TIMEOUT_MIN
            && failures.is_some_and(|failures| failures.iter().all(is_unreachable));
        let timeouts = if timed_out { self.lookup_timeouts.load(Relaxed) + 1 } else { 0 };
        let most =
            if self.transport.distance.is_known() { DOUBLINGS_MAX } else { FIRST_DOUBLINGS_MAX };
        self.lookup_timeouts.store(timeouts.min(most), Relaxed);
    }

    async fn locate_at(&self, link: &Link, keyspace: &str, target: &Target) -> Result<Arc<Route>> {
        let timeout = attempt_timeout(link, self.lookup_timeouts.load(Relaxed));
        if self.ids.needs_clock() {
            link.hello(timeout).await?;
        }
        // For a keyspace without cached routes, fetch as many ranges as one reply holds.
        let (mut start, end, limit) = match target {
            Target::At(_) if !self.routes.lock().knows(keyspace) => (Bytes::new(), None, 0),
            Target::At(key) => (key.clone(), None, 16),
            Target::Below { start, end } => (start.clone(), end.clone(), 0),
        };
        loop {
            let request = v1::LocateRequest {
                keyspace: keyspace.to_string(),
                start: start.clone(),
                end: end.clone(),
                region: self.region.clone(),
                limit,
            };
            let reply = link.locate(request, timeout).await?;
            let reached = reply.ranges.last().and_then(|range| range.end.clone());
            self.routes.lock().learn(keyspace, reply)?;
            self.node_poller.lock().start();
            self.check_alias(link);
            if link.round_trip().is_some_and(|round_trip| round_trip <= NEIGHBOUR_ROUND_TRIP) {
                self.routes.lock().neighbour = link.node();
            }
            if let Some(route) = self.routes.lock().find(keyspace, target) {
                return Ok(route);
            }
            // The reply did not reach the target. Continue after its last range, or directly at the key.
            start = match (reached, target) {
                (Some(reached), Target::At(key)) if *key >= reached && *key > start => key.clone(),
                (Some(reached), Target::Below { .. }) if reached > start => reached,
                _ => {
                    let message = "the lookup found no range that holds the key";
                    return Err(Error::new(Reason::RangeNotHere, message));
                }
            };
        }
    }
}
