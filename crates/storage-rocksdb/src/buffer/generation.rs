//! The rows of consecutive batches, which one drain writes to RocksDB.
//!
//! A writer only appends its rows to a list. The next reader of the column, or else the drain, sorts them into an
//! index. So nothing is sorted under the store's write lock.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use latitude_storage::{Column, Scan};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::{BatchRows, Content, Row};
use crate::journal::{Position, Prepared};

/// A scan takes this many rows from the index at a time, and holds no lock in between.
const CHUNK_ROWS: usize = 16;

/// A generation up to one of its batches. A clone does not see the rows that are pushed later.
#[derive(Clone)]
pub(crate) struct Generation {
    shared: Arc<Shared>,
    /// The number of visible versions in each column.
    counts: [usize; Column::ALL.len()],
    /// The end of the last visible batch in the journal.
    pub(crate) end: Position,
}

struct Shared {
    columns: [ColumnRows; Column::ALL.len()],
    bytes: AtomicUsize,
    /// The buffer's total, which includes `bytes` until the last reader is gone.
    held_bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct ColumnRows {
    /// The rows that follow those of the index.
    unsorted: Mutex<Vec<Row>>,
    index: RwLock<Index>,
}

#[derive(Default)]
struct Index {
    /// The number of each key's latest version.
    latest: BTreeMap<Bytes, usize>,
    /// All versions, in the order of writing.
    versions: Vec<Version>,
}

struct Version {
    content: Content,
    /// The number of the key's previous version.
    previous: Option<usize>,
}

impl Generation {
    pub(super) fn new(held_bytes: &Arc<AtomicUsize>) -> Self {
        let shared = Shared {
            columns: Default::default(),
            bytes: AtomicUsize::new(0),
            held_bytes: Arc::clone(held_bytes),
        };
        Self { shared: Arc::new(shared), counts: [0; _], end: Position::default() }
    }

    /// The memory that all of its rows take.
    pub(crate) fn bytes(&self) -> usize {
        self.shared.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn push(&mut self, batch: BatchRows, committed: &Prepared) {
        assert!(self.end.sequence < committed.end.sequence, "batches keep the journal's order");
        for ((column, (key, content)), pointer) in batch.rows.into_iter().zip(&committed.pointers) {
            let row = (key, pointer.map_or(content, Content::Pointer));
            self.shared.columns[column as usize].unsorted.lock().push(row);
            self.counts[column as usize] += 1;
        }
        self.shared.bytes.fetch_add(batch.bytes, Ordering::Relaxed);
        self.end = committed.end;
    }

    pub(super) fn get(&self, column: Column, key: &[u8]) -> Option<Content> {
        let index = self.index(column)?;
        let content = index.visible(*index.latest.get(key)?, self.counts[column as usize])?;
        Some(content.clone().detached())
    }

    /// The rows of a span, including deleted ones. `None`: there are none.
    pub(super) fn scan(
        &self,
        column: Column,
        scan: &Scan,
    ) -> Option<impl Iterator<Item = Row> + Send + use<>> {
        let mut chunk = self.chunk(column, scan)?.into_iter();
        let (generation, mut rest) = (self.clone(), scan.clone());
        let mut may_continue = chunk.len() == CHUNK_ROWS;
        Some(std::iter::from_fn(move || {
            let (key, content) = chunk.next()?;
            if may_continue && chunk.as_slice().is_empty() {
                match rest.reverse {
                    true => rest.end = Some(key.to_vec()),
                    false => rest.start = [&key[..], &[0]].concat(),
                }
                chunk = generation.chunk(column, &rest).unwrap_or_default().into_iter();
                may_continue = chunk.len() == CHUNK_ROWS;
            }
            Some((Bytes::copy_from_slice(&key), content.detached()))
        }))
    }

    /// Visits the last version of each row of a column, in the order of the keys.
    pub(crate) fn for_each(&self, column: Column, mut visit: impl FnMut(&[u8], &Content)) {
        let Some(index) = self.index(column) else { return };
        assert_eq!(index.versions.len(), self.counts[column as usize], "the generation is sealed");
        for (key, latest) in &index.latest {
            visit(key, &index.versions[*latest].content);
        }
    }

    /// The first rows of a scan. `None`: there are none.
    fn chunk(&self, column: Column, scan: &Scan) -> Option<Vec<Row>> {
        let index = self.index(column).filter(|_| !scan.is_empty())?;
        let end = scan.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let keys = index.latest.range::<[u8], _>((Bound::Included(&scan.start[..]), end));
        let rows = keys.filter_map(|(key, latest)| {
            let content = index.visible(*latest, self.counts[column as usize])?;
            Some((key.clone(), content.clone()))
        });
        let chunk: Vec<Row> = match scan.reverse {
            true => rows.rev().take(CHUNK_ROWS).collect(),
            false => rows.take(CHUNK_ROWS).collect(),
        };
        (!chunk.is_empty()).then_some(chunk)
    }

    /// The index of a column, with at least the visible versions. `None`: there are none.
    fn index(&self, column: Column) -> Option<RwLockReadGuard<'_, Index>> {
        let (rows, count) = (&self.shared.columns[column as usize], self.counts[column as usize]);
        if count == 0 {
            return None;
        }
        let index = rows.index.read();
        if index.versions.len() >= count {
            return Some(index);
        }
        drop(index);
        // The index is locked first, so that concurrent readers insert the rows in order.
        let mut index = rows.index.write();
        let unsorted = std::mem::take(&mut *rows.unsorted.lock());
        index.sort_in(unsorted);
        Some(RwLockWriteGuard::downgrade(index))
    }
}

impl Index {
    /// Adds the next rows. It is never inlined, so that a profile shows its cost.
    #[inline(never)]
    fn sort_in(&mut self, rows: Vec<Row>) {
        self.versions.reserve(rows.len());
        for (key, content) in rows {
            let previous = self.latest.insert(key, self.versions.len());
            self.versions.push(Version { content, previous });
        }
    }

    /// Follows a key's versions back from `number` to the latest one among the first `count`.
    fn visible(&self, mut number: usize, count: usize) -> Option<&Content> {
        while number >= count {
            number = self.versions[number].previous?;
        }
        Some(&self.versions[number].content)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.held_bytes.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}
