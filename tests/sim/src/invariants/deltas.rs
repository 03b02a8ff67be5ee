//! Tracks, from the writes to the disks, which local writes exist and which hosts store them. INV-5 to INV-8
//! are checked against this model.
//!
//! ```text
//!   batch ─▶ written ─ sync ─▶ held                 a host's rows in the Stream column
//!                       └─ at the origin ─▶ accepted    every delta that was ever durable
//!   batch ─▶ bases                                  how far a host's base has folded each origin
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_range::{Delta, RangeMeta};
use latitude_storage::{Batch, Column, View, Write, key};
use latitude_types::{
    CommitTimestamp, KeySpan, KeyspaceId, NodeId, OperationId, RangeId, Timestamp,
};

use super::logs::node_of;

/// The local writes on all disks.
#[derive(Default)]
pub(crate) struct Deltas {
    /// Deltas that were durable at their origin, by origin and origin timestamp.
    accepted: BTreeMap<NodeId, BTreeMap<Timestamp, Arc<Delta>>>,
    /// The ids of those deltas.
    ids: BTreeSet<DeltaId>,
    disks: BTreeMap<Arc<str>, Disk>,
}

/// An id as a key: birth, client, sequence.
pub(crate) type DeltaId = (Timestamp, [u8; 16], u64);

/// The local writes on one host's disk.
#[derive(Default)]
pub(crate) struct Disk {
    /// Durable deltas, by origin and origin timestamp.
    held: BTreeSet<(NodeId, Timestamp)>,
    /// Written, and not synced yet.
    written: Vec<Arc<Delta>>,
    bases: BTreeMap<RangeId, Base>,
}

/// A host's base of a range.
#[derive(Clone)]
pub(crate) struct Base {
    pub(super) keyspace: KeyspaceId,
    span: KeySpan,
    pub(super) folded: BTreeMap<NodeId, Timestamp>,
    pub(crate) last_commit_ts: CommitTimestamp,
}

impl Base {
    fn of(meta: &RangeMeta) -> Self {
        let folded = meta.origins.iter().map(|origin| (origin.node, origin.folded)).collect();
        Self {
            keyspace: meta.keyspace,
            span: meta.span.clone(),
            folded,
            last_commit_ts: meta.last_commit_ts,
        }
    }

    fn has_key_of(&self, delta: &Delta) -> bool {
        self.keyspace == delta.keyspace && self.span.contains(delta.key.as_bytes())
    }
}

impl Disk {
    /// The base of a range, if the host has a replica of it.
    pub(crate) fn base(&self, range: RangeId) -> Option<&Base> {
        self.bases.get(&range)
    }

    /// The range that has a delta's key on this host. If no base here has the key, the delta's own range,
    /// unless this host has a base of that range.
    pub(crate) fn range_of(&self, delta: &Delta) -> Option<RangeId> {
        let by_key =
            self.bases.iter().find(|(_, base)| base.has_key_of(delta)).map(|(range, _)| *range);
        by_key.or((!self.bases.contains_key(&delta.range)).then_some(delta.range))
    }

    /// Selects the deltas that belong to a range on this host. Only a delta in the range's span costs a search of all bases.
    pub(crate) fn in_range(&self, range: RangeId) -> impl Fn(&Delta) -> bool {
        let base = self.base(range);
        move |delta| {
            base.is_none_or(|base| base.has_key_of(delta)) && self.range_of(delta) == Some(range)
        }
    }

    /// Another range whose base on this host overlaps this range.
    pub(crate) fn overlap(&self, meta: &RangeMeta) -> Option<RangeId> {
        let mut others = self
            .bases
            .iter()
            .filter(|(range, base)| **range != meta.id && base.keyspace == meta.keyspace);
        others
            .find(|(_, base)| base.span.intersection(&meta.span).is_some())
            .map(|(range, _)| *range)
    }

    /// Whether a delta is durable here, or in the base.
    pub(crate) fn has(&self, delta: &Delta) -> bool {
        self.held.contains(&(delta.origin, delta.origin_ts)) || self.has_folded(delta)
    }

    /// Whether a delta is in the base.
    pub(crate) fn has_folded(&self, delta: &Delta) -> bool {
        let base = self.range_of(delta).and_then(|range| self.bases.get(&range));
        base.is_some_and(|base| match base.folded.get(&delta.origin) {
            Some(folded) => delta.origin_ts <= *folded,
            // Its origin was admitted there and has been removed, which happens only once all its writes are folded.
            None => delta.admitted < base.last_commit_ts,
        })
    }
}

impl Deltas {
    /// A host has opened its store: everything in it is durable.
    pub(crate) fn opened(&mut self, host: &Arc<str>, store: &dyn View, metas: &[RangeMeta]) {
        let everything = key::stream::everything();
        let rows = store.scan(Column::Stream, everything.into()).filter_map(Result::ok);
        let found: Vec<_> =
            rows.filter_map(|(_, row)| Delta::decode(&row).ok()).map(Arc::new).collect();
        let bases = metas.iter().map(|meta| (meta.id, Base::of(meta))).collect();
        let disk = Disk { bases, ..Disk::default() };
        self.disks.insert(Arc::clone(host), disk);
        self.now_durable(host, found);
    }

    /// A host writes to its store. Returns the deltas that it accepts as their origin, and those that it
    /// drops.
    pub(crate) fn writes(&mut self, host: &Arc<str>, batch: &Batch) -> Vec<Event> {
        let mut events = Vec::new();
        let node = node_of(host);
        let disk = self.disks.entry(Arc::clone(host)).or_default();
        for write in batch {
            match write {
                Write::Put { column: Column::Stream, value, .. } => {
                    let Ok(delta) = Delta::decode(value).map(Arc::new) else { continue };
                    if node == Some(delta.origin) {
                        events.push(Event::Accepts(Arc::clone(&delta)));
                    }
                    disk.written.push(delta);
                }
                Write::Delete { column: Column::Stream, key: row } => {
                    events.extend(key::stream::decode(row).map(Event::Drops));
                }
                Write::DeleteRange { column: Column::Stream, start, end } => {
                    let name = |origin, origin_ts| key::stream::delta(origin, origin_ts);
                    let within = |(origin, origin_ts): &&(NodeId, Timestamp)| {
                        let row = name(*origin, *origin_ts);
                        **start <= row[..] && row[..] < **end
                    };
                    events.extend(disk.held.iter().filter(within).copied().map(Event::Drops));
                }
                Write::DeleteRange { column: Column::Base, start, end } => {
                    // The replica is deleted.
                    let goes = |range: &RangeId| {
                        let row = key::local::meta(*range);
                        **start <= row[..] && row[..] < **end
                    };
                    disk.bases.retain(|range, _| !goes(range));
                }
                _ => {}
            }
        }
        for event in &events {
            if let Event::Drops(row) = event {
                disk.held.remove(row);
            }
        }
        events
    }

    /// A host has applied entries. `meta` is the range's new metadata.
    pub(crate) fn applies(&mut self, host: &Arc<str>, meta: &RangeMeta) {
        let disk = self.disks.entry(Arc::clone(host)).or_default();
        disk.bases.insert(meta.id, Base::of(meta));
    }

    /// A host deletes its base of a range that has merged.
    pub(crate) fn deletes(&mut self, host: &Arc<str>, range: RangeId) {
        self.disks.entry(Arc::clone(host)).or_default().bases.remove(&range);
    }

    /// A host has synced.
    pub(crate) fn synced(&mut self, host: &Arc<str>) {
        let disk = self.disks.entry(Arc::clone(host)).or_default();
        let written = std::mem::take(&mut disk.written);
        self.now_durable(host, written);
    }

    fn now_durable(&mut self, host: &Arc<str>, deltas: Vec<Arc<Delta>>) {
        let node = node_of(host);
        let disk = self.disks.entry(Arc::clone(host)).or_default();
        for delta in deltas {
            disk.held.insert((delta.origin, delta.origin_ts));
            if node == Some(delta.origin) {
                self.ids.insert(id_of(&delta.id));
                self.accepted.entry(delta.origin).or_default().insert(delta.origin_ts, delta);
            }
        }
    }

    /// Whether no local write is known.
    pub(crate) fn is_empty(&self) -> bool {
        self.accepted.is_empty()
    }

    /// The durable deltas of an origin with origin timestamps in (`from`, `to`], in order.
    pub(crate) fn accepted(
        &self,
        origin: NodeId,
        from: Timestamp,
        to: Timestamp,
    ) -> impl Iterator<Item = &Arc<Delta>> {
        let accepted = self.accepted.get(&origin).filter(|_| from < to);
        accepted
            .into_iter()
            .flat_map(move |accepted| accepted.range(from.next()..=to))
            .map(|(_, d)| d)
    }

    /// The first delta that an origin has written and not synced.
    pub(crate) fn first_unsynced(&self, origin: NodeId) -> Option<&Arc<Delta>> {
        let host = format!("node-{}", origin.0);
        let written = &self.disks.get(&*host)?.written;
        written.iter().filter(|d| d.origin == origin).min_by_key(|delta| delta.origin_ts)
    }

    /// Whether a local write with that id was ever durable at its origin.
    pub(crate) fn knows(&self, id: &DeltaId) -> bool {
        self.ids.contains(id)
    }

    /// The local writes on a host's disk.
    pub(crate) fn disk(&self, host: &str) -> Option<&Disk> {
        self.disks.get(host)
    }
}

/// A change of a host's stored deltas.
pub(crate) enum Event {
    /// The host stores a delta as its origin.
    Accepts(Arc<Delta>),
    /// The host drops the delta with this origin and origin timestamp.
    Drops((NodeId, Timestamp)),
}

/// An id as a key.
pub(crate) fn id_of(id: &OperationId) -> DeltaId {
    (id.birth, id.client.0, id.sequence)
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;
    use latitude_range::Op;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_types::{ClientId, CommitTimestamp, Dependencies, Key, Level, OperationKind};

    use super::*;

    pub(crate) const RANGE: RangeId = RangeId(4);

    pub(crate) fn delta(origin: u32, origin_ts: u64) -> Delta {
        Delta {
            origin: NodeId(origin),
            origin_ts: Timestamp(origin_ts),
            range: RANGE,
            admitted: CommitTimestamp::ZERO,
            keyspace: KeyspaceId(16),
            key: Key::new(b"k").unwrap(),
            op: Op::Put { value: Bytes::from_static(b"v") },
            id: OperationId {
                birth: Timestamp(origin_ts - 1),
                client: ClientId([origin as u8; 16]),
                sequence: origin_ts,
                kind: OperationKind::Local,
            },
            level: Level::Causal,
            removed_ids: vec![],
            extensions: vec![],
            deps: Dependencies::default(),
        }
    }

    pub(crate) fn row(delta: &Delta) -> Batch {
        let mut batch = Batch::new();
        batch.put(
            Column::Stream,
            key::stream::delta(delta.origin, delta.origin_ts),
            delta.encode(),
        );
        batch
    }

    pub(crate) fn meta(folded: &[(u32, u64)]) -> RangeMeta {
        let mut meta = RangeMeta::new(RANGE, KeyspaceId(16), KeySpan::all(), 1024, false);
        meta.origins = folded
            .iter()
            .map(|(node, at)| latitude_range::Origin {
                node: NodeId(*node),
                state: latitude_range::OriginState::Active,
                admitted: CommitTimestamp::ZERO,
                folded: Timestamp(*at),
                last: None,
            })
            .collect();
        meta
    }

    /// Writes and syncs.
    pub(crate) fn store(deltas: &mut Deltas, host: &Arc<str>, delta: &Delta) {
        deltas.writes(host, &row(delta));
        deltas.synced(host);
    }

    #[test]
    fn a_delta_exists_once_its_origin_has_synced_it() {
        let (a, b): (Arc<str>, Arc<str>) = ("node-1".into(), "node-2".into());
        let mut deltas = Deltas::default();
        let one = delta(1, 10);
        assert!(matches!(&deltas.writes(&a, &row(&one))[..], [Event::Accepts(_)]));
        assert!(deltas.is_empty());
        assert_eq!(deltas.first_unsynced(NodeId(1)).unwrap().origin_ts, Timestamp(10));
        deltas.synced(&a);
        assert!(deltas.first_unsynced(NodeId(1)).is_none() && deltas.knows(&id_of(&one.id)));
        assert_eq!(deltas.accepted(NodeId(1), Timestamp(9), Timestamp(10)).count(), 1);
        assert_eq!(deltas.accepted(NodeId(1), Timestamp(10), Timestamp(20)).count(), 0);
        assert!(deltas.writes(&b, &row(&one)).is_empty(), "a remote delta");
        assert!(!deltas.disk("node-2").unwrap().has(&one));
        deltas.synced(&b);
        assert!(deltas.disk("node-2").unwrap().has(&one));
        let span = key::stream::span(NodeId(1), ..=Timestamp(10));
        let mut drops = Batch::new();
        drops.delete_range(Column::Stream, span.start, span.end);
        assert!(matches!(
            deltas.writes(&b, &drops)[..],
            [Event::Drops((NodeId(1), Timestamp(10)))]
        ));
        assert!(!deltas.disk("node-2").unwrap().has(&one));
        deltas.applies(&b, &meta(&[(1, 10)]));
        assert!(deltas.disk("node-2").unwrap().has(&one), "in the base");
    }

    #[test]
    fn only_the_deltas_in_a_reopened_store_are_durable() {
        let host: Arc<str> = "node-1".into();
        let mut deltas = Deltas::default();
        deltas.writes(&host, &row(&delta(1, 10)));
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        latitude_storage::Engine::write(&engine, row(&delta(1, 8))).unwrap();
        deltas.opened(&host, &engine, &[]);
        let all: Vec<_> = deltas.accepted(NodeId(1), Timestamp(0), Timestamp(99)).collect();
        assert_eq!(all.len(), 1);
        assert_eq!(all[0].origin_ts, Timestamp(8));
        assert!(deltas.first_unsynced(NodeId(1)).is_none());
    }
}
