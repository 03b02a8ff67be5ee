//! Replies to a forwarded log write as soon as this node's voter has completed its quorum and applied it.

use futures::future::BoxFuture;
use latitude_consensus::{AppliedWrite, AwaitedWrite};
use latitude_consistency::Route;
use latitude_probe::Mark;
use latitude_rpc::pb::v1;
use latitude_types::Outcome;

use crate::kv::serve::Serving;
use crate::replica::proposer::Written;

impl<'a> Serving<'a> {
    /// Call this before the request is forwarded. If either result is `None`, only the leader can reply.
    pub(crate) fn early_reply(self) -> Option<BoxFuture<'a, Option<v1::Reply>>> {
        let Self { kv, handle, request, .. } = self;
        if request.plan.route != Route::ThroughLog || request.ack_replicas > 0 {
            return None;
        }
        handle.distant_leader(&kv.cluster)?;
        let awaited = handle.group.await_write(request.id?.id, request.fingerprint);
        handle.group.request_offers();
        Some(Box::pin(self.reply_when_applied(awaited)))
    }

    async fn reply_when_applied(self, awaited: AwaitedWrite) -> Option<v1::Reply> {
        let AppliedWrite { operation, reply, at, commit_ts } = awaited.applied().await?;
        self.kv.host.require_store(Outcome::Unknown).ok()?;
        // Without an offer, the leader has committed the entry, so its reply is in flight.
        let durable_on = self.handle.group.completed_quorum(at)?;
        let written = Written { reply, at, commit_ts, times: None };
        let mut answer = self
            .log_answer(written, durable_on, &operation.must_fold, &operation.deps)
            .await
            .ok()?;
        if let Some(session) = &mut answer.session {
            self.kv.forget_stable(session);
        }
        Mark::WrittenAtFollower.hit();
        self.kv.host.metrics.observe_forwarded();
        Some(answer.into_reply())
    }
}
