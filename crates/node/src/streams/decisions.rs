//! Stores the [decisions](Decision) of this node's transactions, and checks dependencies on those of any node.
//!
//! A replica meets such a dependency in either of two ways:
//!
//! | it has | execution that needs this way |
//! | --- | --- |
//! | the coordinator's stream up to there | A cut just after the reply keeps the Finish away. Or another transaction of the coordinator is stuck. |
//! | the votes, and no open record of the coordinator from before | The coordinator dies before it has sent the decision. |
//!
//! The votes are ordinary dependencies on the logs, so callers check those first.

use std::sync::Arc;

use latitude_probe::InjectedBug;
use latitude_range::{Decision, Delta, Extension, Op};
use latitude_types::{
    CommitTimestamp, Dependencies, Key, KeyspaceId, Level, NodeId, OperationId, OriginTimestamps,
    RangeId, Timestamp, WriteTime,
};

use super::Streams;
use super::sequencer::Written;
use crate::replica::handle::Replica;

/// A key that a transaction writes, and this node's admission as an origin of its range.
pub(crate) struct DecidedKey {
    pub(crate) range: RangeId,
    pub(crate) admitted: CommitTimestamp,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) key: Key,
}

/// A replica that has not finished a transaction of the coordinator from before `time`.
pub(crate) fn unfinished(
    replicas: &[Replica],
    coordinator: NodeId,
    time: Timestamp,
) -> Option<&Replica> {
    replicas.iter().find(|handle| {
        handle.group.locks().borrow().has_unfinished(coordinator, time)
            || InjectedBug::DecisionNeedsStream.is_on()
    })
}

impl Streams {
    /// Syncs a decision for each key, or for none. Returns the last origin timestamp. The clock must be above the version
    /// and the dependencies, and this node must meet those.
    pub(crate) async fn decide(
        &self,
        (id, fingerprint, version): (OperationId, Option<u64>, WriteTime),
        keys: Vec<DecidedKey>,
        deps: &Dependencies,
    ) -> Option<Timestamp> {
        let (last, written) = self.queue_decisions((id, fingerprint, version), keys, deps)?;
        self.inner.queued.notify_one();
        written.await.ok()?.ok().map(|()| last)
    }

    /// The writer stores the whole queue in one batch, so one critical section makes the decisions atomic.
    fn queue_decisions(
        &self,
        (id, fingerprint, version): (OperationId, Option<u64>, WriteTime),
        keys: Vec<DecidedKey>,
        deps: &Dependencies,
    ) -> Option<(Timestamp, Written)> {
        let (mut state, mut times) = (self.state(), Vec::with_capacity(keys.len()));
        for DecidedKey { range, admitted, key, .. } in &keys {
            state.overlay_with(*range, key).ok()?;
            self.check_accepts(&state, *range, *admitted).ok()?;
            times.push(self.inner.clock.hybrid().now().ok()?);
        }
        let (last, mut written) = (*times.last()?, None);
        for (DecidedKey { range, admitted, keyspace, key }, origin_ts) in
            keys.into_iter().zip(times)
        {
            // The times ascend, so only the first can be refused.
            if !state.frontier.assign(origin_ts) {
                return None;
            }
            let delta = Delta {
                origin: self.inner.node,
                origin_ts,
                range,
                admitted,
                keyspace,
                key,
                op: Op::Transact,
                id,
                level: Level::Causal,
                removed_ids: Vec::new(),
                extensions: vec![Extension::decision(Decision { version, last, fingerprint })],
                deps: deps.clone(),
            };
            written = Some(self.enqueue(&mut state, delta));
        }
        state.last_decision = last;
        Some((last, written?))
    }

    /// An unfolded decision of a transaction, in any range on this node.
    pub(crate) fn decision_of(
        &self,
        coordinator: NodeId,
        id: &OperationId,
        fingerprint: Option<u64>,
    ) -> Option<Arc<Delta>> {
        let state = self.state();
        let overlays = state.overlays.values();
        let held = overlays.flat_map(|it| it.of_origin(coordinator, id.birth, Timestamp::MAX));
        let mut all = held.chain(state.unclaimed.all());
        let is_same = |decision: Decision| decision.fingerprint == fingerprint;
        all.find(|delta| delta.id == *id && delta.decision().is_some_and(is_same)).cloned()
    }

    /// The decisions in `seen` that their streams have not made readable in `range`, or on this node if that is `None`.
    pub(crate) fn late_decisions(
        &self,
        range: Option<RangeId>,
        seen: &OriginTimestamps,
    ) -> impl Iterator<Item = (NodeId, Timestamp)> {
        seen.decisions().filter(move |(coordinator, time)| {
            let (state, only) = (self.state(), OriginTimestamps::only(*coordinator, *time));
            state.visible.unreadable(self.inner.node, range, &only, &state.watermarks).is_some()
        })
    }
}
