//! Strict reads at a voter whose leader is [distant](crate::replica::distant).
//!
//! The voter catches up with a new closed timestamp and with the local writes that it must see, and reads its own base. It leaves
//! every other case to the leader.

use std::time::Duration;

use latitude_consistency::Route;
use latitude_probe::Mark;
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId, OriginTimestamps, Reason};
use tokio::time::{Instant, sleep_until, timeout};

use super::ReadEvidence;
use crate::kv::deadlines::Wait;
use crate::kv::serve::{Answer, Serving, internal};
use crate::replica::errors::not_leader;
use crate::streams::{Missing, requests};

/// A follower lags if it needs longer than this to reach a closed timestamp.
const LAG_MAX: Wait = Wait { fixed: Duration::from_millis(100), round_trips: 2 };

impl Serving<'_> {
    /// Whether this replica tries to serve a strict read in place of its leader.
    pub(super) fn reads_for_leader(&self) -> bool {
        let Self { kv, handle, request, .. } = *self;
        (request.relay || !request.no_forward)
            && request.plan.route == Route::ReadIndex
            && handle.distant_leader(&kv.cluster).is_some()
            && !kv.host.delays_followers()
    }

    /// Serves the read, or returns `NOT_LEADER`, so that the router forwards it.
    pub(super) async fn follower_read(&self) -> Result<Answer, Error> {
        let to_leader = || not_leader(self.handle.id(), self.handle.group.leadership().leader);
        // With a wrong clock, this node cannot tell whether a key is due.
        let is_stopped = |missing: Missing| self.leader_for_fold(&missing.all()).is_none();
        if self.kv.cluster.peers.is_unsynced() || self.missing_folds().is_some_and(is_stopped) {
            return Err(to_leader());
        }
        let (has_caught_up, ()) = futures::join!(self.catches_up(), self.request_fold());
        // The new entries may also have admitted an origin at which the session has written.
        if !has_caught_up || self.needs_fold() {
            return Err(to_leader());
        }
        let (mut first_read, limit) = (None, (self.short_deadline(), Reason::ReplicaBehind));
        let answer = loop {
            let read = self.read_base(|serving, pass| {
                let base = serving.base(pass);
                let evidence = ReadEvidence::in_log(v1::Proof::ReadIndex);
                let evidence = ReadEvidence { staleness_ms: Some(0), ..evidence };
                serving.read_from(&base.reader().map_err(internal)?, evidence)
            });
            let answer = read.await?;
            if !answer.may_be_locked() {
                break answer;
            }
            let complete = Box::pin(self.after_locks(answer, &mut first_read, limit)).await;
            if let Some(answer) = complete.map_err(|_| to_leader())? {
                break answer;
            }
        };
        if !self.due_keys(&answer, &mut None).is_empty() {
            return Err(to_leader());
        }
        Mark::StrictReadAtFollower.hit();
        Ok(answer)
    }

    /// The distant leader, if it can fold up to `needed` for this replica.
    fn leader_for_fold(&self, needed: &OriginTimestamps) -> Option<NodeId> {
        let may_fold = self.explain_stopped_fold(needed).is_none();
        self.handle.distant_leader(&self.kv.cluster).filter(|_| may_fold)
    }

    /// Asks a distant leader to fold the local writes that the request must see, and waits briefly for the fold. This
    /// replica completes the fold's quorum, so the wait is one round trip. The caller must check the base afterwards.
    pub(super) async fn request_fold(&self) {
        if let Some(missing) = self.missing_folds() {
            // Boxed, so that the futures of other requests stay small.
            Box::pin(self.fold_at_leader(missing)).await;
        }
    }

    async fn fold_at_leader(&self, missing: Missing) {
        let Self { kv, handle, .. } = *self;
        let needed = missing.all();
        self.request_streams(&missing);
        let Some(leader) = self.leader_for_fold(&needed) else { return };
        kv.streams.mark_awaited();
        handle.group.request_offers();
        let refused = async {
            if requests::fold(&kv.cluster.peers, leader, handle.id(), &needed).await.is_ok() {
                std::future::pending().await
            }
        };
        // A stream that arrives may prove that no fold is needed.
        let met = async {
            let (mut origins, mut streams) = (handle.group.origins(), kv.streams.changes());
            origins.mark_unchanged();
            while self.needs_fold() {
                tokio::select! {
                    biased;
                    changed = origins.changed() => changed.ok()?,
                    changed = streams.changed() => changed.ok()?,
                }
            }
            Some(())
        };
        tokio::select! {
            biased;
            () = refused => {}
            _ = met => {}
            () = sleep_until(self.give_up_at().min(LAG_MAX.deadline(&kv.cluster.peers))) => {}
        }
    }

    /// Whether the replica reaches a new closed timestamp in time. The request carries this node's clock, so that
    /// timestamp is above the session's.
    async fn catches_up(&self) -> bool {
        let Self { kv, handle, .. } = *self;
        let limit = LAG_MAX.duration(&kv.cluster.peers);
        let unreached = handle.closed_timestamps.first_unreached(handle.group.applied_position().0);
        if unreached.is_some_and(|closed| closed.age(kv.host.started.elapsed()) > limit) {
            return false;
        }
        let left = self.give_up_at().saturating_duration_since(Instant::now());
        let Ok(Ok(closed)) = timeout(limit.min(left), handle.catch_up()).await else {
            return false;
        };
        handle.group.rely_on_closed(closed.time);
        true
    }
}
