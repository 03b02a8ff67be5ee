//! How far this node stands with the streams it follows, noted durably and told to their origins; and what of each
//! stream every node shows.
//!
//! ```text
//!   W, V ─▶ noted: rows, synced ─▶ told with each pull ─▶ origin: least of all followers = Stable ─▶ with each stretch
//!              │                                                                                       │
//!              └─ after a restart: W is there again, and no session             tokens and pasts drop ◀─┘
//!                 is served below V as it was told                              what is at or below it
//! ```
//!
//! How far logs are applied is noted with it, and told in the same way (`logs`).
//!
//! A token that does not name what is stable relies on every node: so what was told of V holds over restarts. That
//! is kept by refusing, or letting wait, causal requests of sessions until streams are there again as far as noted.
//! W is noted beside it, so that this needs no other node. What is told lags behind by a second; nothing waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_storage::{Batch, Column, Engine, key};
use latitude_streams::{Members, Spans, Told};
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

/// How often it is looked whether there is something new to note.
const NOTE_EVERY: Duration = Duration::from_secs(1);

/// How far a node stands, as its store says, and what it knows of others.
pub(super) struct Standing {
    /// V of each origin, as noted. No session is served below it.
    noted: OriginTimestamps,
    /// The highest origin timestamp of a delta of each origin that came, by the stream or by the log.
    heard: BTreeMap<NodeId, Timestamp>,
    /// The ranges whose marks have risen over a delta since they were noted.
    risen: BTreeSet<RangeId>,
    /// W as the store had it at the start, of ranges that are not open yet.
    former: BTreeMap<RangeId, Vec<(NodeId, Timestamp)>>,
    /// Every node shows each of these streams up to there.
    stable: OriginTimestamps,
    /// The members of the ranges here in which there can be local writes.
    pub(super) members: Members,
    /// The other nodes among them; `None` while those of some range are unknown.
    sharers: Option<BTreeSet<NodeId>>,
    /// Nodes that have left for ever. They serve no session, so they do not count even while they are members.
    gone: BTreeSet<NodeId>,
    /// How far logs are applied, here and elsewhere.
    pub(super) logs: Logs,
}

impl Standing {
    pub(super) fn load(engine: &dyn Engine, here: NodeId) -> Result<Self, String> {
        let mut standing = Self {
            noted: OriginTimestamps::default(),
            heard: BTreeMap::new(),
            risen: BTreeSet::new(),
            former: BTreeMap::new(),
            stable: OriginTimestamps::default(),
            members: Members::new(here),
            sharers: None,
            gone: BTreeSet::new(),
            logs: Logs::load(engine)?,
        };
        let rows = |span: key::Span| engine.scan(Column::Node, span.into());
        for row in rows(key::node::visibles()) {
            let (row_key, row) = row.map_err(|error| error.to_string())?;
            let origin = key::node::decode_visible(&row_key).ok_or("a damaged key of an origin")?;
            standing.noted.raise(origin, position(&row)?);
        }
        for row in rows(key::node::all_marks()) {
            let (row_key, row) = row.map_err(|error| error.to_string())?;
            let range = key::node::decode_marks(&row_key).ok_or("a damaged key of watermarks")?;
            standing.former.insert(range, decode_marks(&row)?);
        }
        for row in rows(key::node::replicas()) {
            let (row_key, _) = row.map_err(|error| error.to_string())?;
            let range = key::node::decode_replica(&row_key).ok_or("a damaged key of a replica")?;
            if range != RangeId::META {
                standing.members.expect(range);
            }
        }
        standing.sharers = standing.members.sharers(|_| true);
        Ok(standing)
    }

    /// The nodes whose reports decide what is stable; `None` while some are unknown.
    fn counted(&self) -> Option<impl Iterator<Item = NodeId>> {
        Some(self.sharers.as_ref()?.difference(&self.gone).copied())
    }

    /// A delta of another node came.
    pub(super) fn hear(&mut self, range: RangeId, origin: NodeId, position: Timestamp) {
        let heard = self.heard.entry(origin).or_default();
        if position > *heard {
            *heard = position;
        }
        self.risen.insert(range);
    }

    /// The members of a range are not known here.
    pub(super) fn expect(&mut self, range: RangeId) {
        self.members.expect(range);
        self.logs.conclude_again();
        self.sharers = None;
    }

    /// A child begins with the marks that its parent had for its keys.
    pub(super) fn inherit(&mut self, child: RangeId, marks: &[(NodeId, Timestamp)]) {
        self.former.entry(child).or_default().extend(marks);
        self.risen.insert(child);
    }

    /// The replica of a range has left this node.
    pub(super) fn leave(&mut self, range: RangeId) {
        self.members.forget(range);
        self.logs.conclude_again();
        self.sharers = self.members.sharers(|_| true);
    }

    /// Only these share a range with this node.
    #[cfg(test)]
    pub(super) fn share_with(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.sharers = Some(nodes.into_iter().collect());
    }

    /// W of a range, as noted by an earlier incarnation of this node.
    pub(super) fn take_former(&mut self, range: RangeId) -> Vec<(NodeId, Timestamp)> {
        self.former.remove(&range).unwrap_or_default()
    }
}

/// Notes and tells how far this node stands, for as long as it runs.
pub(crate) async fn keep(streams: Streams, replicas: Arc<Replicas>) {
    let mut visits = Visits::default();
    loop {
        sleep(NOTE_EVERY).await;
        let directory = replicas.cluster.catalog.current();
        streams.state().standing.gone.extend(directory.gone_nodes().map(|node| node.id));
        let shares = |handle: &Replica| handle.has_streams() && handle.replica_count() > 1;
        let here = visits.next(&replicas).into_iter().filter(shares);
        let logs = here.map(|handle| (handle.id(), handle.group.applied_position().1)).collect();
        // What cannot be noted now is not told yet.
        if let Err(error) = streams.note(logs).await {
            tracing::warn!(%error, "how far local writes of other nodes are held cannot be noted");
            visits = Visits::default();
        }
        streams.conclude_applied(&directory);
    }
}

impl Streams {
    /// The log of a range, as applied here up to this index at least, names these members: they count from now on in
    /// what is said to be everywhere. Only for ranges in which there can be local writes.
    pub(crate) fn know_members(
        &self,
        range: RangeId,
        at: u64,
        nodes: impl IntoIterator<Item = NodeId>,
    ) {
        let Standing { members, sharers, logs, .. } = &mut self.state().standing;
        logs.conclude_again();
        if members.applied(range, at, nodes) {
            *sharers = members.sharers(|_| true);
        }
    }

    /// Who the members of a range are is not known here yet.
    pub(crate) fn expect_members(&self, range: RangeId) {
        let standing = &mut self.state().standing;
        if standing.members.of(range).is_none() {
            standing.expect(range);
        }
    }

    /// There are no local writes in a range: its members share nothing.
    pub(crate) fn expect_no_streams(&self, range: RangeId) {
        self.state().standing.leave(range);
    }

    /// Notes what is new, and tells it from then on.
    async fn note(&self, logs: BTreeMap<RangeId, CommitTimestamp>) -> Result<(), Error> {
        let (shown, risen, logs, batch) = {
            let mut state = self.state();
            let state = &mut *state;
            let Standing { noted, heard, risen, .. } = &mut state.standing;
            let visible = &state.visible;
            heard.retain(|origin, position| *position > noted.of(*origin));
            let shown: Vec<_> = heard
                .keys()
                .map(|origin| (*origin, visible.of(*origin)))
                .filter(|(origin, shown)| *shown > noted.of(*origin))
                .collect();
            let mut risen = std::mem::take(risen);
            // Every range of these origins, also those without news: after a restart each must reach what is told.
            let is_told = |origin: NodeId| shown.iter().any(|(told, _)| *told == origin);
            let of_told =
                |range: &&RangeId| state.marks.of_range(**range).any(|(origin, _)| is_told(origin));
            if !shown.is_empty() {
                risen.extend(state.overlays.keys().filter(of_told).copied());
            }
            let logs = state.standing.logs.news(logs);
            if shown.is_empty() && risen.is_empty() && logs.is_empty() {
                return Ok(());
            }
            let mut batch = Batch::new();
            applied::write(&mut batch, &logs);
            for (origin, shown) in &shown {
                let row = shown.0.to_be_bytes().to_vec();
                batch.put(Column::Node, key::node::visible(*origin), row);
            }
            for range in &risen {
                let marks = encode_marks(state.marks.of_range(*range));
                batch.put(Column::Node, key::node::marks(*range), marks);
            }
            (shown, risen, logs, batch)
        };
        self.store(batch).await?;
        let mut state = self.state();
        for (origin, shown) in shown {
            state.standing.noted.raise(origin, shown);
        }
        state.standing.logs.noted(logs);
        // A node that has left must not be found again with its earlier marks.
        let gone: Vec<_> =
            risen.into_iter().filter(|range| !state.overlays.contains_key(range)).collect();
        drop(state);
        gone.into_iter().for_each(|range| self.forget_marks(range));
        Ok(())
    }

    /// A range has left this node, and what was noted of it goes before any of its deltas does.
    pub(super) fn forget_marks(&self, range: RangeId) {
        let mut batch = Batch::new();
        batch.delete(Column::Node, key::node::marks(range));
        if let Err(error) = self.inner.engine.write(batch) {
            tracing::warn!(%range, %error, "noted watermarks of a range cannot be dropped");
        }
    }

    /// What a session follows here of other nodes: what it says, and what it need not say because this node has told
    /// that it shows it.
    pub(super) fn with_unsaid(&self, seen: &OriginTimestamps) -> OriginTimestamps {
        let mut all = seen.clone();
        let state = self.state();
        all.join(&state.standing.noted);
        all.join(&state.standing.stable);
        all
    }

    /// The same and, of this node's own stream, everything. For what ends all that its session has seen: shown
    /// everywhere is not folded.
    pub(crate) fn all_it_may_have_seen(&self, seen: &OriginTimestamps) -> OriginTimestamps {
        let mut all = self.with_unsaid(seen);
        all.raise(self.inner.node, self.state().frontier_of_writes());
        all
    }

    /// A node reports how far it holds this node's stream.
    pub(crate) fn told(&self) -> watch::Receiver<()> {
        self.inner.told.subscribe()
    }

    /// The nodes known to have a local write on disk: of another origin's, it and this node; of this node's own, it
    /// and those who have told so.
    pub(crate) fn holders(
        &self,
        keyspace: KeyspaceId,
        key: &[u8],
        origin: NodeId,
        position: Timestamp,
    ) -> Vec<NodeId> {
        let here = self.inner.node;
        let mut holders = BTreeSet::from([here, origin]);
        if origin == here {
            let state = self.state();
            for (node, keys) in &state.followed {
                // That node may have applied more or fewer splits than this one.
                let Some(range) = keys.at(keyspace, key) else { continue };
                holders.extend(
                    state.followers.holders(*range, position).find(|holder| holder == node),
                );
            }
        }
        holders.into_iter().collect()
    }

    /// A node has told how far it stands with this node's stream.
    pub(super) fn hear(&self, from: NodeId, told: Told, keys: Arc<Spans<RangeId>>) {
        let mut state = self.state();
        state.followers.hear(from, told);
        state.followed.insert(from, keys);
        drop(state);
        self.inner.told.send_replace(());
    }

    /// How far every node shows a stream, as far as is known here.
    pub(crate) fn stable(&self, origin: NodeId) -> Timestamp {
        let state = self.state();
        if origin != self.inner.node {
            return state.standing.stable.of(origin);
        }
        let shown = state.standing.counted().map(|nodes| state.followers.stable(nodes));
        shown.unwrap_or_default().min(state.visible.of(origin))
    }

    /// The same of all streams.
    pub(crate) fn all_stable(&self) -> OriginTimestamps {
        let mut stable = self.state().standing.stable.clone();
        stable.raise(self.inner.node, self.stable(self.inner.node));
        stable
    }

    /// An origin says, or a relay of its stream, that every node shows it up to here.
    pub(super) fn learn_stable(&self, origin: NodeId, up_to: Timestamp) {
        self.state().standing.stable.raise(origin, up_to);
    }

    /// What to tell an origin: how far its stream is held in these ranges, and shown as noted.
    pub(super) fn to_tell(
        &self,
        origin: NodeId,
        ranges: &BTreeSet<RangeId>,
    ) -> (Timestamp, Timestamp) {
        let state = self.state();
        (state.marks.least_in(ranges, origin).unwrap_or_default(), state.standing.noted.of(origin))
    }
}

impl State {
    /// How far all followers of this node's stream hold it.
    pub(super) fn held_by_all(&self) -> Timestamp {
        match self.standing.counted() {
            Some(nodes) => self.followers.held_by_all(nodes),
            None => Timestamp::ZERO,
        }
    }
}

fn position(row: &[u8]) -> Result<Timestamp, String> {
    let bytes = <[u8; 8]>::try_from(row).map_err(|_| "a position of the wrong length")?;
    Ok(Timestamp(u64::from_be_bytes(bytes)))
}

const MARK_LEN: usize = 4 + 8;

/// Each origin and its mark, 4 and 8 bytes, big-endian.
fn encode_marks(marks: impl Iterator<Item = (NodeId, Timestamp)>) -> Vec<u8> {
    let mark = |(origin, up_to): (NodeId, Timestamp)| {
        origin.0.to_be_bytes().into_iter().chain(up_to.0.to_be_bytes())
    };
    marks.flat_map(mark).collect()
}

fn decode_marks(row: &[u8]) -> Result<Vec<(NodeId, Timestamp)>, String> {
    if !row.len().is_multiple_of(MARK_LEN) {
        return Err("watermarks of the wrong length".into());
    }
    let mark = |bytes: &[u8]| {
        let (origin, up_to) = bytes.split_first_chunk::<4>()?;
        let up_to = <[u8; 8]>::try_from(up_to).ok()?;
        Some((NodeId(u32::from_be_bytes(*origin)), Timestamp(u64::from_be_bytes(up_to))))
    };
    Ok(row.chunks(MARK_LEN).filter_map(mark).collect())
}

#[cfg(test)]
mod tests {
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::testing::{HERE, origins, streams};
    use super::*;

    /// A keyspace is created, and written to at once.
    #[tokio::test]
    async fn a_node_counts_from_when_a_range_that_names_it_opens() {
        let (known, new) = (NodeId(2), NodeId(3));
        let engine = MemoryEngine::open(&MemoryDisk::new()).expect("it is new");
        let mut batch = Batch::new();
        batch.put(Column::Node, key::node::replica(RangeId(3)), vec![0, 0, 0, 1]);
        engine.write(batch).expect("there is room");
        let streams = streams(&(Arc::new(engine) as Arc<dyn Engine>));
        let open = |range, nodes: &[NodeId]| {
            streams.know_members(range, 0, nodes.iter().copied());
            streams.open_range(range, &origins(range, &[]), true);
        };
        let hear = |node, shown| {
            let told = Told { shown: Timestamp(shown), held: Timestamp(shown), ..Told::default() };
            streams.hear(node, told, Arc::default());
        };
        hear(known, 70);
        assert_eq!(streams.stable(HERE), Timestamp::ZERO, "a replica is not open yet");
        open(RangeId(3), &[HERE, known]);
        assert_eq!(streams.stable(HERE), Timestamp(70));
        open(RangeId(5), &[new, HERE]);
        let nothing = (Timestamp::ZERO, Timestamp::ZERO);
        assert_eq!((streams.stable(HERE), streams.state().held_by_all()), nothing);
        hear(new, 30);
        assert_eq!(streams.stable(HERE), Timestamp(30));
        streams.know_members(RangeId(5), 9, [HERE]);
        assert_eq!(streams.stable(HERE), Timestamp(70), "it is no member any more");
    }

    #[test]
    fn watermarks_are_read_back() {
        let marks = vec![(NodeId(1), Timestamp(7)), (NodeId(u32::MAX), Timestamp(u64::MAX))];
        let row = encode_marks(marks.iter().copied());
        assert_eq!(decode_marks(&row), Ok(marks));
        assert!(decode_marks(&row[1..]).is_err());
        assert_eq!(decode_marks(&[]), Ok(vec![]));
    }
}
