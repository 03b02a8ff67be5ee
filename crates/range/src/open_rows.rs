//! The collections that a batch of entries keeps decoded, so that many changes of one key decode and encode it once.
//!
//! An open row equals its encoding, so apply writes the same rows however entries are batched (INV-9).

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::extension;
use crate::row::{ValueRow, size};

/// The memory of the open rows above which a batch encodes them. A full set of short elements takes about 12 MiB.
const BYTES_MAX: usize = 32 << 20;

/// A decoded row.
pub(crate) struct OpenRow {
    pub(crate) row: ValueRow,
    /// Whether the row has changed since it was decoded.
    pub(crate) is_changed: bool,
    bytes: usize,
}

/// Decoded rows by their keys in the store.
#[derive(Default)]
pub(crate) struct OpenRows {
    rows: BTreeMap<Vec<u8>, OpenRow>,
    bytes: usize,
}

impl OpenRows {
    pub(crate) fn get(&self, row_key: &[u8]) -> Option<&OpenRow> {
        self.rows.get(row_key)
    }

    /// The rows within these bounds that have changed, ascending.
    pub(crate) fn changed<'a>(
        &'a self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl Iterator<Item = (&'a Vec<u8>, &'a ValueRow)> + use<'a> {
        let changed = self.rows.range::<[u8], _>(bounds).filter(|(_, open)| open.is_changed);
        changed.map(|(row_key, open)| (row_key, &open.row))
    }

    /// Whether the rows must be [closed](Self::close) before another one is inserted.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    /// Adds a row that is not open.
    pub(crate) fn insert(&mut self, row_key: Vec<u8>, row: ValueRow, is_changed: bool) {
        let elements = size_of_val(row.content.elements());
        let bytes = size_of::<OpenRow>()
            + row_key.len()
            + elements
            + size(&row.content)
            + extension::size(&row.extensions);
        self.bytes += bytes;
        let previous = self.rows.insert(row_key, OpenRow { row, is_changed, bytes });
        assert!(previous.is_none(), "a row is open once");
    }

    pub(crate) fn remove(&mut self, row_key: &[u8]) -> Option<OpenRow> {
        self.rows.remove(row_key).inspect(|open| self.bytes -= open.bytes)
    }

    /// Removes all rows, and encodes those that have changed.
    pub(crate) fn close(&mut self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + use<> {
        let changed = std::mem::take(self).rows.into_iter().filter(|(_, open)| open.is_changed);
        changed.map(|(row_key, open)| (row_key, open.row.encode()))
    }
}

#[cfg(test)]
mod tests;
