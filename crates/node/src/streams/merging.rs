//! The streams of two ranges that merge. No origin stops accepting local writes for it.
//!
//! ```text
//!   stream of o:   ──────F──────────●(left)────●(right)────W──▶     the same F and the same stretches in both halves
//! ```
//!
//! The merged range has one F and one W for each origin. So the leader folds both halves equally far, and each member
//! receives a stream for both or for neither. After a restart, the last stored delta counts as a watermark: a delta of one
//! half at 20 would otherwise hide a missing one of the other at 15, which no fold would ever include.

use std::collections::BTreeSet;
use std::sync::Arc;

use latitude_consensus::Origins;
use latitude_probe::InjectedBug;
use latitude_range::{FoldCursor, Freeze, Segment};
use latitude_storage::{Batch, Column, key};
use latitude_types::{NodeId, OriginTimestamps, RangeId, Timestamp};

use super::checkpoint::encode_watermarks;
use super::{State, Streams};
use crate::replica::handle::Replica;

/// The most bytes of deltas that one half may have to fold before its freeze.
const FOLD_BYTES_MAX: usize = 1 << 20;

impl Streams {
    /// Passes `queue` the index of each half, and the segments that bring both to the same F. This node must lead both.
    ///
    /// `queue` runs under the lock from which the folder takes its watermarks. So a fold that goes further is queued behind
    /// everything that it proposes.
    pub(crate) fn fold_equally<T>(
        &self,
        halves: &[Replica; 2],
        mut queue: impl FnMut(usize, Vec<Segment>) -> T,
    ) -> Result<[T; 2], &'static str> {
        self.advance_frontier();
        let state = self.state();
        let bases = halves.each_ref().map(|half| Arc::clone(&half.group.origins().borrow()));
        let mut ends = OriginTimestamps::default();
        for origin in bases.iter().flat_map(|base| base.iter()) {
            let end = match origin.node == self.inner.node {
                true => Some(state.frontier.durable()),
                false => state.lesser_watermark(halves.each_ref().map(Replica::id), origin.node),
            };
            let end =
                end.filter(|end| *end >= origin.folded || InjectedBug::MergeUnequalFolds.is_on());
            ends.advance(origin.node, end.ok_or("their leader lacks local writes of one of them")?);
        }
        let segments = [0, 1].map(|at| {
            let Some(overlay) = state.overlays.get(&halves[at].id()) else { return Vec::new() };
            let (base, end) = (&bases[at], |origin| Some(ends.of(origin)));
            FoldCursor::default().next(base, &base.span, overlay, end, &ends, FOLD_BYTES_MAX)
        });
        if segments
            .iter()
            .any(|of_half| of_half.iter().map(Segment::size).sum::<usize>() >= FOLD_BYTES_MAX)
        {
            return Err("they have too many local writes that are not folded yet");
        }
        let [left, right] = segments;
        let right = if InjectedBug::MergeUnequalFolds.is_on() { Vec::new() } else { right };
        Ok([queue(0, left), queue(1, right)])
    }

    /// Records the ranges of the next subscription to an origin. Moves a frozen range whose partner is missing to `skipped`.
    pub(super) fn begin_subscription(
        &self,
        origin: NodeId,
        ranges: &mut BTreeSet<RangeId>,
        skipped: &mut BTreeSet<RangeId>,
    ) {
        let mut state = self.state();
        let is_alone = |range: &&RangeId| {
            let freeze = state.folded.get(range).and_then(|origins| origins.merging?.freeze());
            freeze.is_some_and(|freeze| !ranges.contains(&freeze.partner_of(**range)))
        };
        let alone: Vec<_> = ranges.iter().filter(is_alone).copied().collect();
        for range in alone.into_iter().filter(|_| !InjectedBug::MergeUnequalStreams.is_on()) {
            ranges.remove(&range);
            skipped.insert(range);
        }
        state.subscribed.insert(origin, ranges.clone());
    }

    /// An origin whose stream may be stored further for one half of a frozen pair than the other has it. Once there is none,
    /// there will be none until the freeze ends.
    pub(crate) fn uneven_origin(
        &self,
        halves: [RangeId; 2],
    ) -> Result<Option<NodeId>, &'static str> {
        if !halves.iter().all(|half| self.is_ready(*half)) {
            return Err("one of its replicas is not ready");
        }
        let state = self.state();
        let is_uneven = |origin: &NodeId| {
            let [has_left, has_right] = halves
                .map(|half| state.subscribed.get(origin).is_some_and(|of| of.contains(&half)));
            let lesser = state.lesser_watermark(halves, *origin).unwrap_or_default();
            let mut overlays = halves.iter().filter_map(|half| state.overlays.get(half));
            has_left != has_right
                || overlays.any(|overlay| {
                    overlay.of_origin(*origin, lesser, Timestamp::MAX).next().is_some()
                })
        };
        let origins = state.watermarks.of_range(halves[0]).map(|(origin, _)| origin);
        let mut remote = origins.filter(|origin| {
            *origin != self.inner.node && !InjectedBug::MergeUnequalStreams.is_on()
        });
        Ok(remote.find(is_uneven))
    }

    /// Adds the watermarks of a merged range to the batch of its birth. They cover the V that this node has reported.
    pub(crate) fn stage_merged_watermarks(&self, freeze: &Freeze, batch: &mut Batch) {
        let (state, halves) = (self.state(), [freeze.left, freeze.right]);
        let origins = state.watermarks.of_range(freeze.left).map(|(origin, _)| origin);
        let lesser =
            origins.filter_map(|origin| Some((origin, state.lesser_watermark(halves, origin)?)));
        batch.put(Column::Node, key::node::watermarks(freeze.into), encode_watermarks(lesser));
        halves.iter().for_each(|half| batch.delete(Column::Node, key::node::watermarks(*half)));
    }

    /// Gives the deltas and watermarks of two halves to their merged range, and calls `publish`. All that happens under one
    /// lock, so V never passes the new range's W, and every request finds a replica.
    pub(crate) fn open_merged(
        &self,
        halves: [RangeId; 2],
        range: RangeId,
        origins: &Arc<Origins>,
        publish: impl FnOnce(),
    ) {
        let mut state = self.state();
        for half in halves {
            self.leave_gap(&mut state, half);
            state.undeleted.remove(&half);
        }
        self.open_in(&mut state, range, origins, true);
        self.publish_has_deltas(&state);
        publish();
        drop(state);
        halves.into_iter().for_each(|half| self.delete_watermarks(half));
    }

    /// Like [`Self::close_range`], for a half whose deltas wait for the merged range.
    pub(crate) fn close_into_gap(&self, range: RangeId) {
        self.leave_gap(&mut self.state(), range);
        self.delete_watermarks(range);
        self.notify();
    }

    fn leave_gap(&self, state: &mut State, half: RangeId) {
        state.give_up_keys(half);
        self.close_in(state, half);
        // The merged range has the earlier of two admissions. A node that still has the half with the later one would take
        // that as proof that this node has not written to its keys.
        if !InjectedBug::MergeKeepsAdmission.is_on() {
            state.own_admission = state.own_admission.max(self.inner.clock.hybrid().peek());
        }
    }
}

impl State {
    fn lesser_watermark(&self, [left, right]: [RangeId; 2], origin: NodeId) -> Option<Timestamp> {
        self.watermarks.of(left, origin).min(self.watermarks.of(right, origin))
    }
}

#[cfg(test)]
mod tests {
    use latitude_range::{Delta, Merging};
    use latitude_rpc::pb::peer as pb;
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_types::{Epoch, Key, KeySpan};

    use super::*;
    use crate::streams::testing::{HERE, delta, origins, streams_with};

    const LEFT: RangeId = RangeId(4);
    const RIGHT: RangeId = RangeId(5);
    const HALVES: [RangeId; 2] = [LEFT, RIGHT];
    const MERGED: RangeId = RangeId(6);
    const OTHER: NodeId = NodeId(2);
    const FREEZE: Freeze = Freeze {
        into: MERGED,
        left: LEFT,
        right: RIGHT,
        epoch: Epoch(2),
        members_at: 0,
        directory_version: 1,
    };

    fn base(range: RangeId, merging: Option<Merging>) -> Arc<Origins> {
        let span = match range {
            LEFT => KeySpan::new(b"", Some(b"m")),
            RIGHT => KeySpan::new(b"m", None),
            _ => Some(KeySpan::all()),
        };
        let base = Origins::clone(&origins(LEFT, &[(HERE, 10), (OTHER, 10)]));
        Arc::new(Origins {
            at: base.at + u64::from(merging.is_some()),
            span: span.unwrap(),
            merging,
            ..base
        })
    }

    fn open_halves() -> Streams {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let (committer, commit) = latitude_consensus::Committer::new(
            latitude_consensus::FlushInline(Arc::clone(&engine)),
        );
        tokio::spawn(commit);
        let streams = streams_with(&engine, committer);
        HALVES.into_iter().for_each(|half| streams.open_range(half, &base(half, None), true));
        streams
    }

    fn freeze(streams: &Streams) {
        HALVES
            .into_iter()
            .for_each(|half| streams.on_folded(half, &base(half, Some(Merging::Frozen(FREEZE)))));
    }

    /// Subscribes for some ranges, and receives a stretch up to 20. The origin has written `x` at 15 and `a` at 20.
    async fn receive(streams: &Streams, ranges: &[RangeId]) {
        let mut ranges = BTreeSet::from_iter(ranges.iter().copied());
        streams.begin_subscription(OTHER, &mut ranges, &mut BTreeSet::new());
        let written = [(RIGHT, b"x", 15), (LEFT, b"a", 20)]
            .into_iter()
            .filter(|(range, ..)| ranges.contains(range));
        let deltas = written.map(|(_, key, at)| {
            Delta { key: Key::new(key).unwrap(), ..delta(OTHER, LEFT, at) }.encode()
        });
        let stretch =
            pb::Stretch { from: 10, to: 20, deltas: deltas.collect(), ..pb::Stretch::default() };
        streams.receive_stretch(OTHER, OTHER, &ranges, &stretch).await.unwrap();
    }

    /// The watermark of the merged range, and its number of deltas.
    fn merge(streams: &Streams) -> (u64, usize) {
        streams.open_merged(HALVES, MERGED, &base(MERGED, None), || {});
        let state = streams.state();
        (state.watermarks.of(MERGED, OTHER).unwrap().0, state.overlays[&MERGED].len())
    }

    #[tokio::test]
    async fn a_member_confirms_only_once_both_halves_have_the_stream_equally_far() {
        let streams = open_halves();
        receive(&streams, &[LEFT]).await;
        freeze(&streams);
        assert_eq!(streams.uneven_origin(HALVES), Ok(Some(OTHER)));
        receive(&streams, &[]).await;
        assert_eq!(streams.uneven_origin(HALVES), Ok(Some(OTHER)));
        receive(&streams, &HALVES).await;
        assert_eq!(streams.uneven_origin(HALVES), Ok(None));
        assert_eq!(merge(&streams), (20, 2));
    }

    #[tokio::test]
    async fn a_frozen_half_receives_no_stream_without_its_partner() {
        let streams = open_halves();
        freeze(&streams);
        assert_eq!(streams.uneven_origin(HALVES), Ok(None));
        receive(&streams, &[LEFT]).await;
        assert_eq!(merge(&streams), (10, 0), "a watermark of 20 would hide the write at 15");
    }

    #[tokio::test]
    async fn after_a_merge_an_origin_does_not_claim_that_a_later_admission_is_unused() {
        let streams = open_halves();
        streams.state().own_admission = Timestamp(1);
        merge(&streams);
        assert!(
            streams.used_admissions(HERE, Timestamp::MAX).latest
                >= streams.inner.clock.hybrid().peek()
        );
    }
}
