//! Waits until a lock that another client holds may be free.
//!
//! The watch begins with the key's current state, so it cannot miss a release between the failed request and its
//! own start. A stale replica causes only a needless request.

use std::time::Duration;

use futures::FutureExt;
use latitude_types::{Level, Result};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::claim::Claim;
use crate::api::watch::{Changes, Event, Watch};

/// The longest pause between a release and the next request. The pause is random, so that the winner's lock
/// reaches most other clients before they send theirs.
const PAUSE: Duration = Duration::from_millis(4);
/// The time between requests while the watch does not work.
const BLIND_WAIT: Duration = Duration::from_secs(1);
/// The longest time between requests.
const WAIT_MAX: Duration = Duration::from_secs(30);

pub(super) struct Waiter<'a> {
    claim: &'a Claim,
    /// `None` before the first wait, and after a permanent error.
    watch: Option<Watch>,
    /// Whether the last event of the key was a put.
    is_held: bool,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(claim: &'a Claim) -> Self {
        Self { claim, watch: None, is_held: false }
    }

    /// Returns when the lock was released, or should have expired. A request for an expired lock succeeds
    /// before the cluster has removed the key.
    pub(super) async fn wait(&mut self) {
        let Claim { keyspace, key, ttl, .. } = self.claim;
        let mut retry_at = Instant::now() + WAIT_MAX.min(*ttl);
        if self.watch.is_none() {
            let keyspace = keyspace.clone().without_session().with_level(Level::Sequential);
            self.watch = keyspace.with_accept([]).watch_key(key).initial().start().ok();
            self.is_held = false;
        }
        while let Some(watch) = &mut self.watch {
            let Ok(next) = timeout_at(retry_at, watch.next()).await else { return };
            if !self.apply(next, &mut retry_at) {
                continue;
            }
            sleep(keyspace.client().inner.jittered(PAUSE, PAUSE)).await;
            while let Some(next) = self.watch.as_mut().and_then(|w| w.next().now_or_never()) {
                self.apply(next, &mut retry_at);
            }
            if !self.is_held {
                return;
            }
        }
        sleep_until(retry_at.min(Instant::now() + BLIND_WAIT)).await;
    }

    /// Records the next result of the watch, and returns whether it shows a free lock.
    fn apply(&mut self, next: Result<Changes>, retry_at: &mut Instant) -> bool {
        let Ok(changes) = next else {
            self.watch = None;
            return false;
        };
        let mut wait = if changes.stalled.is_empty() { WAIT_MAX } else { BLIND_WAIT };
        if let Some(last) = changes.events.last() {
            self.is_held = matches!(last, Event::Put { .. });
            if let Event::Put { entry, .. } = last {
                wait = entry.expiry.map_or(wait, |expiry| expiry.remaining.min(wait));
            }
        }
        *retry_at = (*retry_at).min(Instant::now() + wait);
        !self.is_held && (changes.caught_up || !changes.events.is_empty())
    }
}
