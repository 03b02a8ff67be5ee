//! The deltas of one range that a replica holds and its base does not include.
//!
//! ```text
//!   key ──▶ deltas of the key         what a local read merges with the base
//!   origin ─▶ position ─▶ delta       what the leader folds, in order
//! ```
//!
//! It is in memory: a quota bounds it, and its deltas are durable elsewhere (in the column `Stream`). A
//! reader first reads the overlay and then takes its snapshot of the base, and a delta is removed here only
//! after the batch that folds it can be read. So a delta is always in at least one of them, and it is counted
//! once, because a reader leaves out what its snapshot has folded.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::Arc;

use latitude_types::{Key, KeySpan, NodeId, OperationId, Timestamp};

use crate::delta::Delta;
use crate::meta::Origin;

/// For each origin the number of deltas, and their highest origin timestamp.
pub type Unfolded = BTreeMap<NodeId, (usize, Timestamp)>;

/// The deltas that a read merges with the base.
#[derive(Clone, Debug, Default)]
pub struct Shown(BTreeMap<Key, Vec<Arc<Delta>>>);

impl Shown {
    /// The deltas of one key.
    pub(crate) fn of_key(&self, key: &Key) -> &[Arc<Delta>] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    /// The keys with deltas, in order.
    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &Key> {
        self.0.keys()
    }

    /// The deltas that a base with these origins has not folded: their number and highest origin timestamp by origin.
    pub fn unfolded(&self, origins: &[Origin]) -> Unfolded {
        let mut unfolded = Unfolded::new();
        self.0.keys().for_each(|key| self.count_unfolded(key, origins, &mut unfolded));
        unfolded
    }

    /// Counts the deltas of one key.
    pub(crate) fn count_unfolded(&self, key: &Key, origins: &[Origin], into: &mut Unfolded) {
        for delta in self.of_key(key).iter().filter(|delta| !is_folded(delta, origins)) {
            let (count, highest) = into.entry(delta.origin).or_insert((0, Timestamp::ZERO));
            *count += 1;
            *highest = delta.position.max(*highest);
        }
    }
}

/// Whether a base has a delta, or will never have it: deltas of a node that is no origin do not count.
pub(crate) fn is_folded(delta: &Delta, origins: &[Origin]) -> bool {
    origins
        .iter()
        .find(|origin| origin.node == delta.origin)
        .is_none_or(|origin| delta.position <= origin.folded)
}

/// Unfolded deltas of one range.
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    by_key: BTreeMap<Key, BTreeMap<(NodeId, Timestamp), Arc<Delta>>>,
    by_origin: BTreeMap<NodeId, BTreeMap<Timestamp, Arc<Delta>>>,
    /// The first copy that arrived of each write.
    by_id: BTreeMap<OperationId, Arc<Delta>>,
    /// For each origin, the origin timestamp up to which deltas have been dropped as folded.
    dropped: BTreeMap<NodeId, Timestamp>,
    bytes: usize,
}

impl Overlay {
    /// Adds a delta. Returns `false` if it is there already.
    pub fn insert(&mut self, delta: Arc<Delta>) -> bool {
        let of_origin = self.by_origin.entry(delta.origin).or_default();
        let Entry::Vacant(place) = of_origin.entry(delta.position) else { return false };
        place.insert(Arc::clone(&delta));
        self.bytes += delta.size();
        self.by_id.entry(delta.id).or_insert_with(|| Arc::clone(&delta));
        let of_key = self.by_key.entry(delta.key.clone()).or_default();
        of_key.insert((delta.origin, delta.position), delta);
        true
    }

    /// Removes and returns the deltas of the keys from `at` on.
    pub fn split_off(&mut self, at: &[u8]) -> Vec<Arc<Delta>> {
        let moved: Vec<_> =
            self.by_key.split_off(at).into_values().flat_map(BTreeMap::into_values).collect();
        self.bytes -= moved.iter().map(|delta| delta.size()).sum::<usize>();
        self.by_id.retain(|_, delta| delta.key.as_bytes() < at);
        self.by_origin.retain(|_, held| {
            held.retain(|_, delta| delta.key.as_bytes() < at);
            !held.is_empty()
        });
        moved
    }

    /// Removes the deltas that the base has folded.
    pub fn prune(&mut self, origins: &[Origin]) {
        for origin in origins {
            self.drop_up_to(origin.node, origin.folded);
        }
    }

    /// Removes the deltas of an origin that the range's log no longer names: the base has all of them.
    pub fn remove_origin(&mut self, node: NodeId) {
        let held = self.by_origin.get(&node).and_then(|held| held.last_key_value());
        if let Some((last, _)) = held {
            self.drop_up_to(node, *last);
        }
    }

    fn drop_up_to(&mut self, node: NodeId, up_to: Timestamp) {
        let dropped = self.dropped.entry(node).or_default();
        *dropped = up_to.max(*dropped);
        let Some(held) = self.by_origin.get_mut(&node) else { return };
        let rest = held.split_off(&up_to.next());
        for delta in std::mem::replace(held, rest).into_values() {
            self.bytes -= delta.size();
            if let Entry::Occupied(first) = self.by_id.entry(delta.id)
                && Arc::ptr_eq(first.get(), &delta)
            {
                first.remove();
            }
            if let Entry::Occupied(mut of_key) = self.by_key.entry(delta.key.clone()) {
                of_key.get_mut().remove(&(delta.origin, delta.position));
                if of_key.get().is_empty() {
                    of_key.remove();
                }
            }
        }
        if held.is_empty() {
            self.by_origin.remove(&node);
        }
    }

    /// The first copy of a write that arrived, while it is here.
    pub fn of_id(&self, id: &OperationId) -> Option<&Arc<Delta>> {
        self.by_id.get(id)
    }

    /// The origin timestamp of the first delta of an origin.
    pub fn first_of(&self, origin: NodeId) -> Option<Timestamp> {
        Some(*self.by_origin.get(&origin)?.first_key_value()?.0)
    }

    /// The deltas that a read of these keys may show: those of each origin up to the origin timestamp that `limit`
    /// returns.
    pub fn shown(&self, span: &KeySpan, limit: impl Fn(NodeId) -> Timestamp) -> Shown {
        // Most reads have one key.
        let keys = self.by_key.range::<[u8], _>((
            Bound::Included(span.start()),
            span.end().map_or(Bound::Unbounded, Bound::Excluded),
        ));
        let mut shown = BTreeMap::new();
        for (key, deltas) in keys {
            let deltas: Vec<_> = deltas
                .values()
                .filter(|delta| delta.position <= limit(delta.origin))
                .cloned()
                .collect();
            if !deltas.is_empty() {
                shown.insert(key.clone(), deltas);
            }
        }
        Shown(shown)
    }

    /// Whether it proves that an origin has no delta with an origin timestamp in (`from`, `to`]. It proves nothing
    /// about deltas that it has dropped: a base that has folded only up to `from` may lack them.
    pub fn has_none(&self, origin: NodeId, from: Timestamp, to: Timestamp) -> bool {
        let dropped = self.dropped.get(&origin).copied().unwrap_or_default();
        dropped <= from && self.of_origin(origin, from, to).next().is_none()
    }

    /// The deltas of an origin positioned in (`from`, `to`], in order.
    pub fn of_origin(
        &self,
        origin: NodeId,
        from: Timestamp,
        to: Timestamp,
    ) -> impl Iterator<Item = &Arc<Delta>> {
        let span = (Bound::Excluded(from), Bound::Included(to.max(from)));
        // A map does not accept an empty range.
        let held = self.by_origin.get(&origin).filter(|_| from < to);
        held.into_iter().flat_map(move |held| held.range(span)).map(|(_, delta)| delta)
    }

    /// Each origin with deltas: their number, and the first origin timestamp.
    pub fn origins(&self) -> impl Iterator<Item = (NodeId, usize, Timestamp)> {
        self.by_origin
            .iter()
            .filter_map(|(origin, held)| Some((*origin, held.len(), *held.first_key_value()?.0)))
    }

    /// The number of deltas.
    pub fn len(&self) -> usize {
        self.by_origin.values().map(BTreeMap::len).sum()
    }

    /// Whether there are no deltas.
    pub fn is_empty(&self) -> bool {
        self.by_origin.is_empty()
    }

    /// The approximate memory of the deltas, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
