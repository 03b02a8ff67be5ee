//! Assigns origin timestamps to local writes, and stores the writes in that order (INV-5).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use latitude_clock::ClockError;
use latitude_probe::{InjectedBug, Mark};
use latitude_range::{Delta, Op, Origin, OriginState, Overlay, Refusal};
use latitude_storage::{Batch, Column, key};
use latitude_types::{
    CommitTimestamp, Dependencies, Error, Key, KeyspaceId, Level, OperationId, RangeId, Reason,
    Timestamp,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{State, Streams};
use crate::host::metrics::local_writes::Delay;
use crate::host::stages::Stage;

/// The maximum number of batches that await a sync. Later batches are written while an earlier one syncs.
const IN_FLIGHT_MAX: usize = 4;
/// The longest delay of a write when the quota is nearly exhausted.
const THROTTLE_MAX: Duration = Duration::from_millis(100);

/// A local write before it has an origin timestamp.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(crate) range: RangeId,
    pub(crate) admitted: CommitTimestamp,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) key: Key,
    pub(crate) op: Op,
    pub(crate) id: OperationId,
    pub(crate) level: Level,
    pub(crate) removed_ids: Vec<OperationId>,
    pub(crate) extensions: Vec<latitude_range::Extension>,
    pub(crate) deps: Dependencies,
}

/// A local write that is accepted and durable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accepted {
    /// The first origin known to have accepted the write, and the origin timestamp that it assigned.
    pub(crate) delta: (latitude_types::NodeId, Timestamp),
    /// The commit timestamp of the entry that admitted that origin.
    pub(crate) admitted: CommitTimestamp,
    /// The write is a retry of a known id, so nothing was stored.
    pub(crate) duplicate: bool,
    /// The write is a retry, and its first copy, of another origin, lacks an id that the retry would have removed.
    pub(crate) removes_less: bool,
}

/// A delta that is queued for the writer.
pub(super) struct Queued {
    delta: Arc<Delta>,
    reply: oneshot::Sender<Result<(), Error>>,
}

/// Resolves once a queued delta is durable.
pub(super) type Written = oneshot::Receiver<Result<(), Error>>;

enum Attempt {
    Queued(Timestamp, Written),
    Known(Arc<Delta>),
    /// The clock's persisted bound must be raised first.
    AtBound,
}

impl Streams {
    /// Accepts a local write, and resolves once it is durable.
    ///
    /// # Errors
    /// [`Reason::UnfoldedQuota`] if the range or the node has reached its quota of unfolded deltas. The
    /// outcome is unknown only if the disk failed or the node stopped.
    pub(crate) async fn write(
        &self,
        draft: Draft,
        queues_until: Instant,
    ) -> Result<Accepted, Error> {
        let pause = self.throttle_delay(&self.state(), draft.range);
        if let Some(pause) = pause {
            let (_waiting, began) = (Stage::Queue.begin(), Instant::now());
            tokio::time::sleep_until(queues_until.min(began + pause)).await;
            self.inner.metrics.observe_delay(Delay::Quota, began.elapsed());
        }
        loop {
            match self.attempt(&draft)? {
                Attempt::Queued(origin_ts, written) => {
                    self.inner.queued.notify_one();
                    let _waiting = Stage::Sync.begin();
                    written.await.unwrap_or_else(|_| Err(stopped()))?;
                    let (delta, admitted) = ((self.inner.node, origin_ts), draft.admitted);
                    return Ok(Accepted { delta, admitted, duplicate: false, removes_less: false });
                }
                Attempt::Known(delta) => {
                    let _waiting = Stage::Sync.begin();
                    self.durable(&delta).await?;
                    let (at, admitted) = ((delta.origin, delta.origin_ts), delta.admitted);
                    let listed: BTreeSet<_> = delta.removed_ids.iter().collect();
                    let removes_less = delta.origin != self.inner.node
                        && draft.removed_ids.iter().any(|id| !listed.contains(id));
                    return Ok(Accepted { delta: at, admitted, duplicate: true, removes_less });
                }
                Attempt::AtBound => drop(self.inner.clock.now().await?),
            }
        }
    }

    /// Returns the delay for a write whose range or node has used more than half of its quota. The delay
    /// grows with the usage, so that folding can catch up before writes are refused.
    fn throttle_delay(&self, State { overlays, .. }: &State, range: RangeId) -> Option<Duration> {
        let excess = |unfolded: usize, quota: usize| {
            unfolded.saturating_sub(quota / 2) as f64 / (quota / 2).max(1) as f64
        };
        let of_range = excess(overlays.get(&range)?.bytes(), self.inner.quota);
        let share = of_range.max(excess(overlays.bytes(), self.inner.node_quota));
        // At the limit the write is refused immediately, so that the error reaches the client before its
        // deadline.
        (share > 0.0 && share < 1.0).then(|| {
            Mark::QuotaSlowed.hit();
            THROTTLE_MAX.mul_f64(share)
        })
    }

    /// Checks for a retry, assigns the origin timestamp and queues the delta, all in one critical section.
    fn attempt(&self, draft: &Draft) -> Result<Attempt, Error> {
        let mut state = self.state();
        let overlay = state.overlay_with(draft.range, &draft.key)?;
        if let Some(known) = overlay.of_id(&draft.id) {
            // The other fields depend on the session or on the origin's state, so they can differ in a retry.
            // So does the value that a touch carries.
            let is_same_op = known.op == draft.op
                || matches!((&known.op, &draft.op), (Op::Touch(_), Op::Touch(_)));
            if known.key != draft.key || !is_same_op {
                return Err(Refusal::IdReused.into_error());
            }
            return Ok(Attempt::Known(Arc::clone(known)));
        }
        if overlay.has_rival(&draft.id) {
            return Err(Refusal::IdReused.into_error());
        }
        self.check_accepts(&state, draft.range, draft.admitted)?;
        let origin_ts = match self.inner.clock.hybrid().now() {
            // After the id expires, another copy may already be folded and its id swept. This copy would then
            // apply twice.
            Ok(origin_ts) if origin_ts > draft.id.expires_at() => {
                return Err(Refusal::IdExpired.into_error());
            }
            Ok(origin_ts) if state.frontier.assign(origin_ts) => origin_ts,
            // The clock never repeats a timestamp. Even if it did, the frontier would not assign one twice.
            Ok(_) | Err(ClockError::BeyondBound { .. }) => return Ok(Attempt::AtBound),
            Err(error) => return Err(Error::new(Reason::ClockUnsynced, error.to_string())),
        };
        if InjectedBug::PublishedEarly.is_on() {
            state.frontier.synced(origin_ts);
        }
        state.last_write = origin_ts;
        let written = self.enqueue(&mut state, draft.clone().at(self.inner.node, origin_ts));
        Ok(Attempt::Queued(origin_ts, written))
    }

    /// Checks that this node is an active origin of a range, and has room for another delta.
    pub(super) fn check_accepts(
        &self,
        state: &State,
        range: RangeId,
        admitted: CommitTimestamp,
    ) -> Result<(), Error> {
        // Check for a seal under the lock that also fixes the timestamp at which this node stopped (INV-5).
        let own = state.folded.get(&range).and_then(|origins| {
            origins
                .iter()
                .find(|origin| origin.node == self.inner.node)
                .map(Origin::admitted_and_state)
        });
        if own != Some((admitted, OriginState::Active)) && !InjectedBug::SealIgnored.is_on() {
            return Err(Error::new(
                Reason::NotOrigin,
                format!(
                    "this node has stopped accepting causal and eventual writes in range {range}: retry at another replica"
                ),
            ));
        }
        let range_bytes = state.overlays.get(&range).map_or(0, Overlay::bytes);
        let node_bytes = state.overlays.bytes();
        if range_bytes >= self.inner.quota {
            let message = format!(
                "range {range} has {range_bytes} bytes of causal and eventual writes that are not in its Raft log yet, which is \
                 its limit: retry when this node can reach the range's leader, or write at level strict"
            );
            return Err(over_quota(message));
        }
        if node_bytes >= self.inner.node_quota {
            return Err(over_quota(format!(
                "this node holds {node_bytes} bytes of causal and eventual writes that are not in a Raft log yet, \
                 which is its limit for all ranges: retry when its ranges have a quorum, or write at level strict"
            )));
        }
        Ok(())
    }

    /// Adds a delta with a new origin timestamp to its overlay, and to the queue of the writer.
    pub(super) fn enqueue(&self, state: &mut State, delta: Delta) -> Written {
        let (delta, (reply, written)) = (Arc::new(delta), oneshot::channel());
        let overlay = state.overlays.get_mut(&delta.range).expect("the caller has found it");
        overlay.insert(Arc::clone(&delta));
        state.active = Some(Instant::now());
        state.grown.insert(delta.range);
        state.own_admission = state.own_admission.max(delta.admitted.time);
        state.queue.push(Queued { delta, reply });
        self.publish_has_deltas(state);
        written
    }

    /// Waits until a delta in an overlay is durable. Remote deltas are synced before they enter an overlay.
    async fn durable(&self, delta: &Delta) -> Result<(), Error> {
        if delta.origin != self.inner.node {
            return Ok(());
        }
        let mut changes = self.changes();
        while self.state().frontier.durable() < delta.origin_ts {
            changes.changed().await.map_err(|_| stopped())?;
        }
        Ok(())
    }

    /// Stores the queued deltas in order until the node stops. Fails only on a disk error.
    pub(crate) async fn run_writer(&self) -> Result<(), String> {
        let mut in_flight = FuturesOrdered::new();
        loop {
            tokio::select! {
                biased;
                Some((up_to, replies, result)) = in_flight.next(), if !in_flight.is_empty() => {
                    self.written(up_to, replies, result)?;
                }
                () = self.inner.queued.notified(), if in_flight.len() < IN_FLIGHT_MAX => {
                    let queue = std::mem::take(&mut self.state().queue);
                    let Some(last) = queue.last() else { continue };
                    let up_to = last.delta.origin_ts;
                    let batch = self.rows_of(&queue);
                    let replies = queue.into_iter().map(|queued| queued.reply).collect();
                    // Batches are written in origin timestamp order, without an await in between. So a sync
                    // covers a prefix of the stream.
                    self.inner.engine.write(batch).map_err(|error| error.to_string())?;
                    let committer = self.inner.committer.clone();
                    in_flight.push_back(async move { (up_to, replies, committer.durable().await) });
                }
            }
        }
    }

    fn rows_of(&self, queue: &[Queued]) -> Batch {
        let rows: Vec<_> =
            queue.iter().map(|Queued { delta, .. }| (delta, delta.encode())).collect();
        let (mut state, mut batch) = (self.state(), Batch::new());
        for (delta, row) in rows {
            state.own_bytes += row.len();
            batch.put(Column::Stream, key::stream::delta(delta.origin, delta.origin_ts), row);
        }
        batch
    }

    fn written(
        &self,
        up_to: Timestamp,
        replies: Vec<oneshot::Sender<Result<(), Error>>>,
        result: std::io::Result<()>,
    ) -> Result<(), String> {
        result.map_err(|error| error.to_string())?;
        let mut state = self.state();
        state.frontier.synced(up_to);
        let durable = state.frontier.durable();
        state.visible.advance_own(self.inner.node, durable);
        drop(state);
        self.notify();
        replies.into_iter().for_each(|reply| drop(reply.send(Ok(()))));
        Ok(())
    }
}

impl State {
    /// The overlay of a range that still has the key.
    pub(super) fn overlay_with(&self, range: RangeId, key: &Key) -> Result<&Overlay, Error> {
        if self.keys.get(&range).is_some_and(|(_, span)| !span.contains(key.as_bytes())) {
            return Err(Refusal::Moved.into_error());
        }
        let gone = || Error::new(Reason::RangeNotHere, "the replica has just left this node");
        self.overlays.get(&range).ok_or_else(gone)
    }
}

impl Draft {
    fn at(self, origin: latitude_types::NodeId, origin_ts: Timestamp) -> Delta {
        let Self { range, admitted, keyspace, key, op, id, level, removed_ids, extensions, deps } =
            self;
        Delta {
            origin,
            origin_ts,
            range,
            admitted,
            keyspace,
            key,
            op,
            id,
            level,
            removed_ids,
            extensions,
            deps,
        }
    }
}

fn over_quota(message: String) -> Error {
    Mark::QuotaRefused.hit();
    Error::new(Reason::UnfoldedQuota, message).retry_after(Duration::from_millis(500))
}

fn stopped() -> Error {
    Error::unknown(Reason::ShuttingDown, "the node stopped during the request")
}
