//! Encodes a batch before its place in the journal is known, so that writers encode in parallel.

use latitude_storage::{Batch, Column, Write};

use super::packed::Repeat;
use super::{Location, Pointer, record};
use crate::options::is_transient;

/// The minimum length of a value that RocksDB stores as a pointer. A shorter one is as cheap as the pointer.
/// Votes are shorter, so they keep no segment alive.
const POINTED_LEN_MIN: usize = 256;

/// A record without its location and its checksum, which depend on its predecessor.
pub(crate) struct Draft {
    /// The segment that its packed values refer to.
    pub(super) segment: u64,
    pub(super) record: record::Builder,
    /// For each write, the pointer that replaces its value. Offsets count from the start of the record.
    pub(crate) pointers: Vec<Option<Pointer>>,
}

impl Draft {
    /// `find` returns the parts of a value that `segment` already contains.
    pub(super) fn new(batch: &Batch, segment: u64, find: impl Fn(&[u8]) -> Vec<Repeat>) -> Self {
        let repeats = batch.iter().map(|write| match write {
            Write::Put { column: Column::Log | Column::Base, value, .. } => find(value),
            _ => Vec::new(),
        });
        let repeats: Vec<_> = repeats.collect();
        let mut record = record::Builder::new(batch, &repeats);
        let pointers = batch.iter().zip(&repeats).map(|(write, repeats)| {
            let (offset, stored) = record.push(write, repeats);
            let Write::Put { column, value, .. } = write else { return None };
            (is_transient(*column) && value.len() >= POINTED_LEN_MIN)
                .then(|| Pointer::new(Location { segment, offset }, stored, !repeats.is_empty()))
        });
        let pointers = pointers.collect();
        Self { segment, record, pointers }
    }
}
