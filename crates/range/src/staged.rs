//! A view with pending writes on top: an entry reads it while it is applied.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use latitude_crdt::ValueType;
use latitude_storage::key::base::ChangeId;
use latitude_storage::key::{self, Span};
use latitude_storage::{Batch, Column, Result, View};
use latitude_types::{CommitTimestamp, Dependencies, EXACT_RANGES_MAX, Floors, Key, Timestamp};

use crate::changes::{Cause, Change, Recording};
use crate::finishes::Finish;
use crate::history::Replaced;
use crate::kept;
use crate::open_rows::{OpenRow, OpenRows};
use crate::record::Record;
use crate::result::ApplyError;
use crate::row::ValueRow;
use crate::version_bounds::VersionBounds;

/// A batch keeps no further replaced rows once they have this many bytes. A small entry may delete many large values.
const REPLACED_BYTES_MAX: usize = 64 << 20;

/// Rows of the base that were read in advance, by key. `None`: the row does not exist.
pub type Prefetched = BTreeMap<Vec<u8>, Option<Bytes>>;

/// The base as it will be after the writes collected here. Several entries can be applied on top of each
/// other and written as one batch.
pub struct Staged<'a> {
    view: &'a dyn View,
    prefetched: Prefetched,
    writes: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// Those that have changed hide the rows in `writes`.
    open: OpenRows,
    encodes_each_write: bool,
    pub(crate) bounds: Option<&'a VersionBounds>,
    littered: Option<(Key, Key)>,
    garbage_rows: u64,
    pub(crate) ttl_writes: u64,
    pub(crate) has_folded_write: bool,
    released: Vec<Vec<u8>>,
    /// The expiry hints and index rows to write, with their values, and to delete, in order. They are not part of the base.
    hints: Vec<(Vec<u8>, Option<Bytes>)>,
    pub(crate) kept: kept::Tally,
    pub(crate) first_hint: Option<Timestamp>,
    /// `None` if the range has no watch, or if the changes were too large.
    recording: Option<Recording>,
    replaced: Vec<Replaced>,
    /// The bytes that `replaced` may still gain. Zero if the range keeps no history.
    replaced_room: usize,
    /// `None` if the range keeps no history.
    finishes: Option<Vec<Finish>>,
    floors: Floors,
}

impl<'a> Staged<'a> {
    /// Starts without writes on top of `view`.
    pub fn new(view: &'a dyn View) -> Self {
        Self {
            view,
            prefetched: Prefetched::new(),
            writes: BTreeMap::new(),
            open: OpenRows::default(),
            encodes_each_write: false,
            bounds: None,
            littered: None,
            garbage_rows: 0,
            ttl_writes: 0,
            has_folded_write: false,
            released: Vec::new(),
            hints: Vec::new(),
            kept: kept::Tally::default(),
            first_hint: None,
            recording: None,
            replaced: Vec::new(),
            replaced_room: 0,
            finishes: None,
            floors: Floors::default(),
        }
    }

    /// Raises the replica's version bounds, and lets folds above them skip the read of their rows.
    pub fn with_bounds(self, bounds: &'a VersionBounds) -> Self {
        Self { bounds: Some(bounds), ..self }
    }

    /// Reads these rows from memory. They must equal those of the view.
    pub fn with_prefetched(self, prefetched: Prefetched) -> Self {
        Self { prefetched, ..self }
    }

    /// Records the changes of keys for [`Self::take_changes`], if `is_watched`.
    pub fn recording(self, is_watched: bool) -> Self {
        Self { recording: is_watched.then(Recording::default), ..self }
    }

    /// Records that the entry with this commit timestamp has changed a key.
    pub(crate) fn record(&mut self, key: &Key, row: &ValueRow, at: CommitTimestamp, cause: Cause) {
        if let Some(recording) = &mut self.recording
            && !recording
                .push(Change { commit_ts: at, ..Change::of(key.clone(), row.clone(), cause) })
        {
            self.recording = None;
        }
    }

    /// All changes in log order, or `None` if they were not recorded.
    pub fn take_changes(&mut self) -> Option<Vec<Arc<Change>>> {
        self.recording.take().map(Recording::into_changes)
    }

    /// Keeps the rows that changes replace for [`Self::take_replaced`], if `has_history`.
    pub fn keeping_replaced(self, has_history: bool) -> Self {
        let replaced_room = if has_history { REPLACED_BYTES_MAX } else { 0 };
        Self { replaced_room, finishes: has_history.then(Vec::new), ..self }
    }

    /// Notes that the entry with this time commits a transaction, if the range keeps a history.
    pub(crate) fn note_finish(&mut self, record: &Record, time: Timestamp) {
        if let Some(finishes) = self.finishes.as_mut().filter(|_| !record.writes.is_empty()) {
            finishes.push(Finish::new(record, time));
        }
    }

    /// All transactions that were committed by a Finish, or `None` if they were not noted.
    pub fn take_finishes(&mut self) -> Option<Vec<Finish>> {
        self.finishes.take()
    }

    /// Keeps a key's row before `successor` is written. A history may have gaps, so an unreadable row is left out.
    pub(crate) fn keep_replaced(&mut self, key: &Key, row_key: &[u8], successor: &ValueRow) {
        if self.replaced_room > 0
            && let Ok(row) = self.get(row_key)
        {
            let replaced = Replaced::new(key, row, successor);
            self.replaced_room = self.replaced_room.saturating_sub(replaced.size());
            self.replaced.push(replaced);
        }
    }

    /// The replaced rows, in log order.
    pub fn take_replaced(&mut self) -> Vec<Replaced> {
        std::mem::take(&mut self.replaced)
    }

    /// Writes an expiry hint, or deletes it.
    pub(crate) fn hint(&mut self, row: Vec<u8>, exists: bool) {
        self.hints.push((row, exists.then(Bytes::new)));
    }

    /// Writes an expiry hint with this value, which is due at `time`.
    pub(crate) fn put_hint(&mut self, row: Vec<u8>, value: &'static [u8], time: Timestamp) {
        self.hints.push((row, Some(Bytes::from_static(value))));
        self.first_hint = Some(self.first_hint.map_or(time, |first| first.min(time)));
    }

    /// Writes the index row of a kept change with this content, or deletes it.
    pub(crate) fn index_change(&mut self, id: ChangeId, content: Option<Vec<u8>>) {
        self.hints.push((key::node::change(id), content.map(Bytes::from)));
    }

    /// Whether the kept changes have become so large that no further entry should join the batch.
    pub fn is_full(&self) -> bool {
        self.kept.is_batch_full()
    }

    /// The number of rows written with an expiry.
    pub fn ttl_writes(&self) -> u64 {
        self.ttl_writes
    }

    /// Whether a local write was folded.
    pub fn has_folded_write(&self) -> bool {
        self.has_folded_write
    }

    /// The earliest expiry among the hints written.
    pub fn first_hint(&self) -> Option<Timestamp> {
        self.first_hint
    }

    /// Limits dependencies to the size that a row may have, and records their floors.
    pub(crate) fn fit_in_row(&mut self, deps: &mut Dependencies) {
        deps.limit(EXACT_RANGES_MAX);
        self.floors.join(&deps.floors);
    }

    /// The floors among the dependencies of the rows written.
    pub fn floors(&self) -> &Floors {
        &self.floors
    }

    /// The row, including the writes so far.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(open) = self.open.get(key).filter(|open| open.is_changed) {
            return Ok(Some(open.row.encode().into()));
        }
        match self.writes.get(key).or_else(|| self.prefetched.get(key)) {
            Some(row) => Ok(row.clone()),
            None => self.view.get(Column::Base, key),
        }
    }

    /// The rows of a span, ascending, including the writes so far.
    pub fn scan(&self, span: Span) -> impl Iterator<Item = Result<(Bytes, Bytes)>> + '_ {
        let bounds = (Bound::Included(&span.start[..]), Bound::Excluded(&span.end[..]));
        let (open, written) = (self.open.changed(bounds), self.writes.range::<[u8], _>(bounds));
        let closed = overlaid(written, Option::clone, self.view.scan(Column::Base, span.scan()));
        overlaid(open, |row: &ValueRow| Some(Bytes::from(row.encode())), closed)
    }

    /// A copy of a key's row, including the writes so far.
    pub(crate) fn value_row(&self, row_key: &[u8]) -> Result<Option<ValueRow>, ApplyError> {
        match self.open.get(row_key) {
            Some(open) => Ok(Some(open.row.clone())),
            None => Ok(self.get(row_key)?.as_deref().map(ValueRow::decode).transpose()?),
        }
    }

    /// Whether the rows of this type stay [open](crate::open_rows) between operations.
    pub(crate) fn keeps_open(&self, value_type: ValueType) -> bool {
        value_type.has_elements() && !self.encodes_each_write
    }

    /// Keeps no row open from here on. A merge that fails then loses no earlier change of its key.
    pub(crate) fn encode_each_write(&mut self) {
        self.close_rows();
        self.encodes_each_write = true;
    }

    /// Decodes a key's row, unless it is open already.
    pub(crate) fn open(&mut self, row_key: &[u8]) -> Result<Option<&ValueRow>, ApplyError> {
        if self.open.get(row_key).is_none()
            && let Some(row) = self.value_row(row_key)?
        {
            self.insert_open(row_key.to_vec(), row, false);
        }
        Ok(self.open.get(row_key).map(|open| &open.row))
    }

    /// Takes an open row for a change in the entry with this time, which must end with [`Self::put_open`].
    ///
    /// Also returns whether [`Self::get`] still returns the row. It does wherever a history needs the row: no moment
    /// lies between two changes in one entry.
    pub(crate) fn take_open(&mut self, row_key: &[u8], now: Timestamp) -> Option<(ValueRow, bool)> {
        let OpenRow { row, is_changed, .. } = self.open.remove(row_key)?;
        let is_needed = is_changed && self.replaced_room > 0 && row.changed() < now;
        if is_needed {
            self.put(row_key.to_vec(), row.encode());
        }
        Some((row, is_needed || !is_changed))
    }

    /// Sets a key's row, and leaves it open.
    pub(crate) fn put_open(&mut self, row_key: Vec<u8>, row: ValueRow) {
        self.open.remove(&row_key);
        self.insert_open(row_key, row, true);
    }

    fn insert_open(&mut self, row_key: Vec<u8>, row: ValueRow, is_changed: bool) {
        if self.open.is_full() {
            self.close_rows();
        }
        self.open.insert(row_key, row, is_changed);
    }

    fn close_rows(&mut self) {
        for (row_key, row) in self.open.close() {
            self.put(row_key, row);
        }
    }

    /// Sets a row.
    pub fn put(&mut self, key: Vec<u8>, row: impl Into<Bytes>) {
        self.write(key, Some(row.into()));
    }

    /// Removes a row.
    pub fn delete(&mut self, key: Vec<u8>) {
        self.write(key, None);
    }

    fn write(&mut self, key: Vec<u8>, row: Option<Bytes>) {
        self.open.remove(&key);
        self.writes.insert(key, row);
    }

    /// Records that a row of the key has garbage, which a sweep can drop later.
    pub(crate) fn litter(&mut self, key: &Key) {
        self.garbage_rows += 1;
        match &mut self.littered {
            None => self.littered = Some((key.clone(), key.clone())),
            Some((first, _)) if key < first => *first = key.clone(),
            Some((_, last)) if key > last => *last = key.clone(),
            Some(_) => {}
        }
    }

    /// The number of rows written with garbage.
    pub fn garbage_rows(&self) -> u64 {
        self.garbage_rows
    }

    /// The lowest and the highest key that received garbage since the last call.
    pub fn take_littered(&mut self) -> Option<(Key, Key)> {
        self.littered.take()
    }

    /// Records that the old content of a row is no longer needed.
    pub(crate) fn release(&mut self, row: &[u8]) {
        self.released.push(row.to_vec());
    }

    /// The rows to [release](latitude_storage::Engine::release) after the batch is written.
    pub fn take_released(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.released)
    }

    /// The writes, as one batch.
    pub fn into_batch(mut self) -> Batch {
        self.close_rows();
        let mut batch = Batch::new();
        for (key, row) in self.writes {
            match row {
                Some(row) => batch.put(Column::Base, key, row),
                None => batch.delete(Column::Base, key),
            }
        }
        for (row, value) in self.hints {
            match value {
                Some(value) => batch.put(Column::Node, row, value),
                None => batch.delete(Column::Node, row),
            }
        }
        batch
    }
}

/// The rows of `below`, replaced by those that are `written`. Both ascend. `encode` returns `None` for a removed row.
fn overlaid<'a, T: 'a>(
    written: impl Iterator<Item = (&'a Vec<u8>, &'a T)>,
    encode: impl Fn(&T) -> Option<Bytes>,
    below: impl Iterator<Item = Result<(Bytes, Bytes)>>,
) -> impl Iterator<Item = Result<(Bytes, Bytes)>> {
    let (mut written, mut below) = (written.peekable(), below.peekable());
    std::iter::from_fn(move || {
        loop {
            let Some((key, _)) = written.peek() else { return below.next() };
            match below.peek() {
                Some(Ok((other, _))) if key[..] == other[..] => drop(below.next()),
                Some(Ok((other, _))) if key[..] < other[..] => {}
                Some(_) => return below.next(),
                None => {}
            }
            let (key, row) = written.next()?;
            if let Some(row) = encode(row) {
                return Some(Ok((Bytes::copy_from_slice(key), row)));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_write_hides_a_prefetched_row() {
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let old = Some(Bytes::from_static(b"old"));
        let mut staged = Staged::new(&engine).with_prefetched([(vec![1], old.clone())].into());
        assert_eq!(staged.get(&[1]), Ok(old));
        staged.delete(vec![1]);
        assert_eq!(staged.get(&[1]), Ok(None));
    }

    #[test]
    fn a_batch_keeps_replaced_rows_only_on_request_and_up_to_their_limit() {
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let large = Bytes::from(vec![0; REPLACED_BYTES_MAX / 64]);
        let tombstone = ValueRow {
            commit_ts: CommitTimestamp::ZERO,
            ordinal: 0,
            version: latitude_types::WriteTime::of_log_write(CommitTimestamp::ZERO, 0),
            content: latitude_crdt::Content::Deleted,
            extensions: Vec::new(),
            deps: Dependencies::default(),
        };
        for (has_history, kept) in [(false, 0), (true, 64)] {
            let mut staged = Staged::new(&engine).keeping_replaced(has_history);
            staged.put(vec![1], large.clone());
            (0..70).for_each(|_| staged.keep_replaced(&Key::new(b"k").unwrap(), &[1], &tombstone));
            assert_eq!(staged.take_replaced().len(), kept);
        }
    }

    proptest! {
        #[test]
        fn a_staged_scan_equals_a_scan_after_the_write(
            there in prop::collection::btree_map(0u8..20, any::<u8>(), 0..12),
            written in prop::collection::btree_map(0u8..20, prop::option::of(any::<u8>()), 0..12),
            (start, end) in (0u8..20, 0u8..20),
        ) {
            let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
            let mut before = Staged::new(&engine);
            there.iter().for_each(|(key, row)| before.put(vec![*key], vec![*row]));
            let batch = before.into_batch();
            engine.write(batch).unwrap();
            let mut staged = Staged::new(&engine);
            for (key, row) in &written {
                match row {
                    Some(row) => staged.put(vec![*key], vec![*row]),
                    None => staged.delete(vec![*key]),
                }
            }
            let span = || Span { start: vec![start.min(end)], end: vec![start.max(end)] };
            let found: Vec<_> = staged.scan(span()).map(Result::unwrap).collect();
            let batch = staged.into_batch();
            engine.write(batch).unwrap();
            let after: Vec<_> = engine.scan(Column::Base, span().scan()).map(Result::unwrap).collect();
            prop_assert_eq!(found, after);
        }
    }
}
