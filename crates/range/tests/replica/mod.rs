//! A replica for tests: a range's state machine on a store in memory, fed with encoded entries.

use std::collections::BTreeSet;

use bytes::Bytes;
use latitude_range::{
    Applied, ApplyError, Audited, Auditor, Content, Entry, Range, RangeMeta, Reader, Staged,
    ValueRow, image_spans,
};
use latitude_storage::key::base::{RowKind, decode, value_key};
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Batch, Column, Engine, Scan, View};
use latitude_types::{CommitTimestamp, Dependencies, Key, KeyspaceId, NodeId, RangeId, WriteTime};

/// One replica of one range.
pub(crate) struct Replica {
    engine: MemoryEngine,
    range: Range,
}

/// An item of a log.
#[derive(Clone)]
pub(crate) enum Logged {
    Entry(Entry),
    /// The nodes that have a replica from here on.
    Members(BTreeSet<NodeId>),
}

impl From<Entry> for Logged {
    fn from(entry: Entry) -> Self {
        Self::Entry(entry)
    }
}

impl Replica {
    /// A replica that has applied nothing, on a store that also has rows of these keys: other ranges of this
    /// keyspace and of others have their rows beside this one's.
    pub(crate) fn create(
        meta: &RangeMeta,
        neighbours: &[(KeyspaceId, Key)],
    ) -> Result<Self, ApplyError> {
        let engine = MemoryEngine::open(&MemoryDisk::new())?;
        let mut staged = Staged::new(&engine);
        Range::create(meta, &mut staged);
        let row = ValueRow {
            commit_ts: CommitTimestamp::ZERO,
            ordinal: 0,
            version: WriteTime::of_log_write(CommitTimestamp::ZERO, 0),
            content: Content::Plain(Bytes::from_static(b"a neighbour's")),
            extensions: Vec::new(),
            deps: Dependencies::default(),
        };
        for (keyspace, key) in neighbours {
            staged.put(value_key(*keyspace, key), row.encode());
        }
        let batch = staged.into_batch();
        engine.write(batch)?;
        let range = Range::open(meta.id, &engine)?;
        Ok(Self { engine, range })
    }

    /// A replica that has applied the whole log in batches of `batch_len` entries and, if `reopen` is set,
    /// was reopened before each batch. Also returns its replies.
    pub(crate) fn replay(
        meta: &RangeMeta,
        neighbours: &[(KeyspaceId, Key)],
        log: &[impl Into<Logged> + Clone],
        batch_len: usize,
        reopen: bool,
    ) -> Result<(Self, Vec<Applied>), ApplyError> {
        let mut replica = Self::create(meta, neighbours)?;
        let mut applied = Vec::new();
        for batch in log.chunks(batch_len) {
            if reopen {
                replica.range = replica.reopened()?;
            }
            applied.extend(replica.apply(batch)?);
        }
        Ok((replica, applied))
    }

    /// Applies entries as they are in a log, and writes their effects as one batch.
    pub(crate) fn apply(
        &mut self,
        entries: &[impl Into<Logged> + Clone],
    ) -> Result<Vec<Applied>, ApplyError> {
        let mut staged = Staged::new(&self.engine);
        let mut applied = Vec::new();
        for logged in entries {
            applied.push(match logged.clone().into() {
                Logged::Entry(entry) => {
                    self.range.apply(&Entry::decode(&entry.encode())?, &mut staged)?
                }
                Logged::Members(members) => {
                    self.range.members_changed(&members, &mut staged)?;
                    Applied::default()
                }
            });
        }
        let batch = staged.into_batch();
        self.engine.write(batch)?;
        Ok(applied)
    }

    /// Replaces its rows by those of another replica of the range.
    pub(crate) fn install(&mut self, other: &Self) -> Result<(), ApplyError> {
        let mut batch = Batch::new();
        for span in image_spans(other.range.meta()) {
            batch.delete_range(Column::Base, span.start.clone(), span.end.clone());
            for row in other.engine.scan(Column::Base, span.scan()) {
                let (key, value) = row?;
                batch.put(Column::Base, key, value);
            }
        }
        self.engine.write(batch)?;
        self.range = self.reopened()?;
        Ok(())
    }

    /// Removes rows of keys without the state machine's knowledge.
    pub(crate) fn lose(
        &mut self,
        is_lost: impl Fn(&RowKind, &[u8]) -> bool,
    ) -> Result<(), ApplyError> {
        let mut batch = Batch::new();
        for row in self.engine.scan(Column::Base, Scan::all()) {
            let (key, value) = row?;
            if decode(&key).is_some_and(|row| is_lost(&row.kind, &value)) {
                batch.delete(Column::Base, key);
            }
        }
        self.engine.write(batch)?;
        Ok(())
    }

    /// The state machine in memory.
    pub(crate) fn range(&self) -> &Range {
        &self.range
    }

    /// The state machine, opened again from the store.
    pub(crate) fn reopened(&self) -> Result<Range, ApplyError> {
        Range::open(self.id(), &self.engine)
    }

    /// The range's rows, for reading.
    pub(crate) fn reader(&self) -> Result<Reader<'_>, ApplyError> {
        Reader::new(self.id(), &self.engine)
    }

    /// The audit of its base.
    pub(crate) fn audited(&self) -> Result<Audited, ApplyError> {
        let mut auditor = Auditor::new(self.id());
        for span in image_spans(self.range.meta()) {
            for row in self.engine.scan(Column::Base, span.scan()) {
                let (key, value) = row?;
                auditor.add(&key, &value)?;
            }
        }
        Ok(auditor.finish())
    }

    /// Every row of the base, byte for byte.
    pub(crate) fn base(&self) -> Result<Vec<(Bytes, Bytes)>, ApplyError> {
        Ok(self.engine.scan(Column::Base, Scan::all()).collect::<Result<_, _>>()?)
    }

    fn id(&self) -> RangeId {
        self.range.meta().id
    }
}
