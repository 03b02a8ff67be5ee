//! Checks that a span is as a scan has found it.
//!
//! The scan's *mark* is the time of the last entry that it saw. Every later change leaves a row or a tombstone with a
//! higher commit timestamp, until a sweep drops the tombstone. A prepared write has no row yet, so the caller first
//! waits for the exclusive locks in the span.

use latitude_storage::key::base::{self, RowKind};
use latitude_types::{Key, KeySpan, Timestamp};

use crate::merge::MergeContext;
use crate::result::ApplyError;
use crate::row::{ValueRow, size};
use crate::staged::Staged;
use crate::step::Abort;

/// The most rows and tombstones in a transaction's spans in one range. The check delays the log. Votes depend on both
/// limits, so they are part of the format.
pub const SPAN_ROWS_MAX: usize = 10_000;
/// The most bytes in the keys and values of those rows. Dependencies do not count, because replicas differ in them.
pub const SPAN_BYTES_MAX: usize = 4 << 20;
/// The number of a key's id rows to skip one by one before a new scan is cheaper.
const IDS_STEPPED_MAX: usize = 16;

/// Checks the spans of one step, and counts their rows. It changes no row.
pub(crate) struct SpanCheck {
    context: MergeContext,
    rows: usize,
    bytes: usize,
}

impl SpanCheck {
    pub(crate) fn new(context: MergeContext) -> Self {
        Self { context, rows: 0, bytes: 0 }
    }

    /// Returns the reason why the condition with this index fails, if any. Calls `on_row` with each row that it reads.
    pub(crate) fn run(
        &mut self,
        index: u32,
        span: &KeySpan,
        mark: Timestamp,
        staged: &Staged<'_>,
        mut on_row: impl FnMut(&ValueRow),
    ) -> Result<Option<Abort>, ApplyError> {
        if !self.has_all_changes_since(mark) {
            return Ok(Some(Abort::Condition(index)));
        }
        let mut rest = base::value_span(self.context.keyspace, span);
        let (mut stored, mut ids) = (staged.scan(rest.clone()), 0);
        while let Some((row_key, bytes)) = stored.next().transpose()? {
            let Some(base::Row { key, kind, .. }) = base::decode(&row_key) else { continue };
            debug_assert!(span.contains(key.as_bytes()), "the check reads only its span");
            ids = if kind == RowKind::Value { 0 } else { ids + 1 };
            if kind == RowKind::Value {
                let row = ValueRow::decode(&bytes)?;
                on_row(&row);
                if !self.is_as_scanned(&row, mark) {
                    return Ok(Some(Abort::Condition(index)));
                }
                if let Some(excess) = self.count(&key, &row) {
                    return Ok(Some(excess));
                }
            } else if ids >= IDS_STEPPED_MAX {
                rest.start = base::id_span(self.context.keyspace, &key).end;
                stored = staged.scan(rest.clone());
            }
        }
        Ok(None)
    }

    /// Step 1: no deletion since the scan has lost its tombstone. A mark from the future would hide every change.
    fn has_all_changes_since(&self, mark: Timestamp) -> bool {
        self.context.swept <= mark && mark < self.context.at.commit_ts.time
    }

    /// Step 2: the scan has seen this row, and the row is still valid.
    ///
    /// [`ValueRow::changed`] would miss a transaction that takes effect below the mark, but finishes after the scan. A due
    /// register is not removed here, because another transaction may have locked it.
    fn is_as_scanned(&self, row: &ValueRow, mark: Timestamp) -> bool {
        row.commit_ts.time <= mark && !self.context.is_due_register(row)
    }

    /// Step 3: the work stays within the limits.
    fn count(&mut self, key: &Key, row: &ValueRow) -> Option<Abort> {
        debug_assert!(
            self.rows <= SPAN_ROWS_MAX && self.bytes <= SPAN_BYTES_MAX,
            "the check ends at the first row above a limit"
        );
        self.rows += 1;
        self.bytes += key.as_bytes().len() + size(&row.content);
        if self.rows > SPAN_ROWS_MAX {
            return Some(Abort::TooManyRows);
        }
        (self.bytes > SPAN_BYTES_MAX).then_some(Abort::TooManyBytes(self.bytes as u64))
    }
}
