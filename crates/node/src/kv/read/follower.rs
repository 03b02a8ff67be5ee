//! Strict reads at a voter whose leader is [distant](crate::replica::distant).
//!
//! The voter catches up with a new closed timestamp and with its session's local writes, and reads its own base. It leaves
//! every other case to the leader.

use std::time::Duration;

use latitude_consistency::Route;
use latitude_probe::Mark;
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId, Reason};
use tokio::time::{Instant, timeout, timeout_at};

use super::ReadEvidence;
use crate::kv::deadlines::Wait;
use crate::kv::serve::{Answer, Serving, internal};
use crate::replica::proposer::not_leader;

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
        if self.kv.cluster.peers.is_unsynced()
            || self.needs_fold() && self.leader_for_fold().is_none()
        {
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

    /// Whether the base lacks local writes of the session.
    pub(super) fn needs_fold(&self) -> bool {
        let Some(session) = &self.request.session else { return false };
        let origins = self.handle.group.origins();
        let origins = origins.borrow();
        let range = self.handle.id();
        self.kv.streams.own_unfolded(range, &origins.span, &origins, session.own()).is_some()
    }

    /// The distant leader, if it can fold the session's local writes for this replica.
    fn leader_for_fold(&self) -> Option<NodeId> {
        let Self { kv, handle, request, .. } = *self;
        let own = request.session.as_ref()?.own();
        let may_fold = self.explain_stopped_fold(own).is_none();
        handle.distant_leader(&kv.cluster).filter(|_| may_fold)
    }

    /// Asks a distant leader to fold the session's local writes, and waits briefly for the fold. This replica completes
    /// the fold's quorum, so the wait is one round trip. The caller must check the base afterwards.
    pub(super) async fn request_fold(&self) {
        let Self { kv, handle, request, .. } = *self;
        let Some(session) = request.session.as_ref().filter(|_| self.needs_fold()) else { return };
        let Some(leader) = self.leader_for_fold() else { return };
        kv.streams.mark_awaited();
        handle.group.request_offers();
        let folded = async {
            kv.cluster.peers.fold(leader, handle.id(), session.own()).await.ok()?;
            let mut origins = handle.group.origins();
            origins.mark_unchanged();
            while self.needs_fold() {
                origins.changed().await.ok()?;
            }
            Some(())
        };
        let until = self.give_up_at().min(LAG_MAX.deadline(&kv.cluster.peers));
        let _ = timeout_at(until, folded).await;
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
