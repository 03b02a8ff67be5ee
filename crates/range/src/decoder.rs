//! Limits the work of a read that grows with the size of a collection, and shares it between requests.
//!
//! ```text
//!   read with an Allowance ─ enough ─▶ result
//!          └─ exceeded ─▶ the caller waits for its turn, and repeats the read with SharedRows
//! ```

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use latitude_storage::Kind;
use latitude_types::{Key, KeyspaceId};

use crate::codec::DecodeError;
use crate::result::ApplyError;
use crate::row::ValueRow;

/// The most bytes of collections and their changes that count as little work: about 850 short elements.
pub const SMALL_WORK_BYTES_MAX: usize = 32 << 10;
/// The limits of the shared rows: their number, and their encoded bytes. Decoded, they take up to five times as much.
const SHARED_ROWS_MAX: usize = 16;
const SHARED_BYTES_MAX: usize = 4 << 20;

/// How a [reader](crate::Reader::decoding) decodes collections.
#[derive(Clone, Copy, Default)]
pub enum Decoder<'a> {
    /// Decodes each row, whatever its size.
    #[default]
    Unlimited,
    /// Fails with [`Kind::Miss`] before it exceeds the allowance.
    Limited(&'a Allowance),
    /// Decodes a large row once for all readers that get its key.
    Shared(&'a SharedRows),
}

impl Decoder<'_> {
    /// Call this before decoding or merging this many bytes.
    pub(crate) fn charge(self, bytes: usize) -> Result<(), ApplyError> {
        let Self::Limited(allowance) = self else { return Ok(()) };
        allowance.used.fetch_add(bytes, Ordering::Relaxed);
        match allowance.is_exceeded() {
            true => {
                Err(latitude_storage::Error::new(Kind::Miss, "the collections are large").into())
            }
            false => Ok(()),
        }
    }
}

/// Allows one read [`SMALL_WORK_BYTES_MAX`].
#[derive(Default)]
pub struct Allowance {
    used: AtomicUsize,
}

impl Allowance {
    /// Whether the read has needed more.
    pub fn is_exceeded(&self) -> bool {
        self.used.load(Ordering::Relaxed) > SMALL_WORK_BYTES_MAX
    }
}

/// The large rows that a node has decoded last.
///
/// A reader gets a shared row only if its own snapshot has the same bytes. So no write needs to invalidate one.
#[derive(Default)]
pub struct SharedRows {
    /// At most one row of each key. The last one was used last.
    rows: Mutex<VecDeque<Arc<SharedRow>>>,
}

struct SharedRow {
    keyspace: KeyspaceId,
    key: Key,
    encoded: Bytes,
    decoded: OnceLock<Result<Arc<ValueRow>, DecodeError>>,
    count: OnceLock<usize>,
}

impl SharedRow {
    fn is_of(&self, keyspace: KeyspaceId, key: &Key) -> bool {
        self.keyspace == keyspace && self.key == *key
    }
}

impl SharedRows {
    /// The bytes of the large row that a key had when it was last read.
    pub fn last_of(&self, keyspace: KeyspaceId, key: &Key) -> Option<Bytes> {
        self.rows().iter().find(|row| row.is_of(keyspace, key)).map(|row| row.encoded.clone())
    }

    /// Drops the row of a key that is no longer large.
    pub(crate) fn forget(&self, keyspace: KeyspaceId, key: &Key) {
        self.rows().retain(|row| !row.is_of(keyspace, key));
    }

    /// The elements or fields of a row. A shared one is counted only once.
    pub(crate) fn count(&self, row: &ValueRow) -> usize {
        let is_same = |shared: &&Arc<SharedRow>| matches!(shared.decoded.get(), Some(Ok(decoded)) if std::ptr::eq(&**decoded, row));
        let shared = self.rows().iter().find(is_same).cloned();
        let count = || row.content.count();
        shared.map_or_else(count, |shared| *shared.count.get_or_init(count))
    }

    fn rows(&self) -> MutexGuard<'_, VecDeque<Arc<SharedRow>>> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decodes the row of a key, or waits for the reader that is decoding the same bytes.
    pub(crate) fn decode(
        &self,
        keyspace: KeyspaceId,
        key: &Key,
        encoded: Bytes,
    ) -> Result<Arc<ValueRow>, DecodeError> {
        let row = self.find_or_add(keyspace, key, encoded);
        row.decoded.get_or_init(|| ValueRow::decode(&row.encoded).map(Arc::new)).clone()
    }

    fn find_or_add(&self, keyspace: KeyspaceId, key: &Key, encoded: Bytes) -> Arc<SharedRow> {
        let mut rows = self.rows();
        let index = rows.iter().position(|row| row.is_of(keyspace, key));
        // A clone of the same buffer needs no comparison.
        let is_same =
            |row: &Arc<SharedRow>| std::ptr::eq(&*row.encoded, &*encoded) || row.encoded == encoded;
        let known = index.and_then(|index| rows.remove(index)).filter(is_same);
        let row = known.unwrap_or_else(|| {
            let (decoded, count) = Default::default();
            Arc::new(SharedRow { keyspace, key: key.clone(), encoded, decoded, count })
        });
        // The new row stays even if it exceeds the limit alone.
        let mut bytes = rows.iter().chain([&row]).map(|row| row.encoded.len()).sum::<usize>();
        while (rows.len() >= SHARED_ROWS_MAX || bytes > SHARED_BYTES_MAX)
            && let Some(oldest) = rows.pop_front()
        {
            bytes -= oldest.encoded.len();
        }
        rows.push_back(Arc::clone(&row));
        row
    }
}

#[cfg(test)]
mod tests;
