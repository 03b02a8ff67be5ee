//! The transaction records of a range in memory, and the locks that they hold on keys and spans.
//!
//! A plain put reads no row, so it finds a lock only here.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use latitude_storage::{Column, View, key};
use latitude_types::{Key, KeySpan, NodeId, OperationId, RangeId, Timestamp};

use crate::meta::RangeMeta;
use crate::record::Record;
use crate::result::ApplyError;

/// The most records of a range. Votes depend on both limits, so they are part of the format.
pub const RECORDS_MAX: usize = 1024;
/// The most bytes in the records of a range.
pub const RECORD_BYTES_MAX: usize = 16 << 20;

/// One transaction's lock on a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyLock {
    /// The transaction.
    pub id: OperationId,
    /// The time of its vote in this range. It takes effect later than that.
    pub voted: Timestamp,
    /// Whether it writes the key. Otherwise it has only a condition on it.
    pub is_exclusive: bool,
}

/// The records of a range, and their locks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Locks {
    records: BTreeMap<OperationId, Arc<Record>>,
    /// One exclusive lock, or shared ones in the order of their ids. No list is empty.
    by_key: BTreeMap<Key, Vec<KeyLock>>,
    /// The records that lock spans.
    with_spans: BTreeMap<OperationId, Arc<Record>>,
    bytes: usize,
}

impl Locks {
    /// Reads the records of a range. The scan passes all recently deleted records, so it is too slow for each request.
    pub fn load(range: RangeId, view: &dyn View) -> Result<Self, ApplyError> {
        let mut locks = Self::default();
        for row in view.scan(Column::Base, key::local::records(range).scan()) {
            locks.insert(Record::decode(&row?.1)?);
        }
        Ok(locks)
    }

    /// Whether no key is locked. There may still be committed records.
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.with_spans.is_empty()
    }

    /// All records, in the order of their ids.
    pub fn records(&self) -> impl ExactSizeIterator<Item = &Arc<Record>> {
        self.records.values()
    }

    /// The record of a transaction.
    pub fn record(&self, id: &OperationId) -> Option<&Arc<Record>> {
        self.records.get(id)
    }

    /// Whether a transaction of this coordinator has voted before `time`, and its writes are not applied yet.
    pub fn has_unfinished(&self, coordinator: NodeId, time: Timestamp) -> bool {
        let is_of = |record: &Record| record.attempt.coordinator == coordinator;
        self.records().any(|it| is_of(it) && it.voted.time < time && !it.writes.is_empty())
    }

    /// The locks on a key, and then those on the spans that have it. So an exclusive lock is the first.
    pub fn on<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = KeyLock> {
        let around = self.with_spans.values().filter(move |record| record.spans.contains(key));
        let shared = around.map(|record| KeyLock {
            id: record.id,
            voted: record.voted.time,
            is_exclusive: false,
        });
        self.by_key.get(key).into_iter().flatten().copied().chain(shared)
    }

    /// Whether there is any lock [on](Self::on) a key.
    pub fn is_locked(&self, key: &[u8]) -> bool {
        self.on(key).next().is_some()
    }

    /// The locked spans, each with its transaction.
    pub fn spans(&self) -> impl Iterator<Item = (&KeySpan, OperationId)> {
        self.with_spans.iter().flat_map(|(id, record)| record.spans.iter().map(|span| (span, *id)))
    }

    /// The keys with locks of their own, in order.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.by_key.keys()
    }

    /// The exclusive locks in a span, in the order of their keys.
    pub fn exclusive<'a>(
        &'a self,
        span: &KeySpan,
    ) -> impl Iterator<Item = (&'a Key, KeyLock)> + use<'a> {
        let end = span.end().map_or(Bound::Unbounded, Bound::Excluded);
        let locked = self.by_key.range::<[u8], _>((Bound::Included(span.start()), end));
        locked.map(|(key, locks)| (key, locks[0])).filter(|(_, lock)| lock.is_exclusive)
    }

    /// The time of the earliest vote among the exclusive locks in a span.
    pub fn oldest_exclusive(&self, span: &KeySpan) -> Option<Timestamp> {
        self.exclusive(span).map(|(_, lock)| lock.voted).min()
    }

    /// The locks that conflict with an exclusive or a shared access to a key.
    pub fn blocking<'a>(
        &'a self,
        key: &'a Key,
        is_exclusive: bool,
    ) -> impl Iterator<Item = KeyLock> + use<'a> {
        self.on(key.as_bytes()).filter(move |lock| is_exclusive || lock.is_exclusive)
    }

    pub(crate) fn has_room_for(&self, record: &Record) -> bool {
        self.records.len() < RECORDS_MAX && self.bytes + record.size() <= RECORD_BYTES_MAX
    }

    /// The parts of the records that belong to a range.
    pub(crate) fn within(&self, meta: &RangeMeta) -> Self {
        let mut locks = Self::default();
        self.records().filter_map(|record| record.within(meta)).for_each(|part| locks.insert(part));
        locks
    }

    /// Adds a record, or replaces the one with its id.
    pub(crate) fn insert(&mut self, record: Record) {
        let record = Arc::new(record);
        self.remove(&record.id);
        self.lock_spans(&record);
        self.lock_keys(&record);
        self.bytes += record.size();
        self.records.insert(record.id, record);
    }

    /// Keeps the checked spans unchanged until the Finish. Call it first, because a record may write into its own spans.
    fn lock_spans(&mut self, record: &Arc<Record>) {
        // Not `assert!`: a panic in apply would stop every replica.
        debug_assert!(
            record.spans.iter().all(|span| self.exclusive(span).next().is_none()),
            "a locked span has no prepared write of another transaction"
        );
        if !record.spans.is_empty() {
            self.with_spans.insert(record.id, Arc::clone(record));
        }
    }

    fn lock_keys(&mut self, record: &Record) {
        let (id, voted) = (record.id, record.voted.time);
        for (key, is_exclusive) in record.locked_keys() {
            debug_assert!(
                self.blocking(key, is_exclusive).all(|held| held.id == id),
                "an exclusive lock must be alone on its key"
            );
            let locks = self.by_key.entry(key.clone()).or_default();
            let index = locks.partition_point(|lock| lock.id < id);
            locks.insert(index, KeyLock { id, voted, is_exclusive });
        }
    }

    pub(crate) fn remove(&mut self, id: &OperationId) {
        let Some(record) = self.records.remove(id) else { return };
        self.with_spans.remove(id);
        self.bytes -= record.size();
        for (key, _) in record.locked_keys() {
            if let Some(locks) = self.by_key.get_mut(key) {
                locks.retain(|lock| lock.id != *id);
                if locks.is_empty() {
                    self.by_key.remove(key);
                }
            }
        }
    }
}
