//! The deltas of one range that a replica holds and its base does not include.
//!
//! ```text
//!   origin ─▶ deltas by origin timestamp   the leader folds them in this order
//!   key ──▶ deltas of the key              a local read merges them with the base
//! ```
//!
//! The index by key is the most expensive, and only reads need it. So a delta enters it at the next read, and
//! a delta that is folded before that never does.
//!
//! The overlay is in memory: a quota bounds it, and its deltas are durable in the column `Stream`. A reader
//! first reads the overlay and then takes its snapshot of the base. A delta is removed here only after the
//! batch that folds it is readable. So a delta is always in at least one of the two. It counts once, because
//! a reader skips the deltas that its snapshot has folded.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use latitude_types::{Key, KeySpan, NodeId, OperationId, Timestamp, WriteTime};

use crate::delta::Delta;
use crate::meta::Origin;

/// The most unindexed deltas of an origin. This bounds the work of a first read.
const UNINDEXED_MAX: usize = 4096;

/// The most unindexed deltas of an origin that a write searches for its key. An older write completes the index.
const SEARCHED_MAX: usize = 256;

/// The most keys of a span that a search visits one by one.
const VISITED_KEYS_MAX: usize = 64;

/// For each origin the number of deltas, and their highest origin timestamp.
pub type Unfolded = BTreeMap<NodeId, (usize, Timestamp)>;

/// The deltas that a read merges with the base.
#[derive(Clone, Debug, Default)]
pub struct VisibleDeltas(BTreeMap<Key, Vec<Arc<Delta>>>);

impl VisibleDeltas {
    /// The deltas of one key.
    pub(crate) fn of_key(&self, key: &Key) -> &[Arc<Delta>] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    /// Adds the deltas of other keys.
    pub fn extend(&mut self, other: Self) {
        match self.0.is_empty() {
            true => *self = other,
            false => self.0.extend(other.0),
        }
    }

    /// Adds a delta, unless it is included.
    pub fn insert(&mut self, delta: Arc<Delta>) {
        let deltas = self.0.entry(delta.key.clone()).or_default();
        let order = |delta: &Arc<Delta>| (delta.origin, delta.origin_ts);
        if let Err(index) = deltas.binary_search_by_key(&order(&delta), order) {
            deltas.insert(index, delta);
        }
    }

    /// Whether a reader needs the records of transactions.
    pub fn has_decisions(&self) -> bool {
        self.0.values().flatten().any(|delta| delta.is_decision())
    }

    /// Whether a key has a decision of this transaction.
    pub fn decides(&self, key: &Key, id: &OperationId) -> bool {
        self.of_key(key).iter().any(|delta| delta.is_decision() && delta.id == *id)
    }

    /// Drops all writes.
    pub fn only_decisions(mut self) -> Self {
        self.0.retain(|_, deltas| {
            deltas.retain(|delta| delta.is_decision());
            !deltas.is_empty()
        });
        self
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

    /// The origin timestamp of the oldest delta that a base with these origins has not folded.
    pub(crate) fn oldest_unfolded(&self, origins: &[Origin]) -> Option<Timestamp> {
        let unfolded = self.0.values().flatten().filter(|delta| !is_folded(delta, origins));
        unfolded.map(|delta| delta.origin_ts).min()
    }

    /// Counts the writes of one key. A decision does not count, because no request needs its fold.
    pub(crate) fn count_unfolded(&self, key: &Key, origins: &[Origin], into: &mut Unfolded) {
        let writes = self.of_key(key).iter().filter(is_write);
        for delta in writes.filter(|delta| !is_folded(delta, origins)) {
            let (count, highest) = into.entry(delta.origin).or_insert((0, Timestamp::ZERO));
            *count += 1;
            *highest = delta.origin_ts.max(*highest);
        }
    }
}

/// Whether a base has a delta, or will never have it because its node is not an origin.
pub(crate) fn is_folded(delta: &Delta, origins: &[Origin]) -> bool {
    origins
        .iter()
        .find(|origin| origin.node == delta.origin)
        .is_none_or(|origin| delta.origin_ts <= origin.folded)
}

fn is_write(delta: &&Arc<Delta>) -> bool {
    !delta.is_decision()
}

/// The deltas of one origin.
#[derive(Clone, Debug, Default)]
struct Held {
    /// Sorted by origin timestamp. Nearly all enter at the back and leave at the front.
    deltas: VecDeque<Arc<Delta>>,
    /// The length of the prefix that is in the index by key.
    indexed: usize,
}

impl Held {
    /// The number of deltas up to an origin timestamp.
    fn count_up_to(&self, origin_ts: Timestamp) -> usize {
        match self.deltas.back() {
            Some(last) if last.origin_ts <= origin_ts => self.deltas.len(),
            _ => self.deltas.partition_point(|delta| delta.origin_ts <= origin_ts),
        }
    }

    fn unindexed(&self) -> impl Iterator<Item = &Arc<Delta>> {
        self.deltas.range(self.indexed..)
    }
}

/// The deltas of each key.
#[derive(Clone, Debug, Default)]
struct ByKey(BTreeMap<Key, BTreeMap<(NodeId, Timestamp), Arc<Delta>>>);

impl ByKey {
    fn insert(&mut self, delta: &Arc<Delta>) {
        let of_key = self.0.entry(delta.key.clone()).or_default();
        of_key.insert((delta.origin, delta.origin_ts), Arc::clone(delta));
    }

    fn remove(&mut self, delta: &Delta) {
        if let Entry::Occupied(mut of_key) = self.0.entry(delta.key.clone()) {
            of_key.get_mut().remove(&(delta.origin, delta.origin_ts));
            if of_key.get().is_empty() {
                of_key.remove();
            }
        }
    }
}

/// Unfolded deltas of one range.
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    by_key: ByKey,
    /// Only origins with deltas.
    by_origin: BTreeMap<NodeId, Held>,
    /// The first copy that arrived of each write.
    by_id: BTreeMap<OperationId, Arc<Delta>>,
    /// For each origin, the origin timestamp up to which deltas have been dropped as folded.
    dropped: BTreeMap<NodeId, Timestamp>,
    bytes: usize,
}

impl Overlay {
    /// Adds a delta. Returns `false` if the overlay has it already.
    pub fn insert(&mut self, delta: Arc<Delta>) -> bool {
        let held = self.by_origin.entry(delta.origin).or_default();
        let at = held.count_up_to(delta.origin_ts);
        if at > 0 && held.deltas[at - 1].origin_ts == delta.origin_ts {
            return false;
        }
        self.bytes += delta.size();
        if !delta.is_decision() {
            self.by_id.entry(delta.id).or_insert_with(|| Arc::clone(&delta));
        }
        let is_among_indexed = at < held.indexed;
        held.deltas.insert(at, delta);
        if is_among_indexed || held.deltas.len() - held.indexed > UNINDEXED_MAX {
            self.by_key.insert(&held.deltas[at.min(held.indexed)]);
            held.indexed += 1;
        }
        true
    }

    /// Completes the index by key. That changes no result, but without it each read searches the newest deltas.
    pub fn index(&mut self) {
        for held in self.by_origin.values_mut() {
            held.unindexed().for_each(|delta| self.by_key.insert(delta));
            held.indexed = held.deltas.len();
        }
    }

    /// Removes and returns the deltas of the keys from `at` on.
    pub fn split_off(&mut self, at: &[u8]) -> Vec<Arc<Delta>> {
        self.index();
        let moved: Vec<_> =
            self.by_key.0.split_off(at).into_values().flat_map(BTreeMap::into_values).collect();
        self.bytes -= moved.iter().map(|delta| delta.size()).sum::<usize>();
        self.by_id.retain(|_, delta| delta.key.as_bytes() < at);
        self.by_origin.retain(|_, held| {
            held.deltas.retain(|delta| delta.key.as_bytes() < at);
            held.indexed = held.deltas.len();
            !held.deltas.is_empty()
        });
        moved
    }

    /// Removes the deltas that the base has folded.
    pub fn prune(&mut self, origins: &[Origin]) {
        for origin in origins {
            self.drop_up_to(origin.node, origin.folded);
        }
    }

    /// Removes the deltas of an origin that the range's log has removed. The base has all of them.
    pub fn remove_origin(&mut self, node: NodeId) {
        if let Some(last) = self.by_origin.get(&node).and_then(|held| held.deltas.back()) {
            self.drop_up_to(node, last.origin_ts);
        }
    }

    fn drop_up_to(&mut self, node: NodeId, up_to: Timestamp) {
        let dropped = self.dropped.entry(node).or_default();
        *dropped = up_to.max(*dropped);
        let Some(held) = self.by_origin.get_mut(&node) else { return };
        for delta in held.deltas.drain(..held.count_up_to(up_to)) {
            self.bytes -= delta.size();
            if let Entry::Occupied(first) = self.by_id.entry(delta.id)
                && Arc::ptr_eq(first.get(), &delta)
            {
                first.remove();
            }
            if held.indexed > 0 {
                held.indexed -= 1;
                self.by_key.remove(&delta);
            }
        }
        if held.deltas.is_empty() {
            self.by_origin.remove(&node);
        }
    }

    /// The first copy of a write that arrived, until it is folded.
    pub fn of_id(&self, id: &OperationId) -> Option<&Arc<Delta>> {
        self.by_id.get(id)
    }

    /// Whether a write is new here, and an unfolded write of another request has its client id.
    pub fn has_rival(&self, id: &OperationId) -> bool {
        id.rivals().any(|ids| self.by_id.range(ids).next().is_some()) && self.of_id(id).is_none()
    }

    /// The time of the youngest delta of this key, if it was born at `birth` or later.
    pub fn youngest_since(&mut self, key: &Key, birth: Timestamp) -> Option<WriteTime> {
        // An origin timestamp is above the birth, so only the newest deltas can match.
        let newest = |held: &Held| held.indexed.max(held.count_up_to(birth))..held.deltas.len();
        if self.by_origin.values().any(|held| newest(held).len() > SEARCHED_MAX) {
            self.index();
        }
        let unindexed = self.by_origin.values().flat_map(|held| held.deltas.range(newest(held)));
        let indexed = self.by_key.0.get(key).into_iter().flat_map(|of_key| {
            let after = |origin: &NodeId| (*origin, birth)..=(*origin, Timestamp::MAX);
            self.by_origin.keys().flat_map(move |origin| of_key.range(after(origin)))
        });
        let deltas = unindexed.chain(indexed.map(|(_, delta)| delta));
        let times = deltas.filter(|delta| delta.key == *key).map(|delta| delta.time());
        times.filter(|time| time.time >= birth).max()
    }

    /// The origin timestamp of the first delta of an origin.
    pub fn first_of(&self, origin: NodeId) -> Option<Timestamp> {
        Some(self.by_origin.get(&origin)?.deltas.front()?.origin_ts)
    }

    /// The origin timestamp of an origin's first write that has one of these keys.
    pub fn first_with_key<'a>(
        &mut self,
        origin: NodeId,
        keys: impl Iterator<Item = &'a Key>,
    ) -> Option<Timestamp> {
        self.first_of(origin)?;
        self.index();
        let of_origin = || (origin, Timestamp::ZERO)..=(origin, Timestamp::MAX);
        let of_keys = keys.filter_map(|key| Some(self.by_key.0.get(key)?.range(of_origin())));
        let firsts = of_keys.filter_map(|deltas| deltas.map(|(_, delta)| delta).find(is_write));
        firsts.map(|delta| delta.origin_ts).min()
    }

    /// The origin timestamp of an origin's first write in a span.
    pub fn first_in_span(&mut self, origin: NodeId, span: &KeySpan) -> Option<Timestamp> {
        self.first_of(origin)?;
        self.index();
        let end = span.end().map_or(Bound::Unbounded, Bound::Excluded);
        self.by_key.0.range::<[u8], _>((Bound::Included(span.start()), end)).next()?;
        // Behind a lock, the span may have many keys with deltas. The wanted delta is then at the front.
        let mut deltas = self.by_origin.get(&origin)?.deltas.iter().filter(is_write);
        Some(deltas.find(|delta| span.contains(delta.key.as_bytes()))?.origin_ts)
    }

    /// The origin timestamp of an origin's last write in a span, among those in (`from`, `to`].
    pub fn last_in_span(
        &mut self,
        origin: NodeId,
        span: &KeySpan,
        (from, to): (Timestamp, Timestamp),
    ) -> Option<Timestamp> {
        self.of_origin(origin, from, to).next()?;
        self.index();
        let end = span.end().map_or(Bound::Unbounded, Bound::Excluded);
        let keys = self.by_key.0.range::<[u8], _>((Bound::Included(span.start()), end));
        if keys.clone().nth(VISITED_KEYS_MAX).is_some() {
            // With so many keys, the wanted delta is usually near the back.
            let mut deltas = self.of_origin(origin, from, to).filter(is_write);
            return Some(deltas.rfind(|delta| span.contains(delta.key.as_bytes()))?.origin_ts);
        }
        let interval = || (origin, from.next())..=(origin, to);
        let of_keys = keys.map(|(_, deltas)| deltas.range(interval()).map(|(_, delta)| delta));
        of_keys.filter_map(|mut deltas| deltas.rfind(is_write)).map(|delta| delta.origin_ts).max()
    }

    /// The visible deltas of these keys: those of each origin up to the origin timestamp that `limit`
    /// returns.
    pub fn visible(&self, span: &KeySpan, limit: impl Fn(NodeId) -> Timestamp) -> VisibleDeltas {
        // Most reads have one key.
        let keys = self.by_key.0.range::<[u8], _>((
            Bound::Included(span.start()),
            span.end().map_or(Bound::Unbounded, Bound::Excluded),
        ));
        let mut visible = BTreeMap::new();
        for (key, deltas) in keys {
            let deltas: Vec<_> = deltas
                .values()
                .filter(|delta| delta.usable_from() <= limit(delta.origin))
                .cloned()
                .collect();
            if !deltas.is_empty() {
                visible.insert(key.clone(), deltas);
            }
        }
        for (origin, held) in &self.by_origin {
            for delta in held.unindexed().filter(|delta| span.contains(delta.key.as_bytes())) {
                if delta.usable_from() <= limit(*origin) {
                    let of_key: &mut Vec<_> = visible.entry(delta.key.clone()).or_default();
                    let at = of_key.partition_point(|other| other.origin <= *origin);
                    of_key.insert(at, Arc::clone(delta));
                }
            }
        }
        VisibleDeltas(visible)
    }

    /// The origin timestamp up to which the deltas of an origin have left the overlay. A snapshot of the base that has
    /// folded less may lack any of them.
    pub fn dropped(&self, origin: NodeId) -> Timestamp {
        self.dropped.get(&origin).copied().unwrap_or_default()
    }

    /// The deltas of an origin with origin timestamps in (`from`, `to`], in order.
    pub fn of_origin(
        &self,
        origin: NodeId,
        from: Timestamp,
        to: Timestamp,
    ) -> impl DoubleEndedIterator<Item = &Arc<Delta>> {
        let held = self.by_origin.get(&origin).filter(|_| from < to).into_iter();
        held.flat_map(move |held| held.deltas.range(held.count_up_to(from)..held.count_up_to(to)))
    }

    /// Each origin with deltas: their number, and the first origin timestamp.
    pub fn origins(&self) -> impl Iterator<Item = (NodeId, usize, Timestamp)> {
        self.by_origin.iter().filter_map(|(origin, Held { deltas, .. })| {
            Some((*origin, deltas.len(), deltas.front()?.origin_ts))
        })
    }

    /// The number of deltas.
    pub fn len(&self) -> usize {
        self.by_origin.values().map(|held| held.deltas.len()).sum()
    }

    /// Whether there are no deltas.
    pub fn is_empty(&self) -> bool {
        self.by_origin.is_empty()
    }

    /// Whether there is a delta that is no decision.
    pub fn has_writes(&self) -> bool {
        self.by_origin.values().flat_map(|held| &held.deltas).any(|delta| is_write(&delta))
    }

    /// The approximate memory of the deltas, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use latitude_crdt::Op;
    use latitude_types::{
        ClientId, CommitTimestamp, Dependencies, KeyspaceId, Level, OperationKind, RangeId,
    };
    use proptest::prelude::*;

    use super::*;

    fn delta(origin: u32, origin_ts: u64, key: u8) -> Arc<Delta> {
        let origin_ts = Timestamp(origin_ts);
        let (client, kind) = (ClientId([1; 16]), OperationKind::Local);
        Arc::new(Delta {
            origin: NodeId(origin),
            origin_ts,
            range: RangeId(4),
            admitted: CommitTimestamp::ZERO,
            keyspace: KeyspaceId(16),
            key: Key::new(&[key]).unwrap(),
            op: Op::Delete,
            id: OperationId { birth: origin_ts, client, sequence: origin.into(), kind },
            level: Level::Causal,
            removed_ids: vec![],
            extensions: vec![],
            deps: Dependencies::default(),
        })
    }

    #[test]
    fn without_reads_only_the_oldest_of_very_many_deltas_enter_the_index() {
        let mut overlay = Overlay::default();
        let indexed = |overlay: &Overlay| overlay.by_key.0.values().flatten().count();
        let count = UNINDEXED_MAX + 3;
        (1..=count).for_each(|at| assert!(overlay.insert(delta(1, at as u64, 0))));
        assert_eq!(indexed(&overlay), 3);
        let visible = overlay.visible(&KeySpan::all(), |_| Timestamp::MAX);
        assert!(visible.0.values().flatten().map(|delta| delta.origin_ts.0).eq(1..=count as u64));
        overlay.drop_up_to(NodeId(1), Timestamp(5));
        assert_eq!(indexed(&overlay), 0);
        overlay.index();
        assert_eq!(indexed(&overlay), count - 5);
    }

    #[test]
    fn a_younger_write_to_a_key_is_found_behind_few_and_behind_many_others() {
        for others in [3, SEARCHED_MAX as u64 + 3] {
            let (mut overlay, mut written) = (Overlay::default(), Delta::clone(&delta(2, 20, 7)));
            written.id.birth = Timestamp(10);
            overlay.insert(Arc::new(written));
            (21..21 + others).for_each(|at| assert!(overlay.insert(delta(2, at, 0))));
            let mut has = |key, birth| {
                overlay.youngest_since(&Key::new(&[key]).unwrap(), Timestamp(birth)).is_some()
            };
            assert_eq!([has(7, 9), has(7, 10), has(7, 11), has(8, 9)], [true, true, false, false]);
            assert_eq!(overlay.by_key.0.is_empty(), others == 3);
        }
    }

    #[test]
    fn the_last_delta_of_a_span_is_found_among_few_and_among_many_keys() {
        for keys in [3, VISITED_KEYS_MAX as u8 + 3] {
            let mut overlay = Overlay::default();
            (1..=keys).for_each(|key| assert!(overlay.insert(delta(1, key.into(), key))));
            overlay.insert(delta(1, 100, 200));
            overlay.insert(delta(2, 101, 1));
            let span = KeySpan::new(&[1], Some(&[200])).unwrap();
            let mut last = |from: u8, to: u8| {
                let interval = (Timestamp(from.into()), Timestamp(to.into()));
                overlay.last_in_span(NodeId(1), &span, interval).map(|last| last.0 as u8)
            };
            let found = [last(0, 200), last(1, 2), last(2, 2), last(keys, 200)];
            assert_eq!(found, [Some(keys), Some(2), None, None]);
        }
    }

    proptest! {
        #[test]
        fn an_overlay_agrees_with_a_plain_map_whenever_it_is_indexed(
            steps in prop::collection::vec((0u8..12, 1u32..4, 1u64..20, 0u8..4), 0..80),
        ) {
            let (mut overlay, mut map) = (Overlay::default(), BTreeMap::new());
            for (step, origin, origin_ts, key) in steps {
                let (node, at) = (NodeId(origin), Timestamp(origin_ts));
                match step {
                    0 | 1 => overlay.index(),
                    2 => {
                        overlay.drop_up_to(node, at);
                        map.retain(|(of, origin_ts), _| *of != node || *origin_ts > at);
                    }
                    3 => {
                        let before = map.len();
                        map.retain(|_, delta: &mut Arc<Delta>| delta.key.as_bytes() < &[key][..]);
                        prop_assert_eq!(overlay.split_off(&[key]).len(), before - map.len());
                    }
                    _ => {
                        let delta = delta(origin, origin_ts, key);
                        let is_new = !map.contains_key(&(node, at));
                        prop_assert_eq!(overlay.insert(Arc::clone(&delta)), is_new);
                        map.entry((node, at)).or_insert(delta);
                    }
                }
                for span in [KeySpan::all(), KeySpan::of_key(&Key::new(&[key]).unwrap())] {
                    let mut expected: BTreeMap<_, Vec<_>> = BTreeMap::new();
                    for delta in map.values().filter(|delta| delta.origin_ts <= at) {
                        expected.entry(delta.key.clone()).or_default().push(Arc::clone(delta));
                    }
                    expected.retain(|key, _| span.contains(key.as_bytes()));
                    prop_assert_eq!(overlay.visible(&span, |_| at).0, expected);
                }
                let later = map.range((node, at.next())..(node, Timestamp::MAX));
                let later = later.map(|(_, delta)| delta);
                prop_assert!(overlay.of_origin(node, at, Timestamp::MAX).eq(later));
                prop_assert_eq!(overlay.len(), map.len());
                prop_assert_eq!(overlay.bytes(), map.values().map(|it| it.size()).sum::<usize>());
            }
        }
    }
}
