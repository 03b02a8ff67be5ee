//! Copies a batch into the form in which the buffer keeps it.
//!
//! The keys and values of a batch share one allocation. So the writer frees its own small allocations while they are in
//! the CPU cache, and no short key keeps a whole message in memory.

use bytes::Bytes;
use latitude_storage::{Batch, Column, Write};

use crate::journal::Pointer;

/// The approximate memory that a generation needs for a row, besides its key and its value.
const ROW_BYTES: usize = 192;
/// A longer value is shared with its batch instead of copied.
const COPIED_LEN_MAX: usize = 16 << 10;

/// A key and its content.
pub(crate) type Row = (Bytes, Content);

/// The effect of a write on its row.
#[derive(Clone)]
pub(crate) enum Content {
    Value(Bytes),
    Pointer(Pointer),
    Deleted,
}

impl Content {
    /// A copy that keeps no other row in memory.
    pub(super) fn detached(self) -> Self {
        match self {
            Self::Value(value) if is_copied(&value) => Self::Value(Bytes::copy_from_slice(&value)),
            other => other,
        }
    }
}

/// One row for each write of a batch. Their pointers are still those of the draft.
pub(crate) struct BatchRows {
    pub(super) rows: Vec<(Column, Row)>,
    pub(super) bytes: usize,
}

impl BatchRows {
    /// Copies a batch without range deletions, if `reserve` grants its size.
    pub(super) fn copy(
        batch: &Batch,
        pointers: &[Option<Pointer>],
        reserve: impl FnOnce(usize) -> bool,
    ) -> Option<Self> {
        if batch.iter().any(|write| matches!(write, Write::DeleteRange { .. })) {
            return None;
        }
        let writes = || batch.iter().zip(pointers).map(|(write, pointer)| parts(write, *pointer));
        let (mut bytes, mut block_len) = (0, 0);
        for (_, key, value) in writes() {
            bytes += ROW_BYTES + key.len() + value.map_or(0, Bytes::len);
            block_len += key.len() + copied_part(value).len();
        }
        if !reserve(bytes) {
            return None;
        }
        let mut block = Vec::with_capacity(block_len);
        for (_, key, value) in writes() {
            block.extend_from_slice(key);
            block.extend_from_slice(copied_part(value));
        }
        let mut block = Bytes::from(block);
        let rows = writes().zip(pointers).map(|((column, key, value), pointer)| {
            let key = block.split_to(key.len());
            let content = match value {
                Some(value) if is_copied(value) => Content::Value(block.split_to(value.len())),
                Some(value) => Content::Value(value.clone()),
                None => pointer.map_or(Content::Deleted, Content::Pointer),
            };
            (column, (key, content))
        });
        Some(Self { rows: rows.collect(), bytes })
    }
}

/// The column and the key of a write, and its value unless a pointer replaces it.
fn parts(write: &Write, pointer: Option<Pointer>) -> (Column, &Bytes, Option<&Bytes>) {
    match write {
        Write::Put { column, key, value } => (*column, key, pointer.is_none().then_some(value)),
        Write::Delete { column, key } => (*column, key, None),
        Write::DeleteRange { .. } => unreachable!("range deletions bypass the buffer"),
    }
}

fn is_copied(value: &[u8]) -> bool {
    value.len() <= COPIED_LEN_MAX
}

fn copied_part(value: Option<&Bytes>) -> &[u8] {
    match value {
        Some(value) if is_copied(value) => value,
        _ => &[],
    }
}
