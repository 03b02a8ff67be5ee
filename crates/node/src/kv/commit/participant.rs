//! Serves one step of a [transaction](crate::kv::commit) at the leader of its range.

use std::pin::pin;
use std::task::Poll;

use latitude_range::{Extension, Op, Operation, Step, Vote, WriteResult};
use latitude_types::{
    EXACT_RANGES_MAX, Error, KeySpan, OperationKind, OriginTimestamps, Outcome, Timestamp,
};
use tokio::time::Instant;

use super::message::{Call, Voted};
use crate::kv::meters;
use crate::kv::serve::Serving;
use crate::kv::write::log::check_unanswered;
use crate::replica::proposer::Written;

impl Serving<'_> {
    /// Proposes the step of a call, which is `encoded`. This node's clock has merged that of the call.
    pub(super) async fn log_step(&self, call: &Call, encoded: Extension) -> Result<Voted, Error> {
        let (handle, header) = (self.handle, &call.header);
        let (key, ..) = self.request.operation.as_write().expect("a step is a write");
        let mut operation = Operation {
            id: header.id,
            answered_below: header.answered_below,
            level: header.level,
            key: key.clone(),
            op: Op::Transact,
            removed_ids: Vec::new(),
            must_fold: OriginTimestamps::default(),
            deps: header.deps.clone(),
            extensions: vec![encoded],
        };
        operation.extensions.extend(header.fingerprint.map(Extension::fingerprint));
        self.attempt(header.id)?;
        if let Some(error) = self.missing_quorum() {
            return Err(error);
        }
        let applies_writes =
            matches!(call.step, Step::Commit(_) | Step::Finish { .. } | Step::EarlyFinish { .. });
        if applies_writes && header.ack_replicas > 1 {
            handle.group.pause_batching();
        }
        let written = match &call.step {
            Step::Commit(_) | Step::Prepare(_) => Box::pin(self.vote(operation, call)).await?,
            // These release locks, so they pass a full disk and the throttle.
            Step::Finish { .. } => self.finish(operation).await?,
            Step::EarlyFinish { keys, spans, .. } => {
                Box::pin(self.finish_early(operation, keys, spans)).await?
            }
            Step::Ask { .. } | Step::Forget { .. } => self.propose(operation).await?,
        };
        let at = written.at;
        let mut voted = Voted::new(handle, written)?;
        handle.lock_queue.on_voted(header.id);
        if applies_writes {
            voted.durable_on = self.wait_for_acks(|| handle.group.durable_on(at)).await?;
        }
        // A single node still settles its open transactions, or their locks would block an export. It withholds
        // only the reply to the client.
        if self.kv.host.is_store_removed() && !self.kv.cluster.other_nodes().is_empty() {
            self.kv.host.require_store(Outcome::Unknown)?;
        }
        Ok(voted)
    }

    /// Proposes a step with conditions and writes.
    async fn vote(&self, mut operation: Operation, call: &Call) -> Result<Written, Error> {
        self.kv.host.require_store(Outcome::NotApplied)?;
        let write = self.accept_write(OperationKind::Log).await?;
        check_unanswered(write.id)?;
        (operation.must_fold, operation.deps) = (self.must_fold().await?, self.session_deps());
        operation.extensions.extend(self.sum_limit());
        let walk = self.walk_long_spans().await?;
        // A walk must not use up the time that a step may wait for locks and folds.
        let started = if walk.is_some() { Instant::now() } else { self.started };
        let queued = Serving { started, ..*self };
        let mut written = if let Step::Prepare(prepare) = &call.step {
            self.add_deltas_of_keys(&mut operation.must_fold);
            tokio::select! {
                biased;
                written = queued.prepare_after_locks(operation, walk, call.header.clock) => written?,
                never = self.vote_no_if_stalled(call, prepare) => match never {},
            }
        } else {
            queued.write_after_locks(operation, walk).await?
        };
        // A stored outcome has no dependencies. The current rows include them, unless they were overwritten.
        let reply = &mut written.reply;
        if reply.duplicate && matches!(reply.result, Ok(WriteResult::Vote(Vote::Decided(_)))) {
            reply.deps.join(&self.row_deps(write.key).await?);
        }
        meters::count(self.kv, self.handle, self.request);
        Ok(written)
    }

    /// Without this, transactions could pass a key or a span to each other forever, and its deltas would never be folded.
    fn add_deltas_of_keys(&self, must_fold: &mut OriginTimestamps) {
        let Some(part) = self.request.operation.transaction() else { return };
        // The postponement has begun with a fold.
        if !self.kv.streams.may_have_deltas()
            || self.kv.streams.are_folds_postponed(self.handle.id())
        {
            return;
        }
        for span in part.keys().map(KeySpan::of_key).chain(part.spans().iter().cloned()) {
            for (origin, last) in
                self.kv.streams.last_unfolded(self.handle, &span, |_| Timestamp::MAX)
            {
                must_fold.advance(origin, last);
            }
        }
    }

    /// Proposes a Finish, and lets the writes that wait for its locks follow directly.
    pub(super) async fn finish(&self, mut operation: Operation) -> Result<Written, Error> {
        let (id, directory) = (operation.id, self.kv.cluster.catalog.current());
        operation.deps.name_keyspaces(|range| directory.floor_id(range));
        operation.deps.limit(EXACT_RANGES_MAX);
        let mut proposal = pin!(self.propose(operation));
        if let Poll::Ready(result) = futures::poll!(&mut proposal) {
            return result;
        }
        let _finishing = self.handle.lock_queue.on_finish_queued(id);
        proposal.await
    }
}
