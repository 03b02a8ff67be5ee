//! Maps each key to the replica on this node that holds its deltas.
//!
//! ```text
//!   parent [a, z) ── split at m ──▶ parent [a, m), gap [m, z) ── the child opens ──▶ parent, child
//! ```
//!
//! A gap is brief if the parent applied the split. Otherwise it lasts until the child's snapshot arrives. The
//! unfolded deltas in a gap are unclaimed, and stay in the store. The node still sends its own deltas, but
//! reports nothing as stable, because it does not know the child's members.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use latitude_range::Delta;
use latitude_types::{Key, KeySpan, KeyspaceId, NodeId, RangeId, RoutingKey, Timestamp};

use super::{State, Streams};

/// A placeholder range for keys that have no replica on this node.
pub(super) const NOWHERE: RangeId = RangeId(u64::MAX);

/// The owner of a key span on this node.
#[derive(Clone, Debug)]
pub(super) enum Owner {
    Range(RangeId),
    Gap {
        /// The store has all of this node's own deltas above this origin timestamp.
        own_above: Option<Timestamp>,
        /// The watermarks of the range that had the keys, when it lost them.
        watermarks: Vec<(NodeId, Timestamp)>,
    },
}

impl Owner {
    pub(super) fn range(&self) -> Option<RangeId> {
        match self {
            Self::Range(range) => Some(*range),
            Self::Gap { .. } => None,
        }
    }
}

/// Stored deltas that are in no overlay, because no replica with their keys has joined the streams yet.
#[derive(Default)]
pub(super) struct Unclaimed(BTreeMap<KeyspaceId, BTreeMap<Key, Vec<Arc<Delta>>>>);

impl Unclaimed {
    pub(super) fn insert(&mut self, delta: Arc<Delta>) {
        self.0.entry(delta.keyspace).or_default().entry(delta.key.clone()).or_default().push(delta);
    }

    pub(super) fn has(&self, keyspace: KeyspaceId, key: &[u8]) -> bool {
        self.0.get(&keyspace).is_some_and(|keys| keys.contains_key(key))
    }

    pub(super) fn in_span(
        &self,
        keyspace: KeyspaceId,
        span: &KeySpan,
    ) -> impl Iterator<Item = (&Key, &Vec<Arc<Delta>>)> {
        let bounds =
            (Bound::Included(span.start()), span.end().map_or(Bound::Unbounded, Bound::Excluded));
        self.0.get(&keyspace).map(|keys| keys.range::<[u8], _>(bounds)).into_iter().flatten()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Delta>> {
        self.0.values().flat_map(BTreeMap::values).flatten()
    }

    /// The origin timestamp of an origin's last write in a span.
    pub(super) fn last_of(
        &self,
        origin: NodeId,
        keyspace: KeyspaceId,
        span: &KeySpan,
    ) -> Option<Timestamp> {
        let deltas = self.in_span(keyspace, span).flat_map(|(_, deltas)| deltas);
        let writes = deltas.filter(|delta| delta.origin == origin && !delta.is_decision());
        writes.map(|delta| delta.origin_ts).max()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(|keys| keys.is_empty())
    }

    pub(super) fn take(&mut self, keyspace: KeyspaceId, span: &KeySpan) -> Vec<Arc<Delta>> {
        let taken: Vec<_> = self.in_span(keyspace, span).map(|(key, _)| key.clone()).collect();
        let Some(keys) = self.0.get_mut(&keyspace) else { return Vec::new() };
        taken.iter().filter_map(|key| keys.remove(key)).flatten().collect()
    }
}

impl Streams {
    /// Returns the range on this node in which a request starts.
    pub(crate) fn range_at(&self, keyspace: KeyspaceId, at: RoutingKey<'_>) -> Option<RangeId> {
        self.state().owner(keyspace, at)?.range()
    }

    /// Discards gaps and unclaimed deltas, except where `may_open` expects a replica for their keys.
    pub(crate) fn give_up_all_but(&self, may_open: impl Fn(KeyspaceId, &KeySpan) -> bool) {
        let mut state = self.state();
        let State { holdings, unclaimed, row_index, .. } = &mut *state;
        let over = holdings.owners().iter().filter(|(keyspace, span, owner)| {
            owner.range().is_none() && !may_open(*keyspace, span)
        });
        let over: Vec<_> = over.map(|(keyspace, span, _)| (keyspace, span.clone())).collect();
        over.iter().for_each(|(keyspace, span)| holdings.clear_owner(*keyspace, span));
        for (keyspace, keys) in &mut unclaimed.0 {
            keys.retain(|key, deltas| {
                let stays = holdings.owners().at(*keyspace, key.as_bytes()).is_some()
                    || may_open(*keyspace, &KeySpan::of_key(key));
                if !stays {
                    deltas
                        .iter()
                        .for_each(|delta| row_index.stored(delta.origin, NOWHERE, delta.origin_ts));
                }
                stays
            });
        }
        if !over.is_empty() {
            state.count_gaps();
        }
    }
}

/// The watermarks that hold for all these owners. `None` unless they are all gaps.
fn lesser_watermarks(owners: &[&Owner]) -> Option<Vec<(NodeId, Timestamp)>> {
    let mut lesser: Option<Vec<(NodeId, Timestamp)>> = None;
    for owner in owners {
        let Owner::Gap { watermarks, .. } = owner else { return None };
        let lower = |(origin, held): (NodeId, Timestamp)| {
            watermarks
                .iter()
                .find(|(of, _)| *of == origin)
                .map(|(_, other)| (origin, held.min(*other)))
        };
        lesser = Some(lesser.map_or_else(
            || watermarks.clone(),
            |so_far| so_far.into_iter().filter_map(lower).collect(),
        ));
    }
    lesser
}

impl State {
    pub(super) fn owner(&self, keyspace: KeyspaceId, at: RoutingKey<'_>) -> Option<&Owner> {
        match at {
            RoutingKey::At(key) => self.holdings.owners().at(keyspace, key),
            RoutingKey::Below(end) => self.holdings.owners().below(keyspace, Some(end)),
            RoutingKey::Last => self.holdings.owners().below(keyspace, None),
        }
    }

    /// Returns the range that currently owns a key on this node, or [`NOWHERE`].
    pub(super) fn range_of(&self, keyspace: KeyspaceId, key: &[u8]) -> RangeId {
        self.holdings.owners().at(keyspace, key).and_then(Owner::range).unwrap_or(NOWHERE)
    }

    /// Makes `range` the owner of `span`.
    pub(super) fn claim(&mut self, range: RangeId, keyspace: KeyspaceId, span: &KeySpan) {
        // A child may open before its parent has reported the split.
        if let Some(Owner::Range(parent)) = self.holdings.owners().at(keyspace, span.start()) {
            self.shrink(*parent, span.start());
        }
        if let Some(watermarks) = self
            .holdings
            .owners()
            .covering(keyspace, span)
            .and_then(|owners| lesser_watermarks(&owners))
        {
            self.checkpoint.inherit(range, &watermarks);
        }
        let fills_gap = self.holdings.owners().overlapping(keyspace, span).next().is_some();
        self.holdings.set_owner(keyspace, span, Owner::Range(range));
        self.keys.insert(range, (keyspace, span.clone()));
        self.row_index.share(NOWHERE, range);
        if fills_gap {
            self.count_gaps();
        }
    }

    /// Moves a range's keys from `end` onwards into a gap. This must precede the range's later folds, which
    /// do not cover those keys.
    pub(super) fn shrink(&mut self, range: RangeId, end: &[u8]) {
        let Some((keyspace, span)) =
            self.keys.get_mut(&range).filter(|(_, span)| span.contains(end))
        else {
            return;
        };
        let halves = KeySpan::new(span.start(), Some(end)).zip(KeySpan::new(end, span.end()));
        let Some((parent, child)) = halves else { return };
        *span = parent;
        let keyspace = *keyspace;
        self.move_to_gap(range, keyspace, &child);
    }

    /// Moves all keys of a range that has merged into a gap.
    pub(super) fn give_up_keys(&mut self, range: RangeId) {
        if let Some((keyspace, span)) = self.keys.remove(&range) {
            self.move_to_gap(range, keyspace, &span);
        }
    }

    /// `keys` are the upper keys of the range, or all.
    fn move_to_gap(&mut self, range: RangeId, keyspace: KeyspaceId, keys: &KeySpan) {
        let own_above = self.holdings.own_above(range);
        self.holdings.set_owner(
            keyspace,
            keys,
            Owner::Gap { own_above, watermarks: self.watermarks.of_range(range).collect() },
        );
        let moved = self.overlays.get_mut(&range).map(|overlay| overlay.split_off(keys.start()));
        moved.into_iter().flatten().for_each(|delta| self.unclaimed.insert(delta));
        self.row_index.share(range, NOWHERE);
        // A refusal may have concerned the child's keys. No fold of this range would then clear it.
        self.refused_below.retain(|(_, refused), _| *refused != range);
        self.splits += 1;
        self.count_gaps();
    }

    /// Releases the keys of a replica that has left. If it never opened, its deltas stay unclaimed, because a
    /// later replica may need them.
    pub(super) fn release(&mut self, range: RangeId) {
        let Some((keyspace, span)) = self.keys.remove(&range) else { return };
        self.holdings.clear_owner(keyspace, &span);
    }

    pub(super) fn has_gaps(&self) -> bool {
        self.holdings.owners().iter().any(|(.., owner)| owner.range().is_none())
    }

    /// Treats the gaps as one range with unknown members, so that nothing is stable while a gap exists.
    pub(super) fn count_gaps(&mut self) {
        match self.has_gaps() {
            true => self.checkpoint.set_unknown(NOWHERE),
            false => self.checkpoint.leave(NOWHERE),
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_consensus::Origins;
    use latitude_rpc::pb::peer as pb;
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::super::serve_pull;
    use super::super::testing::{HERE, WritesUpTo, keyspace, origins, row, streams};
    use super::*;

    const PARENT: RangeId = RangeId(3);
    const CHILD: RangeId = RangeId(4);

    /// A node with an unfolded write of the key `k` at origin timestamp 10.
    fn node() -> Streams {
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        engine.write(row(HERE, PARENT, 10)).unwrap();
        streams(&(Arc::new(engine) as Arc<dyn Engine>))
    }

    fn base(start: &str, end: Option<&str>, folded: u64) -> Arc<Origins> {
        let span = KeySpan::new(start.as_bytes(), end.map(str::as_bytes)).unwrap();
        Arc::new(Origins { span, ..Origins::clone(&origins(PARENT, &[(HERE, folded)])) })
    }

    fn unfolded(streams: &Streams) -> [usize; 2] {
        [PARENT, CHILD].map(|range| streams.state().overlays[&range].len())
    }

    #[tokio::test]
    async fn m31_a_later_fold_of_the_parent_drops_no_delta_of_the_child() {
        for child_opens_first in [false, true] {
            let streams = node();
            streams.open_range(PARENT, &base("", None, 5), true);
            let mut steps: [&dyn Fn(); 2] =
                [&|| streams.on_folded(PARENT, &base("", Some("g"), 20)), &|| {
                    streams.open_range(CHILD, &base("g", None, 5), true)
                }];
            steps.rotate_left(child_opens_first.into());
            steps.iter().for_each(|step| step());
            assert_eq!(unfolded(&streams), [0, 1]);
            assert!(!streams.state().has_gaps());
        }
    }

    #[tokio::test]
    async fn m32_after_a_restart_a_delta_belongs_to_the_range_of_its_key() {
        let streams = node();
        streams.open_range(PARENT, &base("", Some("g"), 20), true);
        streams.open_range(CHILD, &base("g", None, 5), true);
        assert_eq!(unfolded(&streams), [0, 1]);
    }

    /// The origin may have counted this node's copy when it acknowledged the write, and then been lost.
    #[tokio::test]
    async fn after_a_restart_a_stored_delta_is_held_and_relayed_without_a_checkpoint() {
        let other = NodeId(2);
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        engine.write(row(other, PARENT, 10)).unwrap();
        let streams = streams(&(Arc::new(engine) as Arc<dyn Engine>));
        let origins = origins(PARENT, &[(HERE, 5), (other, 5)]);
        streams.open_range(CHILD, &origins, true);
        assert_eq!(streams.cut_off_origin(CHILD, &origins[1]), Timestamp(10));
        assert_eq!(
            streams.state().watermarks.stored(CHILD, other),
            Some((Timestamp(5), Timestamp(10)))
        );
    }

    #[tokio::test]
    async fn a_node_with_a_gap_sends_its_writes_and_reports_nothing_stable() {
        let (streams, whole) = (node(), base("", None, 5));
        streams.set_members(PARENT, 0, [HERE]);
        streams.open_range(PARENT, &whole, true);
        assert!(streams.stable(HERE) > Timestamp::ZERO);
        streams.on_folded(PARENT, &base("", Some("g"), 5));
        assert_eq!(streams.stable(HERE), Timestamp::ZERO);
        for (subscription, range, start, end, sent) in
            [(1, PARENT, "", None, 1), (2, CHILD, "g", None, 1), (3, PARENT, "", Some("g"), 0)]
        {
            let asked = pb::SubscribedRange {
                range_id: range.0,
                after: 5,
                keyspace_id: keyspace(PARENT).0,
                start: start.into(),
                end: end.map(Into::into),
            };
            let pull = pb::Pull { subscription, ranges: vec![asked], ..Default::default() };
            let stretch = serve_pull(&streams, NodeId(2), pull).await;
            assert_eq!((stretch.deltas.len(), stretch.refused.len()), (sent, 0), "{subscription}");
        }
        // A sequential read took its snapshot before the split, and checks the overlay after it.
        let missing = streams.missing(PARENT, &whole.span, &whole, &WritesUpTo(Timestamp(10)));
        assert_eq!(missing.unwrap().folds.of(HERE), Timestamp(10));
        streams.give_up_all_but(|_, _| false);
        assert!(streams.stable(HERE) > Timestamp::ZERO);
    }
}
