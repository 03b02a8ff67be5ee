//! Deletes folded deltas from the store.
//!
//! ```text
//!   stream of an origin, r1:  ──●────●──●─────────●──●──▶
//!                       r2:  ────●─────────●─●─────────▶
//!                               folded here │ unfolded: stays, but retains no row of another range
//!                   deleted │ retained for lagging subscribers
//! ```
//!
//! This node retains its own deltas until every subscriber has stored them, or until they exceed a size
//! limit. It retains remote deltas for [`RELAYED_MS`], to relay them. It retains nothing for a range that has
//! left the node.
//!
//! Rows are read and deleted one by one, because a lagging range may concurrently store a row inside a span.
//! Deletions leave tombstones that slow down scans, so [`RowIndex`] tracks where each range's rows begin, and
//! scans start there.
//!
//! A subscriber that requests deleted deltas is refused, and waits until its base has caught up from the log
//! (pitfall B16). That limit is tracked per range, because one range's log does not advance another range.
//! After a restart, all folded deltas count as deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use latitude_range::Delta;
use latitude_storage::{Batch, Column, key};
use latitude_types::{KeyspaceId, NodeId, RangeId, Timestamp};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::ownership::NOWHERE;
use super::{State, Streams};

/// The interval between retention passes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Folded remote deltas are retained until their origin timestamp is this old.
pub(super) const RELAYED_MS: u64 = 10_000;
/// The number of rows that a pass reads before it writes their deletions and yields.
const ROWS_MAX: usize = 1_000;

/// Deletes expired deltas until the node stops. A failed deletion, for example on a full disk, is harmless,
/// and the next pass retries it.
pub(crate) async fn run(streams: Streams) {
    loop {
        sleep(POLL_INTERVAL).await;
        let origins = streams.state().row_index.origins();
        for origin in origins {
            if let Err(error) = streams.drop_folded(origin).await {
                tracing::warn!(%origin, %error, "cannot delete folded deltas; will retry");
            }
        }
    }
}

/// The location of each stream's rows in the store.
#[derive(Default)]
pub(super) struct RowIndex {
    /// Where the rows begin, for each origin and range that may have any.
    rows: BTreeMap<(NodeId, RangeId), Rows>,
}

/// The rows of one origin in one range.
#[derive(Default)]
struct Rows {
    /// No row is below this origin timestamp.
    from: Timestamp,
    /// The lowest row stored since the last pass began. That pass may have missed it.
    stored: Option<Timestamp>,
    /// For a range that has left this node: the writer may still store queued deltas up to this timestamp.
    last: Timestamp,
}

/// The origin timestamp up to which an origin's rows in a range can be deleted.
#[derive(Clone, Copy)]
struct DropLimit {
    up_to: Timestamp,
    /// The range has left this node, or the origin has left the range. So even unfolded rows can be deleted.
    left: bool,
}

/// One scan of an origin's stream for rows to delete.
struct Pass {
    origin: NodeId,
    limits: BTreeMap<RangeId, DropLimit>,
    /// The start of the interval that remains to be scanned.
    from: Timestamp,
    /// The inclusive end of that interval.
    to: Timestamp,
}

impl RowIndex {
    /// Records that rows may appear from `from` onwards. Does nothing if the range already has rows.
    pub(super) fn expect(&mut self, origin: NodeId, range: RangeId, from: Timestamp) {
        let new = Rows { from, ..Rows::default() };
        self.rows.entry((origin, range)).or_insert(new);
    }

    /// Records a row that is readable in the store.
    pub(super) fn stored(&mut self, origin: NodeId, range: RangeId, origin_ts: Timestamp) {
        self.expect(origin, range, origin_ts);
        if let Some(rows) = self.rows.get_mut(&(origin, range)) {
            rows.from = origin_ts.min(rows.from);
            rows.stored = Some(rows.stored.map_or(origin_ts, |stored| origin_ts.min(stored)));
        }
    }

    /// Moves the rows of a range that has left this node to [`NOWHERE`]. This node may have assigned origin
    /// timestamps in it up to `last`.
    pub(super) fn leave(&mut self, own: NodeId, range: RangeId, last: Timestamp) {
        self.share(range, NOWHERE);
        self.rows.retain(|(_, of), _| *of != range);
        if let Some(rows) = self.rows.get_mut(&(own, NOWHERE)) {
            rows.last = last;
        }
    }

    /// Records that rows of `from` may belong to `to`.
    pub(super) fn share(&mut self, from: RangeId, to: RangeId) {
        let mut next = self.rows.keys().next().map(|(origin, _)| *origin);
        while let Some(origin) = next {
            if let Some(rows) = self.rows.get(&(origin, from)) {
                self.stored(origin, to, rows.from);
            }
            let later = (Bound::Excluded((origin, NOWHERE)), Bound::Unbounded);
            next = self.rows.range(later).next().map(|((origin, _), _)| *origin);
        }
    }

    fn origins(&self) -> BTreeSet<NodeId> {
        self.rows.keys().map(|(origin, _)| *origin).collect()
    }

    fn ranges_of(&self, origin: NodeId) -> impl Iterator<Item = RangeId> {
        let ranges = (origin, RangeId(0))..=(origin, RangeId(u64::MAX));
        self.rows.range(ranges).map(|((_, range), _)| *range)
    }

    /// Begins a pass over an origin's rows. `None`: no row can be deleted.
    fn begin(&mut self, origin: NodeId, mut limits: BTreeMap<RangeId, DropLimit>) -> Option<Pass> {
        let (mut from, mut to) = (None::<Timestamp>, Timestamp::ZERO);
        limits.retain(|range, DropLimit { up_to, .. }| {
            let Some(rows) = self.rows.get_mut(&(origin, *range)) else { return false };
            rows.stored = None;
            if *up_to < rows.from {
                return false;
            }
            from = Some(from.map_or(rows.from, |from| rows.from.min(from)));
            to = to.max(*up_to);
            true
        });
        Some(Pass { origin, limits, from: from?, to })
    }

    /// Completes a pass, and advances the start of each range's rows.
    fn end(&mut self, Pass { origin, limits, .. }: &Pass) {
        for (range, DropLimit { up_to, left }) in limits {
            let Some(rows) = self.rows.get_mut(&(*origin, *range)) else { continue };
            match rows.stored {
                Some(missed) => rows.from = missed.min(up_to.next()),
                None if *left && rows.last <= *up_to => {
                    self.rows.remove(&(*origin, *range));
                }
                None => rows.from = up_to.next(),
            }
        }
    }
}

impl Streams {
    /// Deletes an origin's rows that need not be retained.
    async fn drop_folded(&self, origin: NodeId) -> Result<(), String> {
        let Some(mut pass) = self.begin_pass(origin) else { return Ok(()) };
        let mut has_more = Ok(true);
        while has_more.clone()? && pass.from <= pass.to {
            self.inner.engine.block(&mut || has_more = self.drop_some(&mut pass));
            yield_now().await;
        }
        self.state().row_index.end(&pass);
        Ok(())
    }

    fn begin_pass(&self, origin: NodeId) -> Option<Pass> {
        let mut state = self.state();
        let limits = self.drop_limits(&state, origin);
        state.row_index.begin(origin, limits)
    }

    fn drop_limits(&self, state: &State, origin: NodeId) -> BTreeMap<RangeId, DropLimit> {
        let now = self.inner.clock.hybrid().peek();
        // The deltas that this node has yet to store are above D.
        let durable = state.frontier.durable();
        let (all, until) = match origin == self.inner.node {
            true if state.own_bytes > self.inner.laggards_bytes_max => (durable, durable),
            true => (durable, state.held_by_all().min(durable)),
            false => (now, Timestamp::from_ms(now.ms().saturating_sub(RELAYED_MS))),
        };
        let limit = |range| {
            let left = !state.is_here(range) || state.removed.contains(&(range, origin));
            let up_to = match left {
                true => all,
                false => state.folded_up_to(range, origin)?.min(until),
            };
            Some((range, DropLimit { up_to, left }))
        };
        state.row_index.ranges_of(origin).filter_map(limit).collect()
    }

    /// Scans up to [`ROWS_MAX`] rows and deletes the expired ones. Returns whether more rows may follow.
    fn drop_some(&self, pass: &mut Pass) -> Result<bool, String> {
        let Pass { origin, limits, from, to } = pass;
        let (mut seen, mut bytes, mut batch) = (0, 0, Batch::new());

        let span = key::stream::span(*origin, *from..=*to);
        for row in self.inner.engine.scan(Column::Stream, span.into()).take(ROWS_MAX) {
            let (row_key, row) = row.map_err(|error| error.to_string())?;
            let (_, origin_ts) =
                key::stream::decode(&row_key).ok_or("the store has a corrupt key of a delta")?;
            let (keyspace, key) = Delta::key_of(&row).map_err(|error| error.to_string())?;
            (seen, *from) = (seen + 1, origin_ts.next());
            let mut state = self.state();
            let Some(range) = state.retaining_range(keyspace, key) else { continue };
            if range == NOWHERE && !state.undeleted.is_empty() {
                // The row may belong to that replica, so a later pass returns to it.
                state.row_index.stored(*origin, NOWHERE, origin_ts);
            } else if limits.get(&range).is_some_and(|limit| origin_ts <= limit.up_to) {
                // Raise the limit before deleting, so that no sender builds a stretch with missing rows.
                state.mark_dropped(self.inner.node, *origin, range, origin_ts);
                bytes += row.len();
                batch.delete(Column::Stream, row_key);
            }
        }
        self.delete(*origin, batch, bytes).map(|()| seen == ROWS_MAX)
    }

    /// Writes a batch that deletes `bytes` of an origin's rows.
    fn delete(&self, origin: NodeId, batch: Batch, bytes: usize) -> Result<(), String> {
        if !batch.is_empty() {
            self.inner.engine.write(batch).map_err(|error| error.to_string())?;
        }
        if origin == self.inner.node {
            let mut state = self.state();
            state.own_bytes = state.own_bytes.saturating_sub(bytes);
        }
        Ok(())
    }
}

impl State {
    /// Records that an origin's rows in a range are about to be deleted up to `up_to`.
    fn mark_dropped(&mut self, own: NodeId, origin: NodeId, range: RangeId, up_to: Timestamp) {
        if origin != own {
            self.watermarks.dropped(range, origin, up_to);
        } else if range != NOWHERE {
            self.holdings.keep_own_above(range, up_to);
        }
    }

    /// Returns the range that controls the retention of a key's rows. `None`: the rows wait for a replica to
    /// claim them.
    fn retaining_range(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<RangeId> {
        match self.holdings.owners().at(keyspace, key) {
            _ if self.unclaimed.has(keyspace, key) => None,
            Some(owner) => owner.range(),
            None => Some(NOWHERE),
        }
    }

    /// Whether a range has a replica on this node, even one that failed to open. Gaps count as a replica of
    /// [`NOWHERE`].
    fn is_here(&self, range: RangeId) -> bool {
        match range {
            NOWHERE => self.has_gaps(),
            _ => self.keys.contains_key(&range),
        }
    }

    /// Returns the timestamp up to which the range's base is known to include every delta of `origin`.
    fn folded_up_to(&self, range: RangeId, origin: NodeId) -> Option<Timestamp> {
        // A folded delta has left the overlay, and an unfolded one enters the overlay before W passes it.
        let held = self.overlays.get(&range)?.first_of(origin);
        let mark = self.watermarks.of(range, origin)?;
        Some(held.map_or(mark, |held| mark.min(Timestamp(held.0 - 1))))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use std::sync::Arc;

    use latitude_storage::key::Span;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_storage::{Damage, Done, Engine, Result, Rows, Scan, SetName, Staging, View};
    use parking_lot::Mutex;

    use super::super::testing::{HERE, delta, keyspace, origins, row, rows, streams};
    use super::*;

    const OTHER: NodeId = NodeId(2);
    const A: RangeId = RangeId(3);
    const B: RangeId = RangeId(4);

    fn memory() -> MemoryEngine {
        MemoryEngine::open(&MemoryDisk::new()).expect("a new store opens")
    }

    /// An engine with a delta for each (origin, range, origin timestamp).
    fn engine(of: &[(NodeId, RangeId, u64)]) -> Arc<dyn Engine> {
        let engine = memory();
        for (origin, range, origin_ts) in of {
            engine.write(row(*origin, *range, *origin_ts)).expect("the disk has space");
        }
        Arc::new(engine)
    }

    /// Opens a range with this fold progress.
    fn open(streams: &Streams, range: RangeId, folded: &[(NodeId, u64)]) {
        streams.set_members(range, 0, [HERE, OTHER]);
        streams.open_range(range, &origins(range, folded), true);
    }

    fn at(origin_ts: u64) -> Timestamp {
        Timestamp(origin_ts)
    }

    /// An engine that writes a batch at the end of a scan, like a task that runs between the scan and its
    /// deletions.
    struct WrittenBetween {
        memory: MemoryEngine,
        write: Mutex<Option<Batch>>,
    }

    impl View for WrittenBetween {
        fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
            self.memory.get(column, key)
        }

        fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
            let rows: Vec<_> = self.memory.scan(column, scan).collect();
            if let Some(batch) = self.write.lock().take() {
                self.memory.write(batch).expect("the disk has space");
            }
            Box::new(rows.into_iter())
        }
    }

    impl Engine for WrittenBetween {
        fn write(&self, batch: Batch) -> Result<()> {
            self.memory.write(batch)
        }
        fn sync(&self) -> Result<()> {
            self.memory.sync()
        }
        fn snapshot(&self) -> Box<dyn View + '_> {
            self.memory.snapshot()
        }
        fn stage(&self, set: SetName, of: Column, spans: Vec<Span>) -> Result<Box<dyn Staging>> {
            self.memory.stage(set, of, spans)
        }
        fn staged(&self) -> Result<Vec<SetName>> {
            self.memory.staged()
        }
        fn replace(&self, set: SetName, done: Done) {
            self.memory.replace(set, done);
        }
        fn discard(&self, set: SetName) -> Result<()> {
            self.memory.discard(set)
        }
        fn reclaim(&self, column: Column, span: Span) {
            self.memory.reclaim(column, span);
        }
        fn damage(&self) -> Option<&Damage> {
            self.memory.damage()
        }
        fn durable(&self) -> u64 {
            self.memory.durable()
        }
        fn created_at(&self) -> Option<u64> {
            self.memory.created_at()
        }
        fn free_space(&self) -> Result<u64> {
            self.memory.free_space()
        }
        fn total_space(&self) -> Result<u64> {
            self.memory.total_space()
        }
        fn size_of(&self, column: Column, span: &Span) -> u64 {
            self.memory.size_of(column, span)
        }
        fn room_needed(&self) -> u64 {
            self.memory.room_needed()
        }
    }

    /// A lagging range receives a delta inside the interval that retention is deleting for another range. If
    /// it were deleted too, a restart would lose a write that was acknowledged and reported as stored.
    #[tokio::test]
    async fn a_row_of_a_lagging_range_survives_a_concurrent_pass() {
        let engine = Arc::new(WrittenBetween { memory: memory(), write: Mutex::default() });
        for origin_ts in [30, 50] {
            engine.write(row(OTHER, A, origin_ts)).expect("the disk has space");
        }
        let store = Arc::clone(&engine) as Arc<dyn Engine>;
        let streams = streams(&store);
        open(&streams, A, &[(HERE, 0), (OTHER, 60)]);
        open(&streams, B, &[(HERE, 0), (OTHER, 20)]);
        *engine.write.lock() = Some(row(OTHER, B, 40));
        streams.drop_folded(OTHER).await.expect("the store is writable");
        assert_eq!(rows(&store, OTHER), [40]);
        assert_eq!(streams.state().watermarks.stored(A, OTHER), Some((at(60), at(60))));
        assert_eq!(streams.state().watermarks.stored(B, OTHER), Some((at(20), at(20))));
    }

    #[tokio::test]
    async fn an_unfolded_delta_retains_no_row_of_another_range() {
        for origin in [OTHER, HERE] {
            let of = |range, origin_ts| (origin, range, origin_ts);
            let store = engine(&[of(A, 10), of(B, 20), of(A, 30), of(B, 40), of(B, 60)]);
            let streams = streams(&store);
            open(&streams, A, &[(HERE, 5), (OTHER, 5)]);
            open(&streams, B, &[(HERE, 50), (OTHER, 50)]);
            // No peer shares a range, so no row is retained for subscribers.
            streams.state().checkpoint.share_with([]);
            streams.drop_folded(origin).await.expect("the store is writable");
            assert_eq!(rows(&store, origin), [10, 30, 60], "{origin}");
            let kept_above = |range| streams.state().kept_above(HERE, origin, range);
            // B's limit is still its fold progress at the time it opened.
            assert_eq!((kept_above(A), kept_above(B)), (Some(at(5)), Some(at(50))), "{origin}");
            streams.on_folded(A, &origins(A, &[(HERE, 20), (OTHER, 20)]));
            streams.drop_folded(origin).await.expect("the store is writable");
            assert_eq!(rows(&store, origin), [30, 60], "{origin}");
            assert_eq!(kept_above(A), Some(at(10)), "{origin}: the last deleted row");
        }
    }

    /// Stores the rows 1 to `last` of range A, as a running node does.
    fn stream(streams: &Streams, origin: NodeId, last: u64) {
        let (mut state, mut batch) = (streams.state(), Batch::new());
        for delta in (1..=last).map(|origin_ts| delta(origin, A, origin_ts)) {
            let row = delta.encode();
            state.own_bytes += if origin == HERE { row.len() } else { 0 };
            batch.put(Column::Stream, key::stream::delta(origin, delta.origin_ts), row);
            state.row_index.stored(origin, A, delta.origin_ts);
        }
        streams.inner.engine.write(batch).unwrap();
    }

    #[tokio::test]
    async fn folded_rows_are_dropped_in_several_steps() {
        let last = 2 * ROWS_MAX as u64 + 10;
        for origin in [OTHER, HERE] {
            let store = engine(&[]);
            let streams = streams(&store);
            open(&streams, A, &[(origin, 0)]);
            streams.state().checkpoint.share_with([]);
            stream(&streams, origin, last);
            for folded in [last - 5, last] {
                streams.on_folded(A, &origins(A, &[(origin, folded)]));
                streams.drop_folded(origin).await.unwrap();
                assert_eq!(rows(&store, origin), Vec::from_iter(folded + 1..=last));
                assert_eq!(streams.state().kept_above(HERE, origin, A), Some(at(folded)));
            }
            assert_eq!(streams.state().own_bytes, 0);
        }
    }

    #[tokio::test]
    async fn a_fold_of_the_parent_drops_no_row_of_the_child() {
        let store = engine(&[]);
        let streams = streams(&store);
        open(&streams, A, &[(OTHER, 0)]);
        stream(&streams, OTHER, 9);
        streams.state().shrink(A, b"k");
        streams.on_folded(A, &origins(A, &[(OTHER, 9)]));
        streams.drop_folded(OTHER).await.unwrap();
        assert_eq!(rows(&store, OTHER).len(), 9);
    }

    /// A node restarts before it has deleted all rows of a dropped keyspace.
    #[tokio::test]
    async fn all_rows_of_a_range_that_has_left_are_dropped() {
        let (gone, not_yet) = (RangeId(7), RangeId(8));
        for origin in [OTHER, HERE] {
            let of = |range, origin_ts| (origin, range, origin_ts);
            let store = engine(&[of(gone, 10), of(A, 20), of(B, 30), of(not_yet, 40)]);
            let streams = streams(&store);
            open(&streams, A, &[(HERE, 5), (OTHER, 5)]);
            let drop_folded = async || {
                streams.drop_folded(origin).await.expect("the store is writable");
                rows(&store, origin)
            };
            assert_eq!(drop_folded().await, [10, 20, 30, 40], "any range may still open");
            streams.give_up_all_but(|of, _| of != keyspace(gone));
            assert_eq!(drop_folded().await, [20, 30, 40]);
            // B never opened, and A did.
            streams.close_range(B);
            streams.give_up_all_but(|of, _| [keyspace(A), keyspace(not_yet)].contains(&of));
            streams.close_range(A);
            streams.on_deleted(B);
            assert_eq!(drop_folded().await, [20, 30, 40], "A would open again after a crash");
            streams.on_deleted(A);
            assert_eq!(drop_folded().await, [40]);
            assert!(!streams.state().holdings.has_own());
            let known: Vec<_> = streams.state().row_index.ranges_of(origin).collect();
            assert_eq!(known, []);
            assert!(streams.state().unclaimed.has(keyspace(not_yet), b"k"));
        }
    }

    /// A row is stored after the pass has scanned its timestamp.
    #[test]
    fn the_next_pass_finds_a_missed_row() {
        let limits = |up_to| BTreeMap::from([(A, DropLimit { up_to: at(up_to), left: false })]);
        let mut row_index = RowIndex::default();
        row_index.stored(OTHER, A, at(10));
        let pass = row_index.begin(OTHER, limits(30)).expect("there is a row");
        assert_eq!((pass.from, pass.to), (at(10), at(30)));
        row_index.stored(OTHER, A, at(25));
        row_index.end(&pass);
        let pass = row_index.begin(OTHER, limits(40)).expect("there is a row");
        assert_eq!((pass.from, pass.to), (at(25), at(40)));
        row_index.end(&pass);
        assert!(row_index.begin(OTHER, limits(40)).is_none(), "all rows were scanned");
        assert_eq!(row_index.begin(OTHER, limits(50)).map(|pass| pass.from), Some(at(41)));
        assert!(row_index.begin(OTHER, BTreeMap::new()).is_none());
        // A row stored between passes may be below the start of the next pass.
        row_index.stored(OTHER, A, at(35));
        assert_eq!(row_index.begin(OTHER, limits(40)).map(|pass| pass.from), Some(at(35)));
    }
}
