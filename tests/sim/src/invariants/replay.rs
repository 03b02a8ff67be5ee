//! INV-9: the base is a function of the log alone.
//!
//! ```text
//!   entries, when first applied anywhere ─▶ a reference replica ──▶ rows after each entry
//!                                                                        │ equal?
//!   host: batch that applies entries (a, b] ── its rows ─────────────────┘
//! ```
//!
//! Every batch must have exactly the rows that result from applying its entries to the previous state. When a
//! snapshot is installed, all rows of the range are compared. The comparison is byte for byte, and the reference replica
//! reads the row of every fold, so it also checks the folds that hosts apply without a read.
//!
//! `values` checks that the replayed rows are correct.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use latitude_consensus::inspect;
use latitude_range::{
    Content, Entry, Freeze, Merging, Range, RangeMeta, Staged, ValueRow, image_spans,
};
use latitude_storage::{Batch, Column, Result, Rows, Scan, View, Write, key};
use latitude_types::{CommitTimestamp, Key, KeyspaceId, NodeId, RangeId, Timestamp, WriteTime};

use super::values::Values;
use crate::violation::{Check, Violation};

/// A reference replica of each range, with every entry that was applied anywhere.
#[derive(Default)]
pub(crate) struct Replays(BTreeMap<RangeId, Replay>);

struct Replay {
    range: Range,
    /// The spans of its rows before any split.
    spans: Vec<key::Span>,
    /// The index of its configuration.
    members_at: u64,
    rows: History,
    /// The rows that each entry changed.
    changes: BTreeMap<u64, Vec<Vec<u8>>>,
    /// The commit timestamp of each entry.
    times: BTreeMap<u64, Timestamp>,
    values: Values,
}

/// The row of each key of a keyspace after each entry that wrote it, by the entry's commit timestamp.
pub(crate) type KeyHistory = BTreeMap<Key, BTreeMap<Timestamp, Option<ValueRow>>>;

/// The history of each row: the indexes of the entries that changed it, ascending, and its value after each.
#[derive(Default)]
struct History(BTreeMap<Vec<u8>, Vec<(u64, Option<Bytes>)>>);

impl History {
    fn at(&self, row: &[u8], index: u64) -> Option<&Bytes> {
        let states = self.0.get(row)?;
        states[..states.partition_point(|(at, _)| *at <= index)].last()?.1.as_ref()
    }

    fn last(&self, row: &[u8]) -> Option<&Bytes> {
        self.0.get(row)?.last()?.1.as_ref()
    }
}

impl View for History {
    fn get(&self, _: Column, row: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.last(row).cloned())
    }

    fn scan(&self, _: Column, Scan { start, end, reverse }: Scan) -> Rows<'_> {
        let within = self
            .0
            .range(start..)
            .take_while(move |(row, _)| end.as_ref().is_none_or(|end| row[..] < end[..]));
        let rows = within.filter_map(|(row, states)| {
            let value = states.last()?.1.clone()?;
            Some(Ok((Bytes::copy_from_slice(row), value)))
        });
        if reverse {
            let mut rows: Vec<_> = rows.collect();
            rows.reverse();
            return Box::new(rows.into_iter());
        }
        Box::new(rows)
    }
}

impl Replays {
    /// The local writes that won a register when they were folded: version, key, content, and the entry's commit
    /// timestamp.
    pub(crate) fn winners(
        &self,
    ) -> impl Iterator<Item = (WriteTime, Key, Content, CommitTimestamp)> {
        self.0.values().flat_map(|replay| replay.values.winners())
    }

    /// The history of a keyspace's keys, over all its ranges.
    pub(crate) fn history(&self, keyspace: KeyspaceId) -> KeyHistory {
        let mut history = KeyHistory::new();
        for replay in self.0.values().filter(|replay| replay.range.meta().keyspace == keyspace) {
            for (row, states) in &replay.rows.0 {
                let Some((_, key)) = key::base::key_of_value(row) else { continue };
                // The first rows of a child have no entry: they are in the history of its parent.
                let states = states.iter().filter_map(|(index, row)| {
                    let row = row.as_ref().and_then(|row| ValueRow::decode(row).ok());
                    Some((*replay.times.get(index)?, row))
                });
                history.entry(key).or_default().extend(states);
            }
        }
        history
    }

    /// Whether a range is being replayed.
    pub(crate) fn follows(&self, range: RangeId) -> bool {
        self.0.contains_key(&range)
    }

    /// Starts to replay a range, from a store that has applied it up to `index`, further than any other.
    pub(crate) fn follow(&mut self, range: RangeId, index: u64, store: &dyn View) {
        let Ok(opened) = Range::open(range, store) else { return };
        let mut rows = History::default();
        let mut values = Values::default();
        for span in image_spans(opened.meta()) {
            for (row, value) in store.scan(Column::Base, span.into()).filter_map(Result::ok) {
                if ValueRow::decode(&value).is_ok() {
                    values.mark_unknown();
                }
                rows.0.insert(row.to_vec(), vec![(index, Some(value))]);
            }
        }
        let applied =
            rows.last(&key::local::applied(range)).and_then(|row| inspect::applied(row).ok());
        let (members_at, spans) =
            (applied.map_or(0, |applied| applied.members.1), image_spans(opened.meta()));
        rows.0.remove(&key::local::applied(range)[..]);
        let (changes, times) = (BTreeMap::new(), BTreeMap::new());
        self.0.insert(
            range,
            Replay { range: opened, spans, members_at, rows, changes, times, values },
        );
    }

    /// An entry was applied for the first time.
    pub(crate) fn applied(
        &mut self,
        range: RangeId,
        index: u64,
        entry: &Entry,
    ) -> Option<Violation> {
        let replay = self.0.get_mut(&range)?;
        let before = replay.range.meta().clone();
        let mut staged = Staged::new(&replay.rows);
        let mut applied =
            match replay.range.apply(&entry.clone().for_membership(replay.members_at), &mut staged)
            {
                Ok(applied) => applied,
                Err(error) => {
                    self.0.remove(&range);
                    let message = format!("entry {index} of {range} cannot be replayed: {error}");
                    return Some(Check::Replicas.found(message));
                }
            };
        let batch = staged.into_batch();
        replay.record(index, &batch);
        replay.times.insert(index, entry.commit_ts.time);
        if let Some(child) = applied.child.take() {
            let child = replay.split_off(*child);
            self.0.insert(child.range.meta().id, child);
            return None;
        }
        let (after, rows) = (replay.range.meta(), &replay.rows);
        if before.freeze().is_some() && after.freeze().is_some() {
            let is_same = *after == RangeMeta { merging: after.merging, ..before }
                && batch.iter().count() == 1;
            return (!is_same).then(|| {
                Check::Replicas.found(format!("entry {index} changes {range}, which is frozen"))
            });
        }
        let row = |row: &[u8]| rows.last(row).cloned();
        let wrong = replay.values.applied(entry, &before, after, &applied, row);
        wrong.or_else(|| version_ahead(range, index, &batch))
    }

    /// Whether the last entry of a range has found it frozen.
    pub(crate) fn has_ignored(&self, range: RangeId, entry: &Entry) -> bool {
        self.0.get(&range).is_some_and(|replay| {
            replay.range.meta().freeze().is_some()
                && replay.range.last_commit_ts() < entry.commit_ts
        })
    }

    /// A host makes a merged range with this batch. Its first rows must follow from the replays of both halves.
    pub(crate) fn merged(&mut self, freeze: &Freeze, batch: &Batch) -> Option<Violation> {
        if !self.follows(freeze.into) {
            let (left, right) = (self.0.get(&freeze.left)?, self.0.get(&freeze.right)?);
            if !matches!(left.range.meta().merging, Some(Merging::Decided(_))) {
                return Some(
                    Check::Replicas.found(format!("{} is made without a decision", freeze.into)),
                );
            }
            let mut both = History::default();
            for half in [left, right] {
                for span in image_spans(half.range.meta()) {
                    let rows = half.rows.scan(Column::Base, span.into()).flatten();
                    both.0.extend(rows.map(|(row, value)| (row.to_vec(), vec![(0, Some(value))])));
                }
            }
            let range = match Range::join(freeze.left, freeze.right, &both) {
                Ok(range) => range,
                Err(error) => {
                    return Some(
                        Check::Replicas
                            .found(format!("{} cannot be replayed: {error}", freeze.into)),
                    );
                }
            };
            let mut right = self.0.remove(&freeze.right)?;
            let values = self.0.get_mut(&freeze.left)?.values.join(&mut right.values);
            self.0.insert(freeze.right, right);
            self.0.insert(freeze.into, Replay::new(range, &both, values));
        }
        let own = key::local::span_of(freeze.into);
        let rows = &self.0.get(&freeze.into)?.rows;
        let written = |row: &[u8]| {
            batch.iter().rev().find_map(|write| match write {
                Write::Put { column: Column::Base, key, value } if key[..] == *row => Some(value),
                _ => None,
            })
        };
        let wrong = rows
            .0
            .keys()
            .filter(|row| own.contains(row))
            .find(|row| rows.at(row, 0) != written(row))?;
        Some(differs(freeze.into, 0, wrong))
    }

    /// A membership change was applied for the first time.
    pub(crate) fn members(&mut self, range: RangeId, index: u64, members: &BTreeSet<NodeId>) {
        let Some(replay) = self.0.get_mut(&range) else { return };
        replay.members_at = index;
        let mut staged = Staged::new(&replay.rows);
        if replay.range.members_changed(members, &mut staged).is_ok() {
            let batch = staged.into_batch();
            replay.record(index, &batch);
        }
    }

    /// A host applies the entries above `from` and up to `to` with this batch.
    pub(crate) fn writes(
        &self,
        range: RangeId,
        (from, to): (u64, u64),
        batch: &Batch,
    ) -> Option<Violation> {
        let replay = self.0.get(&range)?;
        let applied = key::local::applied(range);
        let spans = &replay.spans;
        let mut written = BTreeSet::new();
        for write in batch {
            let (row, value) = match write {
                Write::Put { column: Column::Base, key, value } => (key, Some(value)),
                Write::Delete { column: Column::Base, key } => (key, None),
                _ => continue,
            };
            if row[..] == applied[..] || !spans.iter().any(|span| span.contains(row)) {
                continue;
            }
            if replay.rows.at(row, to) != value {
                return Some(differs(range, to, row));
            }
            written.insert(&row[..]);
        }
        let changed = replay.changes.range(from + 1..=to).flat_map(|(_, rows)| rows);
        let left_out = changed.map(|row| &row[..]).find(|row| !written.contains(row))?;
        // The row may have been written and removed within the batch.
        let stays = replay.rows.at(left_out, to) == replay.rows.at(left_out, from);
        (!stays).then(|| differs(range, to, left_out))
    }

    /// A host has installed a snapshot of a range up to entry `index`.
    pub(crate) fn installed(
        &self,
        range: RangeId,
        index: u64,
        store: &dyn View,
    ) -> Option<Violation> {
        let replay = self.0.get(&range)?;
        let found = |row: &[u8]| store.get(Column::Base, row).ok().flatten();
        let spans = image_spans(Range::open(range, store).ok()?.meta());
        let wrong = replay
            .rows
            .0
            .keys()
            .filter(|row| spans.iter().any(|span| span.contains(row)))
            .find(|row| replay.rows.at(row, index) != found(row).as_ref())?;
        Some(differs(range, index, wrong))
    }
}

impl Replay {
    /// The replay of a child range, which starts with the current rows of its keys.
    fn split_off(&mut self, range: Range) -> Self {
        let values = self.values.split_off(range.meta());
        Self::new(range, &self.rows, values)
    }

    /// The replay of a range that a split or a merge has made from `earlier`.
    fn new(mut range: Range, earlier: &History, values: Values) -> Self {
        let spans = image_spans(range.meta());
        let mut staged = Staged::new(earlier);
        let rows = spans.iter().flat_map(|span| earlier.scan(Column::Base, span.clone().into()));
        rows.flatten().for_each(|(row, value)| staged.put(row.to_vec(), value));
        range.stage(&mut staged);
        let mut child = Self {
            range,
            spans,
            members_at: 0,
            rows: History::default(),
            changes: BTreeMap::new(),
            times: BTreeMap::new(),
            values,
        };
        child.record(0, &staged.into_batch());
        child
    }

    /// Records the rows that an entry wrote.
    fn record(&mut self, index: u64, batch: &Batch) {
        for write in batch {
            let (row, value) = match write {
                Write::Put { column: Column::Base, key, value } => (key, Some(value.clone())),
                Write::Delete { column: Column::Base, key } => (key, None),
                // Expiry hints are not part of the base.
                _ => continue,
            };
            self.rows.0.entry(row.to_vec()).or_default().push((index, value));
            self.changes.entry(index).or_default().push(row.to_vec());
        }
    }
}

/// Finds a row whose version is above its commit timestamp. A write that reads no row would wrongly replace it.
fn version_ahead(range: RangeId, index: u64, batch: &Batch) -> Option<Violation> {
    batch.into_iter().find_map(|write| {
        let Write::Put { column: Column::Base, key: row_key, value } = write else { return None };
        let (_, key) = key::base::key_of_value(row_key)?;
        let ValueRow { version, commit_ts, .. } = ValueRow::decode(value).ok()?;
        (version.time > commit_ts.time).then(|| {
            Check::Stamps.found(format!(
                "entry {index} of {range} gives {key:?} the version {version}, above its commit timestamp {commit_ts}"
            ))
        })
    })
}

fn differs(range: RangeId, index: u64, row: &[u8]) -> Violation {
    Check::Replicas.found(format!(
        "row {} of {range} differs from a replay of its log up to entry {index}",
        row.escape_ascii()
    ))
}

#[cfg(test)]
mod tests {
    use latitude_range::{Body, Op, Operation, RangeMeta};
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_types::{
        ClientId, Dependencies, Epoch, KeySpan, Level, OperationId, OperationKind, OriginTimestamps,
    };

    use super::*;

    const RANGE: RangeId = RangeId(4);

    fn put(sequence: u64, key: &str) -> Entry {
        let operation = Operation {
            id: OperationId {
                birth: Timestamp::from_ms(1),
                client: ClientId([7; 16]),
                sequence,
                kind: OperationKind::Log,
            },
            answered_below: 1,
            level: Level::Strict,
            key: Key::new(key.as_bytes()).unwrap(),
            op: Op::Put { value: Bytes::from_static(b"v") },
            removed_ids: Vec::new(),
            must_fold: OriginTimestamps::default(),
            deps: Dependencies::default(),
            extensions: Vec::new(),
        };
        Entry {
            commit_ts: CommitTimestamp { time: Timestamp::from_ms(sequence + 1), node: NodeId(1) },
            range: RANGE,
            epoch: Epoch(1),
            keyspace: KeyspaceId(16),
            body: Body::Write(latitude_range::Write {
                segments: Vec::new(),
                operations: vec![operation],
            }),
        }
    }

    /// A store with an empty range, and a replay that follows it.
    fn followed() -> (MemoryEngine, Replays) {
        let store = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let meta = RangeMeta::new(RANGE, KeyspaceId(16), KeySpan::all(), 1024, false);
        let mut staged = Staged::new(&store);
        Range::create(&meta, &mut staged);
        let batch = staged.into_batch();
        store.write(batch).unwrap();
        let mut replays = Replays::default();
        replays.follow(RANGE, 0, &store);
        assert!(replays.follows(RANGE));
        (store, replays)
    }

    /// The batch that a host writes when it applies these entries.
    fn batch(store: &MemoryEngine, entries: &[Entry]) -> Batch {
        let mut range = Range::open(RANGE, store).unwrap();
        let mut staged = Staged::new(store);
        for entry in entries {
            range.apply(entry, &mut staged).unwrap();
        }
        staged.into_batch()
    }

    #[test]
    fn a_batch_matches_the_replay_for_any_number_of_entries() {
        let (store, mut replays) = followed();
        let entries = [put(1, "a"), put(2, "b")];
        for (index, entry) in (1..).zip(&entries) {
            assert_eq!(replays.applied(RANGE, index, entry), None);
        }
        assert_eq!(replays.writes(RANGE, (0, 2), &batch(&store, &entries)), None);
        assert_eq!(replays.writes(RANGE, (0, 1), &batch(&store, &entries[..1])), None);
        let other = replays.writes(RANGE, (0, 1), &batch(&store, &[put(1, "c")]));
        assert_eq!(other.unwrap().check, Check::Replicas);
        let too_little = replays.writes(RANGE, (0, 2), &batch(&store, &entries[..1]));
        assert!(too_little.is_some());
    }

    #[test]
    fn a_version_above_its_commit_timestamp_is_a_violation() {
        let (store, _) = followed();
        assert_eq!(version_ahead(RANGE, 1, &batch(&store, &[put(1, "a")])), None);
        let row = ValueRow {
            commit_ts: put(1, "a").commit_ts,
            ordinal: 0,
            version: WriteTime::of_log_write(put(2, "a").commit_ts, 0),
            content: Content::Deleted,
            extensions: Vec::new(),
            deps: Dependencies::default(),
        };
        let (mut ahead, key) = (Batch::new(), Key::new(b"a").unwrap());
        ahead.put(Column::Base, key::base::value_key(KeyspaceId(16), &key), row.encode());
        assert_eq!(version_ahead(RANGE, 1, &ahead).unwrap().check, Check::Stamps);
    }

    #[test]
    fn a_snapshot_matches_the_replay_up_to_its_index() {
        let (store, mut replays) = followed();
        let entries = [put(1, "a"), put(2, "b")];
        for (index, entry) in (1..).zip(&entries) {
            replays.applied(RANGE, index, entry);
        }
        let written = batch(&store, &entries[..1]);
        store.write(written).unwrap();
        assert_eq!(replays.installed(RANGE, 1, &store), None);
        assert!(replays.installed(RANGE, 2, &store).is_some());
        assert!(replays.installed(RANGE, 0, &store).is_some());
    }
}
