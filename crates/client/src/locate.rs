//! Looks up the range of a key that is not in the route cache.

use std::sync::Arc;

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason, Result};
use tokio::time::{Instant, timeout_at};

use crate::client::Inner;
use crate::link::Link;
use crate::lock;
use crate::race::race;
use crate::routes::{Route, Target};

use crate::run::patience;

impl Inner {
    /// Finds the target's range by asking nodes, nearest first, then the seeds, side by side if they take long. `turn`
    /// counts the times the same operation asked: each time another node begins, because one that lags would repeat
    /// itself.
    pub(crate) async fn locate(
        &self,
        keyspace: &str,
        target: &Target,
        turn: usize,
        deadline: Instant,
    ) -> Result<Arc<Route>> {
        let located = timeout_at(deadline, async {
            // One at a time; the others go on, all at once, as soon as it has learnt what they need.
            let _alone = loop {
                let learnt = self.learnt.notified();
                if let Some(route) = lock(&self.routes).find(keyspace, target) {
                    return Ok(route);
                }
                tokio::select! {
                    biased;
                    () = learnt => {}
                    alone = self.locating.lock() => break alone,
                }
            };
            if let Some(route) = lock(&self.routes).find(keyspace, target) {
                return Ok(route);
            }
            let mut links = self.links_to_ask()?;
            let first = turn % links.len();
            links.rotate_left(first);
            let asked = links.iter().map(|link| self.locate_at(link, keyspace, target));
            match race(asked.collect()).await {
                Ok(route) => {
                    self.learnt.notify_waiters();
                    Ok(route)
                }
                // What a node says outweighs that another one cannot be reached; but it may not have heard yet of a
                // keyspace just made, so all were asked.
                Err(failures) => {
                    let told = failures.iter().find(|failure| !failure.is_retryable());
                    let told = told.or(failures.first()).cloned();
                    Err(told.expect("there is at least one node to ask"))
                }
            }
        });
        located.await.unwrap_or_else(|_| {
            let links = self.links_to_ask()?;
            let asked: Vec<_> = links.iter().take(3).map(|link| link.address()).collect();
            let message = format!("no answer in time from {}", asked.join(", "));
            Err(Error::new(Reason::Unreachable, message))
        })
    }

    async fn locate_at(&self, link: &Link, keyspace: &str, target: &Target) -> Result<Arc<Route>> {
        let patience = patience(link, 0);
        if self.ids.needs_clock() {
            link.hello(patience).await?;
        }
        // Of a keyspace not known at all, learn as much as comes in one answer.
        let (mut start, end, limit) = match target {
            Target::At(_) if !lock(&self.routes).knows(keyspace) => (Bytes::new(), None, 0),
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
            let reply = link.locate(request, patience).await?;
            let reached = reply.ranges.last().and_then(|range| range.end.clone());
            lock(&self.routes).learn(keyspace, reply)?;
            self.check_alias(link);
            if let Some(route) = lock(&self.routes).find(keyspace, target) {
                return Ok(route);
            }
            // More ranges than one answer holds: go on where it ended, or straight at the key.
            start = match (reached, target) {
                (Some(reached), Target::At(key)) if *key >= reached && *key > start => key.clone(),
                (Some(reached), Target::Below { .. }) if reached > start => reached,
                _ => {
                    let message = "the node asked knows no range that holds the key";
                    return Err(Error::new(Reason::RangeNotHere, message));
                }
            };
        }
    }
}
