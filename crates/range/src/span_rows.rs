//! Reads and counts the rows and tombstones in the spans of a transaction.

use std::ops::AddAssign;

use bytes::Bytes;
use latitude_storage::key::Span;
use latitude_storage::key::base::{self, RowKind};
use latitude_types::{Key, KeySpan, KeyspaceId};

use crate::result::ApplyError;
use crate::row::{ValueRow, size};
use crate::staged::Staged;
use crate::step::Abort;

/// The most rows in a transaction's spans in one range. A step without a report also counts tombstones, and counts a row
/// for each span. Votes depend on both limits, so they are part of the format.
pub const SPAN_ROWS_MAX: usize = 10_000;
/// The most bytes in the keys and values of those rows. Dependencies do not count, because replicas differ in them.
pub const SPAN_BYTES_MAX: usize = 4 << 20;
/// The number of a key's id rows to skip one by one before a new scan is cheaper.
const IDS_STEPPED_MAX: usize = 16;

type Stored<'a> = Box<dyn Iterator<Item = latitude_storage::Result<(Bytes, Bytes)>> + 'a>;

/// The rows and tombstones of a span, in order.
pub(crate) struct SpanRows<'a> {
    keyspace: KeyspaceId,
    staged: &'a Staged<'a>,
    rest: Span,
    stored: Stored<'a>,
}

impl<'a> SpanRows<'a> {
    pub(crate) fn new(keyspace: KeyspaceId, span: &KeySpan, staged: &'a Staged<'a>) -> Self {
        let rest = base::value_span(keyspace, span);
        Self { keyspace, staged, stored: Box::new(staged.scan(rest.clone())), rest }
    }

    pub(crate) fn next_row(&mut self) -> Result<Option<(Key, ValueRow)>, ApplyError> {
        let mut ids = 0;
        while let Some((row_key, bytes)) = self.stored.next().transpose()? {
            let Some(base::Row { key, kind, .. }) = base::decode(&row_key) else { continue };
            if kind == RowKind::Value {
                return Ok(Some((key, ValueRow::decode(&bytes)?)));
            }
            ids += 1;
            if ids >= IDS_STEPPED_MAX {
                self.rest.start = base::beside_value(self.keyspace, &key).end;
                self.stored = Box::new(self.staged.scan(self.rest.clone()));
            }
        }
        Ok(None)
    }
}

/// A number of rows, and the bytes of their keys and values.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tally {
    pub(crate) rows: usize,
    pub(crate) bytes: usize,
}

impl Tally {
    pub(crate) fn of_row(key: &Key, row: &ValueRow) -> Self {
        Self { rows: 1, bytes: key.as_bytes().len() + size(&row.content) }
    }

    /// The limit that it exceeds, if any.
    pub(crate) fn excess(self) -> Option<Abort> {
        if self.rows > SPAN_ROWS_MAX {
            return Some(Abort::TooManyRows);
        }
        (self.bytes > SPAN_BYTES_MAX).then_some(Abort::TooManyBytes(self.bytes as u64))
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, added: Self) {
        self.rows += added.rows;
        self.bytes += added.bytes;
    }
}
