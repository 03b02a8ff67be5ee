//! Persists this node's progress on remote streams, reports it to their origins, and tracks the stable
//! timestamps.
//!
//! ```text
//!   W, V ─▶ persisted ─▶ reported with each pull ─▶ origin: minimum of all peers = stable ─▶ sent with each stretch
//!               │                                                                               │
//!               └─ after a restart: W is restored, and no             tokens and dependency  ◀──┘
//!                  session is served below the reported V             sets omit stable deltas
//! ```
//!
//! The same checkpoint persists the applied commit timestamps ([`applied`]).
//!
//! A token that omits stable deltas relies on every node, so a reported V must hold across restarts. A
//! restarted node therefore delays or refuses the causal requests of sessions until V has reached the
//! checkpoint. W is persisted with V, so this needs no other node. The reported V lags by about a second, but
//! no request waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_directory::Retired;
use latitude_storage::{Batch, Column, Engine, View, key};
use latitude_streams::{Members, Report, Spans};
use latitude_types::{
    CommitTimestamp, Error, KeyspaceId, NodeId, OriginTimestamps, RangeId, Timestamp,
};
use tokio::sync::watch;
use tokio::time::sleep;

use super::applied::{self, Logs};
use super::{State, Streams};
use crate::replica::Replicas;
use crate::replica::handle::Replica;
use crate::replica::quiescence::Visits;

/// The interval between checkpoints. A checkpoint without changes writes nothing.
const PERSIST_INTERVAL: Duration = Duration::from_secs(1);

/// This node's persisted progress, and the peers whose progress decides the stable timestamps.
pub(super) struct Checkpoint {
    /// The persisted V of each origin. No session is served below it.
    pub(super) persisted: OriginTimestamps,
    /// The highest origin timestamp of a delta received from each origin, through its stream or the log.
    received: BTreeMap<NodeId, Timestamp>,
    /// The ranges whose watermarks the next checkpoint must persist.
    dirty: BTreeSet<RangeId>,
    /// The watermarks of ranges that have not joined the streams yet, loaded from the store or inherited from
    /// a parent.
    restored: BTreeMap<RangeId, Vec<(NodeId, Timestamp)>>,
    /// For each origin, the timestamp up to which its stream is visible on every node.
    stable: OriginTimestamps,
    /// The same for this node's stream, as of the last report from a peer.
    shown_by_peers: Timestamp,
    /// The members of this node's ranges that allow local writes.
    pub(super) members: Members,
    /// The other nodes among `members`. `None` while the members of some range are unknown.
    peers: Option<BTreeSet<NodeId>>,
    /// Nodes that have left permanently. They serve no session, so they do not count even while they are
    /// members.
    gone: BTreeSet<NodeId>,
    /// The applied commit timestamps of this node and its peers.
    pub(super) logs: Logs,
}

impl Checkpoint {
    pub(super) fn load(engine: &dyn Engine, here: NodeId) -> Result<Self, String> {
        let mut checkpoint = Self {
            persisted: OriginTimestamps::default(),
            received: BTreeMap::new(),
            dirty: BTreeSet::new(),
            restored: BTreeMap::new(),
            stable: OriginTimestamps::default(),
            shown_by_peers: Timestamp::ZERO,
            members: Members::new(here),
            peers: None,
            gone: BTreeSet::new(),
            logs: Logs::load(engine)?,
        };
        let rows = |span: key::Span| engine.scan(Column::Node, span.into());
        for row in rows(key::node::visibles()) {
            let (row_key, row) = row.map_err(|error| error.to_string())?;
            let origin = key::node::decode_visible(&row_key)
                .ok_or("the store has a corrupt key of a visible timestamp")?;
            checkpoint.persisted.advance(origin, origin_ts(&row)?);
        }
        for row in rows(key::node::all_watermarks()) {
            let (row_key, row) = row.map_err(|error| error.to_string())?;
            let range = key::node::decode_watermarks(&row_key)
                .ok_or("the store has a corrupt key of a range's watermarks")?;
            checkpoint.restored.insert(range, decode_watermarks(&row)?);
        }
        for row in rows(key::node::replicas()) {
            let (row_key, _) = row.map_err(|error| error.to_string())?;
            let range = key::node::decode_replica(&row_key)
                .ok_or("the store has a corrupt key of a replica")?;
            if range != RangeId::META {
                checkpoint.members.set_unknown(range);
            }
        }
        checkpoint.peers = checkpoint.members.peers(|_| true);
        Ok(checkpoint)
    }

    /// Returns the nodes whose reports decide the stable timestamp, or `None` while some are unknown.
    pub(super) fn counted(&self) -> Option<impl Iterator<Item = NodeId>> {
        Some(self.peers.as_ref()?.difference(&self.gone).copied())
    }

    /// Returns the timestamp up to which a token may omit an origin's stream.
    pub(super) fn implied(&self, origin: NodeId) -> Timestamp {
        self.persisted.of(origin).max(self.stable.of(origin))
    }

    /// Records that a delta has arrived, so that the next checkpoint covers it.
    pub(super) fn on_delta(&mut self, range: RangeId, origin: NodeId, origin_ts: Timestamp) {
        let received = self.received.entry(origin).or_default();
        if origin_ts > *received {
            *received = origin_ts;
        }
        self.dirty.insert(range);
    }

    /// Makes the next checkpoint persist the watermarks of a range.
    pub(super) fn mark_dirty(&mut self, range: RangeId) {
        self.dirty.insert(range);
    }

    /// Marks the members of a range as unknown.
    pub(super) fn set_unknown(&mut self, range: RangeId) {
        self.members.set_unknown(range);
        self.logs.invalidate();
        self.peers = None;
    }

    /// Starts a child with the watermarks that its parent had for its keys.
    pub(super) fn inherit(&mut self, child: RangeId, watermarks: &[(NodeId, Timestamp)]) {
        self.restored.entry(child).or_default().extend(watermarks);
        self.dirty.insert(child);
    }

    /// Stops counting the members of a range.
    pub(super) fn leave(&mut self, range: RangeId) {
        self.members.forget(range);
        self.logs.invalidate();
        self.peers = self.members.peers(|_| true);
    }

    /// Forgets retired ranges and nodes. No read waits for a sealed origin, so its V binds no replica.
    pub(super) fn forget_retired(&mut self, retired: &Retired) {
        self.logs.forget_retired(retired);
        self.received.retain(|node, _| !retired.has_node(*node));
        for timestamps in [&mut self.persisted, &mut self.stable] {
            timestamps.by_node.retain(|(node, _)| !retired.has_node(*node));
        }
    }

    /// Overrides the set of nodes that share a range with this node.
    #[cfg(test)]
    pub(super) fn share_with(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.peers = Some(nodes.into_iter().collect());
    }

    /// Removes and returns the restored watermarks of a range.
    pub(super) fn take_restored(&mut self, range: RangeId) -> Vec<(NodeId, Timestamp)> {
        self.restored.remove(&range).unwrap_or_default()
    }
}

/// Writes a checkpoint every [`PERSIST_INTERVAL`] until the node stops.
pub(crate) async fn run(streams: Streams, replicas: Arc<Replicas>) {
    let (mut visits, mut forgotten) = (Visits::default(), Retired::default());
    loop {
        sleep(PERSIST_INTERVAL).await;
        let directory = replicas.cluster.catalog.current();
        streams.state().checkpoint.gone.extend(directory.gone_nodes().map(|node| node.id));
        let shares = |handle: &Replica| handle.has_streams() && handle.replica_count() > 1;
        let here = visits.next(&replicas).into_iter().filter(shares);
        let logs = here.map(|handle| (handle.id(), handle.group.applied_position().1)).collect();
        // Progress is reported only after it is persisted, so a failure only delays the reports.
        if let Err(error) = streams.persist(logs).await {
            tracing::warn!(%error, "cannot persist the stream checkpoint; will retry");
            visits = Visits::default();
        }
        if *directory.retired() != forgotten {
            match streams.forget_retired(directory.retired()) {
                Ok(()) => forgotten = directory.retired().clone(),
                Err(error) => tracing::warn!(%error, "cannot delete old checkpoints; will retry"),
            }
        }
        streams.update_applied_by_all(&directory);
        streams.release_ready_replicas();
        streams.end_abandoned_readmissions(&replicas);
    }
}

impl Streams {
    /// Sets the members of a range, according to its log at index `at` or later. Their reports then count
    /// towards the stable timestamps. Only for ranges that allow local writes.
    pub(crate) fn set_members(
        &self,
        range: RangeId,
        at: u64,
        nodes: impl IntoIterator<Item = NodeId>,
    ) {
        let Checkpoint { members, peers, logs, .. } = &mut self.state().checkpoint;
        logs.invalidate();
        if members.applied(range, at, nodes) {
            *peers = members.peers(|_| true);
        }
    }

    /// Marks the members of a range as unknown, unless they are already set.
    pub(crate) fn set_members_unknown(&self, range: RangeId) {
        let checkpoint = &mut self.state().checkpoint;
        if checkpoint.members.of(range).is_none() {
            checkpoint.set_unknown(range);
        }
    }

    /// Ignores the members of a range that allows no local writes.
    pub(crate) fn ignore_members(&self, range: RangeId) {
        self.state().checkpoint.leave(range);
    }

    /// Keeps checkpoints from starting until the result is dropped.
    pub(crate) async fn pause_checkpoints(&self) -> impl Send {
        self.inner.births.read().await
    }

    /// Persists the progress since the last checkpoint. Later pulls report it.
    async fn persist(&self, logs: BTreeMap<RangeId, CommitTimestamp>) -> Result<(), Error> {
        let (shown, dirty, logs, batch) = {
            let _no_birth = self.inner.births.write().await;
            let mut state = self.state();
            let state = &mut *state;
            let Checkpoint { persisted, received, dirty, .. } = &mut state.checkpoint;
            let visible = &state.visible;
            received.retain(|origin, origin_ts| *origin_ts > persisted.of(*origin));
            let shown: Vec<_> = received
                .keys()
                .map(|origin| (*origin, visible.of(*origin)))
                .filter(|(origin, shown)| *shown > persisted.of(*origin))
                .collect();
            let mut dirty = std::mem::take(dirty);
            // Include all ranges of these origins, even unchanged ones: after a restart each must reach the
            // reported V.
            let is_reported = |origin: NodeId| shown.iter().any(|(node, _)| *node == origin);
            let has_reported = |range: &&RangeId| {
                state.watermarks.of_range(**range).any(|(origin, _)| is_reported(origin))
            };
            if !shown.is_empty() {
                dirty.extend(state.overlays.keys().filter(has_reported).copied());
            }
            let logs = state.checkpoint.logs.unpersisted(logs);
            if shown.is_empty() && dirty.is_empty() && logs.is_empty() {
                return Ok(());
            }
            let mut batch = Batch::new();
            applied::write(&mut batch, &logs);
            for (origin, shown) in &shown {
                let row = shown.0.to_be_bytes().to_vec();
                batch.put(Column::Node, key::node::visible(*origin), row);
            }
            for range in &dirty {
                let watermarks = encode_watermarks(state.watermarks.of_range(*range));
                batch.put(Column::Node, key::node::watermarks(*range), watermarks);
            }
            (shown, dirty, logs, batch)
        };
        self.store(batch).await?;
        let mut state = self.state();
        for (origin, shown) in shown {
            state.checkpoint.persisted.advance(origin, shown);
        }
        state.checkpoint.logs.on_persisted(logs);
        // A range may have left during the write. A later replica must not find its old watermarks.
        let gone: Vec<_> =
            dirty.into_iter().filter(|range| !state.overlays.contains_key(range)).collect();
        drop(state);
        gone.into_iter().for_each(|range| self.delete_watermarks(range));
        Ok(())
    }

    /// Deletes the persisted watermarks of a range that has left this node. This must precede the deletion of
    /// its deltas.
    pub(super) fn delete_watermarks(&self, range: RangeId) {
        let mut batch = Batch::new();
        batch.delete(Column::Node, key::node::watermarks(range));
        if let Err(error) = self.inner.engine.write(batch) {
            tracing::warn!(%range, %error, "cannot delete the watermarks of a range that left this node");
        }
    }

    /// Returns `seen` plus the dependencies that a token may omit: this node's reported V and the stable
    /// timestamps.
    pub(crate) fn with_implied(&self, seen: &OriginTimestamps) -> OriginTimestamps {
        let mut all = seen.clone();
        let state = self.state();
        all.join(&state.checkpoint.persisted);
        all.join(&state.checkpoint.stable);
        all
    }

    /// Like [`Self::with_implied`], plus all of this node's own writes. A log write that removes everything
    /// its session has seen needs this, because a stable delta may still be unfolded.
    pub(crate) fn all_it_may_have_seen(&self, seen: &OriginTimestamps) -> OriginTimestamps {
        let mut all = self.with_implied(seen);
        all.advance(self.inner.node, self.state().frontier_of_writes());
        all
    }

    /// Subscribes to the progress reports that peers send about this node's stream.
    pub(crate) fn reports(&self) -> watch::Receiver<()> {
        self.inner.reports.subscribe()
    }

    /// Returns the nodes known to have a local write on disk: its origin and this node. For this node's own
    /// writes, also the subscribers that have reported it.
    pub(crate) fn holders(
        &self,
        keyspace: KeyspaceId,
        key: &[u8],
        origin: NodeId,
        origin_ts: Timestamp,
    ) -> Vec<NodeId> {
        let here = self.inner.node;
        let mut holders = BTreeSet::from([here, origin]);
        if origin == here {
            let state = self.state();
            for (node, keys) in &state.followed {
                // That node may have applied more or fewer splits than this one.
                let Some(range) = keys.at(keyspace, key) else { continue };
                holders.extend(
                    state.followers.holders(*range, origin_ts).find(|holder| holder == node),
                );
            }
        }
        holders.into_iter().collect()
    }

    /// Records a subscriber's progress on this node's stream.
    pub(super) fn on_report(&self, from: NodeId, told: Report, keys: Arc<Spans<RangeId>>) {
        let mut state = self.state();
        state.followers.on_report(from, told);
        state.followed.insert(from, keys);
        let shown = state.checkpoint.counted().map(|nodes| state.followers.stable(nodes));
        // Without peers, the minimum is the largest timestamp, which would not hold for a later member.
        state.checkpoint.shown_by_peers =
            shown.filter(|shown| *shown < Timestamp::MAX).unwrap_or_default();
        drop(state);
        self.inner.reports.send_replace(());
    }

    /// Returns the timestamp up to which a stream is known to be visible on every node.
    pub(crate) fn stable(&self, origin: NodeId) -> Timestamp {
        let state = self.state();
        if origin != self.inner.node {
            return state.checkpoint.stable.of(origin);
        }
        let shown = state.checkpoint.counted().map(|nodes| state.followers.stable(nodes));
        shown.unwrap_or_default().min(state.visible.of(origin))
    }

    /// Returns [`Self::stable`] for all origins.
    pub(crate) fn all_stable(&self) -> OriginTimestamps {
        let mut stable = self.state().checkpoint.stable.clone();
        stable.advance(self.inner.node, self.stable(self.inner.node));
        stable
    }

    /// Returns a stable timestamp for each origin that `seen` lists. Unlike [`Self::all_stable`], it visits no peers.
    pub(crate) fn stable_among(&self, seen: &OriginTimestamps) -> OriginTimestamps {
        let mut stable = OriginTimestamps::default();
        for (listed, _) in &seen.by_node {
            let origin = &listed.origin();
            let State { checkpoint, visible, .. } = &*self.state();
            let up_to = match checkpoint.counted().map(|mut nodes| nodes.next()) {
                _ if *origin != self.inner.node => checkpoint.stable.of(*origin),
                None => Timestamp::ZERO,
                Some(None) => visible.of(*origin),
                Some(Some(_)) => checkpoint.shown_by_peers.min(visible.of(*origin)),
            };
            stable.advance(*origin, up_to);
        }
        stable
    }

    /// Records a stable timestamp received from the origin or a relay.
    pub(super) fn learn_stable(&self, origin: NodeId, up_to: Timestamp) {
        self.state().checkpoint.stable.advance(origin, up_to);
    }

    /// Returns the progress to report to an origin: the minimum W of `ranges`, and the persisted V.
    pub(super) fn progress_to_report(
        &self,
        origin: NodeId,
        ranges: &BTreeSet<RangeId>,
    ) -> (Timestamp, Timestamp) {
        let state = self.state();
        (
            state.watermarks.least_in(ranges, origin).unwrap_or_default(),
            state.checkpoint.persisted.of(origin),
        )
    }
}

impl State {
    /// Returns the timestamp up to which all peers have stored this node's stream.
    pub(super) fn held_by_all(&self) -> Timestamp {
        match self.checkpoint.counted() {
            Some(nodes) => self.followers.held_by_all(nodes),
            None => Timestamp::ZERO,
        }
    }
}

/// The watermarks of a range's origins at the last checkpoint.
pub(crate) fn persisted_watermarks(
    view: &dyn View,
    range: RangeId,
) -> Result<Vec<(NodeId, Timestamp)>, String> {
    let row =
        view.get(Column::Node, &key::node::watermarks(range)).map_err(|error| error.to_string())?;
    decode_watermarks(&row.unwrap_or_default())
}

fn origin_ts(row: &[u8]) -> Result<Timestamp, String> {
    let bytes =
        <[u8; 8]>::try_from(row).map_err(|_| "a stored origin timestamp has the wrong length")?;
    Ok(Timestamp(u64::from_be_bytes(bytes)))
}

const WATERMARK_LEN: usize = 4 + 8;

/// Encodes each origin (4 bytes) and its watermark (8 bytes), big-endian.
pub(super) fn encode_watermarks(watermarks: impl Iterator<Item = (NodeId, Timestamp)>) -> Vec<u8> {
    let mark = |(origin, up_to): (NodeId, Timestamp)| {
        origin.0.to_be_bytes().into_iter().chain(up_to.0.to_be_bytes())
    };
    watermarks.flat_map(mark).collect()
}

fn decode_watermarks(row: &[u8]) -> Result<Vec<(NodeId, Timestamp)>, String> {
    if !row.len().is_multiple_of(WATERMARK_LEN) {
        return Err("the stored watermarks of a range have the wrong length".into());
    }
    let mark = |bytes: &[u8]| {
        let (origin, up_to) = bytes.split_first_chunk::<4>()?;
        let up_to = <[u8; 8]>::try_from(up_to).ok()?;
        Some((NodeId(u32::from_be_bytes(*origin)), Timestamp(u64::from_be_bytes(up_to))))
    };
    Ok(row.chunks(WATERMARK_LEN).filter_map(mark).collect())
}

#[cfg(test)]
mod tests {
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::testing::{HERE, origins, streams};
    use super::*;

    /// A client creates a keyspace and writes to it immediately.
    #[tokio::test]
    async fn a_member_counts_towards_stability_once_its_range_opens() {
        let (known, new) = (NodeId(2), NodeId(3));
        let engine = MemoryEngine::open(&MemoryDisk::new()).expect("a new store opens");
        let mut batch = Batch::new();
        batch.put(Column::Node, key::node::replica(RangeId(3)), vec![0, 0, 0, 1]);
        engine.write(batch).expect("the disk has space");
        let streams = streams(&(Arc::new(engine) as Arc<dyn Engine>));
        let open = |range, nodes: &[NodeId]| {
            streams.set_members(range, 0, nodes.iter().copied());
            streams.open_range(range, &origins(range, &[]), true);
        };
        let report = |node, shown| {
            let told =
                Report { visible: Timestamp(shown), held: Timestamp(shown), ..Report::default() };
            streams.on_report(node, told, Arc::default());
        };
        report(known, 70);
        assert_eq!(streams.stable(HERE), Timestamp::ZERO, "a replica is not open yet");
        open(RangeId(3), &[HERE, known]);
        assert_eq!(streams.stable(HERE), Timestamp(70));
        open(RangeId(5), &[new, HERE]);
        let nothing = (Timestamp::ZERO, Timestamp::ZERO);
        assert_eq!((streams.stable(HERE), streams.state().held_by_all()), nothing);
        report(new, 30);
        assert_eq!(streams.stable(HERE), Timestamp(30));
        streams.set_members(RangeId(5), 9, [HERE]);
        assert_eq!(streams.stable(HERE), Timestamp(70), "a removed member does not count");
    }

    #[test]
    fn watermarks_round_trip() {
        let watermarks = vec![(NodeId(1), Timestamp(7)), (NodeId(u32::MAX), Timestamp(u64::MAX))];
        let row = encode_watermarks(watermarks.iter().copied());
        assert_eq!(decode_watermarks(&row), Ok(watermarks));
        assert!(decode_watermarks(&row[1..]).is_err());
        assert_eq!(decode_watermarks(&[]), Ok(vec![]));
    }
}
