//! Chooses the node of a watch: the nearest one that replies, or one that can follow more of its keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, Kind, Reason, Result};
use tokio::time::{Instant, sleep, timeout_at};

use crate::api::client::Inner;
use crate::net::link::{Link, WatchSlot};
use crate::net::race::race;

/// How long a watch stays stalled before it tries another node. The time doubles after each round of nodes.
const STALL_WAIT_MIN: Duration = Duration::from_secs(1);
const STALL_WAIT_MAX: Duration = Duration::from_secs(16);
/// How long a trial watch runs. A node may need two heartbeats to report a stall.
const TRIAL_TIME: Duration = Duration::from_millis(2500);

impl Inner {
    /// Connects to the nearest node that replies. The addresses in `failed` are tried last.
    pub(super) async fn nearest_slot(&self, failed: &BTreeSet<String>) -> Result<WatchSlot> {
        let mut links = self.links_by_distance()?;
        links.sort_by_key(|link| failed.contains(link.address()));
        race(links.iter().map(|link| link.watch_slot()).collect()).await.map_err(|mut failures| {
            // Any other error may be that of a single node.
            let is_final =
                |error: &Error| matches!(error.kind(), Kind::Unauthenticated | Kind::Forbidden);
            match failures.iter().position(is_final) {
                Some(index) => failures.swap_remove(index),
                None => self.cluster_replaced().unwrap_or_else(|| {
                    let Error { message, has_remedy, .. } = failures.swap_remove(0);
                    Error { has_remedy, ..Error::new(Reason::Unreachable, message) }
                }),
            }
        })
    }

    /// The error for a watch that has reached no node, if all seeds now belong to another cluster.
    pub(crate) fn cluster_replaced(&self) -> Option<Error> {
        let seeds = self.seed_links();
        let is_replaced = !seeds.is_empty() && seeds.iter().all(|seed| seed.is_foreign());
        let message = "the nodes now belong to another cluster: connect again, and watch with the initial content";
        is_replaced.then(|| Error::new(Reason::PositionForeign, message))
    }

    /// Waits until a node other than the one at `address` can follow more keys than all but `stalled`.
    ///
    /// The watch continues meanwhile, because a range without a quorum stalls at every node. Each node is tried
    /// with a second watch that begins now, whose events are dropped.
    pub(super) async fn better_slot(
        &self,
        address: &str,
        request: v1::WatchRequest,
        stalled: Vec<KeySpan>,
    ) -> WatchSlot {
        let mut wait = STALL_WAIT_MIN;
        loop {
            sleep(wait).await;
            let links = self.links_by_distance().unwrap_or_default();
            for link in links.iter().filter(|link| link.address() != address) {
                if let Some((slot, there)) = trial(link, request.clone()).await
                    && covers(&stalled, &there)
                    && !covers(&there, &stalled)
                {
                    return slot;
                }
            }
            wait = STALL_WAIT_MAX.min(wait * 2);
        }
    }

    /// The known nodes and seeds: those of the client's region first, then by round-trip time, and suspect ones
    /// last.
    fn links_by_distance(&self) -> Result<Vec<Arc<Link>>> {
        let mut links = self.candidate_links()?;
        let near: BTreeSet<String> = self
            .routes
            .lock()
            .places()
            .filter(|place| place.region == self.region)
            .map(|place| place.address.clone())
            .collect();
        links.sort_by_cached_key(|link| (link.is_suspect(), !near.contains(link.address())));
        Ok(links)
    }
}

/// Runs a watch for a moment, and returns the spans that it has stalled. `None` if it fails.
async fn trial(link: &Link, request: v1::WatchRequest) -> Option<(WatchSlot, Vec<KeySpan>)> {
    let slot = link.watch_slot().await.ok()?;
    let end = Instant::now() + TRIAL_TIME;
    let mut frames = timeout_at(end, slot.open(request)).await.ok()?.ok()?;
    let mut last = None;
    while Instant::now() < end
        && let Ok(frame) = timeout_at(end, slot.next(&mut frames)).await
    {
        let frame = frame.ok()?;
        last = (frame.caught_up || !frame.stalled.is_empty()).then(|| stalled_spans(&frame));
    }
    Some((slot, last?))
}

/// The stalled spans of a frame, of which the protocol allows 16.
pub(super) fn stalled_spans(frame: &v1::WatchFrame) -> Vec<KeySpan> {
    let spans = frame.stalled.iter().take(16);
    spans.filter_map(|span| KeySpan::new(&span.start, span.end.as_deref())).collect()
}

/// Whether every key of `inner` is in a span of `outer`.
fn covers(outer: &[KeySpan], inner: &[KeySpan]) -> bool {
    let uncovered = outer.iter().fold(inner.to_vec(), |left, span| {
        left.iter().flat_map(|part| part.without(span)).collect()
    });
    uncovered.is_empty()
}
