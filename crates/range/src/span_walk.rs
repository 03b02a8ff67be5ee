//! Reads the long spans of a step at its leader, so that apply need not.
//!
//! ```text
//!   log:  ─ earlier entries ─┬─ noted entries ──────────┬─ the step, with its report
//!                         barrier ─ snapshot ─ walk ────┘
//! ```
//!
//! A row changes before the snapshot, in a [noted](crate::SpanNotes) entry, or in the Finish of a lock that the snapshot
//! has. The [report](SpanReport) covers all three.

use std::ops::ControlFlow;

use latitude_crdt::ValueType;
use latitude_storage::View;
use latitude_types::{KeySpan, RangeId, Timestamp};

use crate::command::Transaction;
use crate::key_locks::Locks;
use crate::meta::RangeMeta;
use crate::range::read_meta;
use crate::result::ApplyError;
use crate::span_report::SpanReport;
use crate::span_rows::{SpanRows, Tally};
use crate::staged::Staged;
use crate::step::Abort;

/// The most bytes in spans that a leader leaves to apply.
pub const SHORT_SPAN_BYTES_MAX: usize = 1 << 20;

/// The result of a walk.
#[derive(Clone, Debug)]
pub struct Walked {
    /// Its keys are only the locked ones.
    pub(crate) report: SpanReport,
    /// The index of the first condition on a span.
    pub(crate) first_condition: u32,
    /// Whether apply can read the spans itself within its limits.
    pub(crate) fits_apply: bool,
}

/// The summary of the rows between two adjacent bounds. Each span has all of them, or none.
#[derive(Clone, Copy, Default)]
struct Piece {
    last_change: Timestamp,
    first_expiry: Option<Timestamp>,
    /// Its rows and tombstones.
    stored: Tally,
}

struct Walker<'a> {
    meta: RangeMeta,
    base: Staged<'a>,
    on_row: &'a mut dyn FnMut(usize) -> ControlFlow<()>,
    live: Tally,
    report: SpanReport,
}

impl Transaction {
    /// Whether apply may have to read more than `rows_max` rows and tombstones for the spans, or more than
    /// [`SHORT_SPAN_BYTES_MAX`]. The probe itself reads no more than that.
    pub fn has_long_spans(
        &self,
        range: RangeId,
        snapshot: &dyn View,
        rows_max: usize,
    ) -> Result<bool, ApplyError> {
        let (meta, base) = (read_meta(range, snapshot)?, Staged::new(snapshot));
        let mut stored = Tally::default();
        for (_, span, mark) in self.marked_spans() {
            // A new leader may lack rows that the scan has passed.
            if mark > meta.last_commit_ts.time {
                return Ok(true);
            }
            let mut rows = SpanRows::new(meta.keyspace, span, &base);
            while let Some((key, row)) = rows.next_row()? {
                stored += Tally::of_row(&key, &row);
                if stored.rows > rows_max || stored.bytes > SHORT_SPAN_BYTES_MAX {
                    return Ok(true);
                }
                if row.commit_ts.time > mark {
                    return Ok(false);
                }
            }
        }
        Ok(false)
    }

    /// Reads each row of the spans once, up to the first condition that fails. Calls `on_row` with the bytes of each
    /// row and tombstone, and returns `None` if that breaks.
    pub fn walk_spans(
        &self,
        range: RangeId,
        snapshot: &dyn View,
        mut on_row: impl FnMut(usize) -> ControlFlow<()>,
    ) -> Result<Option<Walked>, ApplyError> {
        let (locks, mut report) = (Locks::load(range, snapshot)?, SpanReport::default());
        for span in self.spans().iter() {
            report.keys.extend(locks.exclusive(span).map(|(key, _)| key.clone()));
        }
        let (meta, base) = (read_meta(range, snapshot)?, Staged::new(snapshot));
        Walker { meta, base, on_row: &mut on_row, live: Tally::default(), report }.walk(self)
    }
}

impl Walker<'_> {
    /// Checks the conditions in their order, so that the same one fails as in apply.
    fn walk(mut self, part: &Transaction) -> Result<Option<Walked>, ApplyError> {
        let (mut pieces, mut in_apply) = (unread_pieces(part), Tally::default());
        'conditions: for (index, span, mark) in part.marked_spans() {
            let inside = pieces.iter_mut().filter(|(bounds, _)| span.contains(bounds.start()));
            for (bounds, known) in inside {
                if known.is_none() {
                    *known = self.read_piece(bounds, mark)?;
                }
                let Some(piece) = *known else { return Ok(None) };
                in_apply += piece.stored;
                if let Some(expiry) = piece.first_expiry {
                    let earliest = self.report.expiries.entry(index).or_insert(expiry);
                    *earliest = expiry.min(*earliest);
                }
                // No later entry makes a changed row old again, so the failure is final.
                let changed = (piece.last_change > mark).then_some(Abort::Condition(index));
                if let Some(abort) = changed.or(self.live.excess()) {
                    self.report.failure = Some((index, abort));
                    break 'conditions;
                }
            }
        }
        Ok(Some(Walked {
            report: self.report,
            first_condition: part.marked_spans().next().map_or(0, |(index, ..)| index),
            fits_apply: in_apply.excess().is_none(),
        }))
    }

    /// Reads a piece, up to a row that fails its condition. `None`: the caller has ended the walk.
    fn read_piece(
        &mut self,
        bounds: &KeySpan,
        mark: Timestamp,
    ) -> Result<Option<Piece>, ApplyError> {
        let mut piece = Piece::default();
        let mut rows = SpanRows::new(self.meta.keyspace, bounds, &self.base);
        while let Some((key, row)) = rows.next_row()? {
            let size = Tally::of_row(&key, &row);
            if (self.on_row)(size.bytes).is_break() {
                return Ok(None);
            }
            self.report.deps.join(&row.deps);
            self.report.last_change = self.report.last_change.max(row.commit_ts);
            piece.last_change = piece.last_change.max(row.commit_ts.time);
            piece.stored += size;
            if row.exists() {
                self.live += size;
            }
            if self.meta.value_type == ValueType::Register || self.meta.rules.has_lives {
                piece.first_expiry = piece.first_expiry.into_iter().chain(row.expires()).min();
            }
            if piece.last_change > mark || self.live.excess().is_some() {
                break;
            }
        }
        Ok(Some(piece))
    }
}

/// Cuts the keys at each bound of a span.
fn unread_pieces(part: &Transaction) -> Vec<(KeySpan, Option<Piece>)> {
    let bounds = part.marked_spans().flat_map(|(_, span, _)| [Some(span.start()), span.end()]);
    let mut starts: Vec<&[u8]> = bounds.flatten().collect();
    starts.sort_unstable();
    let ends = starts.iter().skip(1).copied().map(Some).chain([None]);
    let spans = starts.iter().zip(ends).filter_map(|(start, end)| KeySpan::new(start, end));
    spans.map(|span| (span, None)).collect()
}
