//! A view with batches on top that exist only in memory. It shows what writes would do, and changes no store.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::{Batch, Column, Result, Rows, Scan, View, Write};

/// A view, as it would be after some batches.
pub struct Layered<V> {
    below: V,
    layers: Layers,
}

/// The effect of some batches. A clone is cheap, and later writes do not change it.
#[derive(Clone, Default)]
pub struct Layers {
    columns: [Arc<Layer>; Column::ALL.len()],
}

#[derive(Clone, Default)]
struct Layer {
    /// `None` is a deleted row.
    rows: BTreeMap<Bytes, Option<Bytes>>,
    /// Disjoint spans, by start, in which all rows of the view below are deleted.
    deleted: BTreeMap<Bytes, Bytes>,
}

impl Layer {
    fn delete_range(&mut self, mut start: Bytes, mut end: Bytes) {
        self.rows.extract_if(start.clone()..end.clone(), |_, _| true).for_each(drop);
        while let Some((from, to)) = self.deleted.range(..=end.clone()).next_back()
            && *to >= start
        {
            let from = from.clone();
            (start, end) = (start.min(from.clone()), end.max(to.clone()));
            self.deleted.remove(&from);
        }
        self.deleted.insert(start, end);
    }

    /// Returns the next written row of a scan, and narrows the scan to the keys after it.
    fn next_row(&self, rest: &mut Scan) -> Option<(Bytes, Bytes)> {
        if rest.is_empty() {
            return None;
        }
        let end = rest.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let written = self.rows.range::<[u8], _>((Bound::Included(&rest.start[..]), end));
        let mut written = written.filter_map(|(key, row)| Some((key.clone(), row.clone()?)));
        let (key, row) = if rest.reverse { written.next_back() } else { written.next() }?;
        match rest.reverse {
            true => rest.end = Some(key.to_vec()),
            false => rest.start = [&key[..], &[0]].concat(),
        }
        Some((key, row))
    }

    fn hides(&self, key: &[u8]) -> bool {
        let mut before = self.deleted.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        self.rows.contains_key(key) || before.next_back().is_some_and(|(_, end)| key < &end[..])
    }
}

impl<V: View> Layered<V> {
    /// Starts without batches.
    pub fn new(below: V) -> Self {
        Layers::default().over(below)
    }

    /// The view without the batches.
    pub fn below(&self) -> &V {
        &self.below
    }

    /// Adds a batch.
    pub fn write(&mut self, batch: Batch) {
        self.layers.write(batch);
    }
}

impl<V: View> View for Layered<V> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        self.layers.get(column, key).map_or_else(|| self.below.get(column, key), Ok)
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        self.layers.scan(column, scan.clone(), self.below.scan(column, scan))
    }
}

impl Layers {
    /// Puts the batches on top of a view.
    pub fn over<V>(self, below: V) -> Layered<V> {
        Layered { below, layers: self }
    }

    /// Adds a batch.
    pub fn write(&mut self, batch: Batch) {
        for write in batch {
            match write {
                Write::Put { column, key, value } => {
                    self.layer_mut(column).rows.insert(key, Some(value));
                }
                Write::Delete { column, key } => {
                    self.layer_mut(column).rows.insert(key, None);
                }
                Write::DeleteRange { column, start, end } => {
                    self.layer_mut(column).delete_range(start, end);
                }
            }
        }
    }

    fn layer_mut(&mut self, column: Column) -> &mut Layer {
        Arc::make_mut(&mut self.columns[column as usize])
    }

    /// The result of a get. `None`: no batch has written or deleted the key.
    pub fn get(&self, column: Column, key: &[u8]) -> Option<Option<Bytes>> {
        let layer = &self.columns[column as usize];
        layer.hides(key).then(|| layer.rows.get(key).cloned().flatten())
    }

    /// Merges the batches into the rows that the same scan returns `below`.
    pub fn scan<'a>(&self, column: Column, mut scan: Scan, below: Rows<'a>) -> Rows<'a> {
        let (layer, reverse) = (Arc::clone(&self.columns[column as usize]), scan.reverse);
        let scanned = Arc::clone(&layer);
        let mut written = std::iter::from_fn(move || scanned.next_row(&mut scan)).peekable();
        let is_shown =
            move |row: &Result<(Bytes, Bytes)>| !row.as_ref().is_ok_and(|row| layer.hides(&row.0));
        let mut below = below.filter(is_shown).peekable();
        let mut has_failed = false;
        Box::new(std::iter::from_fn(move || {
            let is_written_first = match (written.peek(), below.peek()) {
                _ if has_failed => return None,
                (Some((key, _)), Some(Ok((other, _)))) => (key < other) != reverse,
                (_, next) => next.is_none(),
            };
            let row = if is_written_first { written.next().map(Ok) } else { below.next() };
            has_failed = matches!(row, Some(Err(_)));
            row
        }))
    }
}

impl View for &dyn View {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>> {
        (**self).get(column, key)
    }

    fn scan(&self, column: Column, scan: Scan) -> Rows<'_> {
        (**self).scan(column, scan)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Engine;
    use crate::memory::{MemoryDisk, MemoryEngine};

    fn batch() -> impl Strategy<Value = Batch> {
        proptest::collection::vec((0..4u8, 0..12u8, 0..12u8), 0..20).prop_map(|writes| {
            let mut batch = Batch::new();
            for (kind, a, b) in writes {
                match kind {
                    0 => batch.delete(Column::Base, vec![a]),
                    1 => batch.delete_range(Column::Base, vec![a], vec![b]),
                    _ => batch.put(Column::Base, vec![a], vec![b]),
                }
            }
            batch
        })
    }

    proptest! {
        #[test]
        fn it_reads_like_a_store_that_has_the_batch(first in batch(), second in batch(), start in 0..12u8, end in 0..13u8) {
            let engine = || MemoryEngine::open(&MemoryDisk::new()).unwrap();
            let (below, expected) = (engine(), engine());
            below.write(first.clone()).unwrap();
            expected.write(first).unwrap();
            expected.write(second.clone()).unwrap();
            let mut layered = Layered::new(below);
            layered.write(second);
            prop_assert_eq!(layered.get(Column::Base, &[start]), expected.get(Column::Base, &[start]));
            for scan in [Scan::all(), Scan::between([start], [end]), Scan::between([start], [end]).reversed()] {
                let rows = |view: &dyn View| view.scan(Column::Base, scan.clone()).collect::<Vec<_>>();
                prop_assert_eq!(rows(&layered), rows(&expected));
            }
        }
    }
}
