//! The waits of requests at a replica that is merging, and the state that the tasks of a merge share.

use std::collections::BTreeSet;
use std::time::Duration;

use latitude_types::{Error, RangeId, Reason, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::Replicas;
use super::handle::Replica;

/// A request at a frozen replica runs again after this time, to notice a lost leadership.
const RECHECK_EVERY: Duration = Duration::from_millis(200);
/// The longest wait for a birth, which needs only the node's own disk.
const BIRTH_MAX: Duration = Duration::from_secs(5);

/// The attempts that this node drives.
#[derive(Default)]
pub(crate) struct Merges {
    driven: Mutex<BTreeSet<RangeId>>,
    changed: Notify,
}

/// Runs a function when it is dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl Merges {
    /// Marks an attempt as driven until the result is dropped.
    pub(crate) fn drive(&self, attempt: RangeId) -> impl Send {
        self.driven.lock().insert(attempt);
        OnDrop(move || {
            self.driven.lock().remove(&attempt);
            self.changed.notify_one();
        })
    }

    pub(crate) fn drives(&self, attempt: RangeId) -> bool {
        self.driven.lock().contains(&attempt)
    }

    /// Resolves once an attempt may have lost its driver since the last call.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

impl Replicas {
    /// Wakes the tasks of merges if a replica is part of one. Call it when the replica has opened, or its leader or its
    /// attempt has changed.
    pub(crate) fn check_merge(&self, handle: &Replica) {
        let is_frozen = handle.group.freeze().is_some();
        if is_frozen {
            self.reconcile.notify_one();
        }
        if is_frozen
            || self
                .cluster
                .catalog
                .current()
                .range(handle.id())
                .is_some_and(|record| record.merging().is_some())
        {
            self.merges.changed.notify_one();
        }
    }
}

impl Replica {
    /// Holds back the Prepares of the transactions that begin after `since`, until the result is dropped.
    ///
    /// All Prepares of a transaction carry the same time. So none is held while another one has a record in the pair.
    pub(crate) fn hold_prepares(&self, since: Timestamp) -> impl Send + use<> {
        self.prepares_held.send_replace(since);
        let handle = self.clone();
        OnDrop(move || _ = handle.prepares_held.send_replace(Timestamp::MAX))
    }

    /// Waits until the Prepare of a transaction that began at this time is not held back.
    pub(crate) async fn admit_prepare(&self, began: Timestamp) {
        if began > *self.prepares_held.borrow() {
            drop(self.prepares_held.subscribe().wait_for(|since| began <= *since).await);
        }
    }

    /// Whether a request may have failed only because the range is merging.
    pub(crate) fn blames_merge(&self, error: &Error) -> bool {
        error.reason == Reason::RangeFrozen
            || self.group.freeze().is_some()
                && (self.group.is_stopping() || error.reason == Reason::NotFolded)
    }

    /// Waits for the end of a freeze, but briefly. Returns whether the request has time for another run. It must then look up
    /// its replica again.
    pub(crate) async fn wait_for_merge(&self, replicas: &Replicas, until: Instant) -> bool {
        let mut origins = self.group.origins();
        let thawed = origins
            .wait_for(|origins| origins.merging.and_then(|merging| merging.freeze()).is_none());
        drop(timeout_at(until.min(Instant::now() + RECHECK_EVERY), thawed).await);
        let is_usable = !self.group.is_stopping()
            || timeout_at(until, self.was_replaced(replicas)).await == Ok(true);
        is_usable && Instant::now() < until
    }

    /// Whether the replica has stopped for a merge. If so, waits until requests find the merged range.
    pub(crate) async fn was_replaced(&self, replicas: &Replicas) -> bool {
        let is_gone = || replicas.get(self.id()).is_none().then_some(());
        self.group.is_stopping()
            && self.group.freeze().is_some()
            && timeout(BIRTH_MAX, replicas.registry.wait_for(is_gone)).await.is_ok()
    }
}
