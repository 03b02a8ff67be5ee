//! Checks that a span is as a scan has found it.
//!
//! The scan's *mark* is the time of the last entry that it saw. Every later change leaves a row or a tombstone with a
//! higher commit timestamp, until a sweep drops the tombstone. A prepared write has no row yet, so the caller first
//! waits for the exclusive locks in the span.
//!
//! Reading the spans delays the log. So the leader [walks](crate::span_walk) long ones first, and the step has its report.

use std::collections::BTreeMap;
use std::ops::Bound;

use latitude_types::{Key, KeySpan, Timestamp};

use crate::merge::MergeContext;
use crate::result::ApplyError;
use crate::row::ValueRow;
use crate::span_report::SpanReport;
use crate::span_rows::{SpanRows, Tally};
use crate::staged::Staged;
use crate::step::Abort;
use crate::sweep_times::SweepTimes;

/// Checks the spans of one step, and counts their rows. It changes no row.
pub(crate) struct SpanCheck<'a> {
    context: MergeContext,
    report: Option<&'a SpanReport>,
    /// The commit timestamps of the report's keys that have passed a check. Overlapping spans read each key once.
    passed: BTreeMap<&'a Key, Timestamp>,
    stored: Tally,
}

impl<'a> SpanCheck<'a> {
    pub(crate) fn new(context: MergeContext, report: Option<&'a SpanReport>) -> Self {
        Self { context, report, passed: BTreeMap::new(), stored: Tally::default() }
    }

    /// Returns the reason why the condition with this index fails, if any. Calls `on_row` with each row that it reads.
    pub(crate) fn run(
        &mut self,
        index: u32,
        span: &KeySpan,
        mark: Timestamp,
        staged: &Staged<'_>,
        on_row: impl FnMut(&ValueRow),
    ) -> Result<Option<Abort>, ApplyError> {
        let failed = Some(Abort::Condition(index));
        if !self.has_all_changes_since(span, mark, staged)? {
            return Ok(failed);
        }
        let Some(report) = self.report else {
            return self.check_rows(index, span, mark, staged, on_row);
        };
        if let Some((_, abort)) = report.failure.filter(|(condition, _)| *condition == index) {
            return Ok(Some(abort));
        }
        let now = self.context.at.commit_ts.time;
        if report.expiries.get(&index).is_some_and(|expiry| *expiry <= now)
            || !self.are_keys_as_scanned(report, span, mark, staged, on_row)?
        {
            return Ok(failed);
        }
        debug_assert!(
            self.stored.excess().is_some()
                || self.check_rows(index, span, mark, staged, |_| {}) != Ok(failed),
            "a report hides no change in {span}"
        );
        Ok(None)
    }

    /// Reads the whole span, up to the first row that has changed or exceeds a limit.
    fn check_rows(
        &mut self,
        index: u32,
        span: &KeySpan,
        mark: Timestamp,
        staged: &Staged<'_>,
        mut on_row: impl FnMut(&ValueRow),
    ) -> Result<Option<Abort>, ApplyError> {
        let mut rows = SpanRows::new(self.context.keyspace, span, staged);
        while let Some((key, row)) = rows.next_row()? {
            debug_assert!(span.contains(key.as_bytes()), "the check reads only its span");
            on_row(&row);
            if !self.is_as_scanned(&row, mark) {
                return Ok(Some(Abort::Condition(index)));
            }
            self.stored += Tally::of_row(&key, &row);
            if let Some(excess) = self.stored.excess() {
                return Ok(Some(excess));
            }
        }
        Ok(None)
    }

    /// Reads the keys of the span that may have changed since the walk.
    fn are_keys_as_scanned(
        &mut self,
        report: &'a SpanReport,
        span: &KeySpan,
        mark: Timestamp,
        staged: &Staged<'_>,
        mut on_row: impl FnMut(&ValueRow),
    ) -> Result<bool, ApplyError> {
        let end = span.end().map_or(Bound::Unbounded, Bound::Excluded);
        for key in report.keys.range::<[u8], _>((Bound::Included(span.start()), end)) {
            if self.passed.get(key).is_some_and(|changed| *changed <= mark) {
                continue;
            }
            let row = self.context.stored(key, staged)?;
            if let Some(row) = &row {
                on_row(row);
                if !self.is_as_scanned(row, mark) {
                    return Ok(false);
                }
            }
            self.passed.insert(key, row.map_or(Timestamp::ZERO, |row| row.commit_ts.time));
        }
        Ok(true)
    }

    /// Step 1: no deletion since the scan has lost its tombstone. A mark from the future would hide every change.
    fn has_all_changes_since(
        &self,
        span: &KeySpan,
        mark: Timestamp,
        staged: &Staged<'_>,
    ) -> Result<bool, ApplyError> {
        let MergeContext { range, swept, at, .. } = self.context;
        let has_deletions = swept <= mark
            || SweepTimes::staged(range, staged)?
                .is_some_and(|times| times.has_deletions_after(span, mark));
        Ok(has_deletions && mark < at.commit_ts.time)
    }

    /// Step 2: the scan has seen this row, and the row is still valid.
    ///
    /// [`ValueRow::changed`] would miss a transaction that takes effect below the mark, but finishes after the scan. A due
    /// key is not removed here, because another transaction may have locked it.
    fn is_as_scanned(&self, row: &ValueRow, mark: Timestamp) -> bool {
        row.commit_ts.time <= mark && !self.context.is_due(row)
    }
}
