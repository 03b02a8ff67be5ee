//! Runs: summaries of adjacent rows of a stream. Retention deletes a run as one span, without reading its
//! rows.
//!
//! HAZARD: a run must know every row in its span, and the range of each. So a row is recorded before it is
//! written, and all runs are discarded when keys move to another range. A row outside every run is read
//! before it is deleted.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use latitude_types::{RangeId, Timestamp};

/// The number of rows in a full run. Fewer rows are cheaper to delete one by one.
pub(super) const ROWS: usize = 64;

/// The runs of one origin's stream.
#[derive(Default)]
pub(super) struct Runs {
    /// Sorted and disjoint.
    runs: Vec<Run>,
    /// The store has no row above this origin timestamp.
    highest: Timestamp,
}

#[derive(Default)]
struct Run {
    from: Timestamp,
    to: Timestamp,
    rows: usize,
    /// The total size of the rows that are not deleted yet.
    bytes: usize,
    /// The origin timestamp of each range's last row.
    last: BTreeMap<RangeId, Timestamp>,
}

/// Runs that were selected for deletion.
#[derive(Default)]
pub(super) struct Taken {
    /// Sorted.
    pub(super) spans: Vec<RangeInclusive<Timestamp>>,
    pub(super) bytes: usize,
    /// The origin timestamp of each range's last row.
    pub(super) last: BTreeMap<RangeId, Timestamp>,
}

impl Runs {
    /// Records a row, and the range that controls its retention if that is known. A row that arrives out of
    /// order discards the run that covers it.
    pub(super) fn record(&mut self, origin_ts: Timestamp, range: Option<RangeId>, len: usize) {
        if origin_ts <= self.highest {
            if let Some(at) = self.find(origin_ts) {
                self.runs.remove(at);
            }
            return;
        }
        let before = std::mem::replace(&mut self.highest, origin_ts);
        let open = self.runs.pop_if(|run| run.rows < ROWS);
        let Some(range) = range else { return };
        let mut run = open.unwrap_or_else(|| Run { from: before.next(), ..Run::default() });
        (run.to, run.rows, run.bytes) = (origin_ts, run.rows + 1, run.bytes + len);
        run.last.insert(range, origin_ts);
        self.runs.push(run);
    }

    /// Records the deletion of a single row.
    pub(super) fn dropped(&mut self, origin_ts: Timestamp, len: usize) {
        let Some(at) = self.find(origin_ts) else { return };
        self.runs[at].bytes = self.runs[at].bytes.saturating_sub(len);
        if self.runs[at].bytes == 0 {
            self.runs.remove(at);
        }
    }

    pub(super) fn forget(&mut self) {
        self.runs.clear();
    }

    /// Removes and returns the full runs whose rows can all be deleted. `can_drop` decides that for a range's
    /// rows up to an origin timestamp.
    pub(super) fn take(&mut self, can_drop: impl Fn(RangeId, Timestamp) -> bool) -> Taken {
        let mut taken = Taken::default();
        let is_droppable = |run: &mut Run| {
            run.rows == ROWS && run.last.iter().all(|(range, last)| can_drop(*range, *last))
        };
        for run in self.runs.extract_if(.., is_droppable) {
            let adjacent = taken.spans.pop_if(|span| span.end().next() == run.from);
            taken.spans.push(adjacent.map_or(run.from, |span| *span.start())..=run.to);
            taken.bytes += run.bytes;
            taken.last.extend(run.last);
        }
        taken
    }

    fn find(&self, origin_ts: Timestamp) -> Option<usize> {
        let at = self.runs.partition_point(|run| run.to < origin_ts);
        (self.runs.get(at)?.from <= origin_ts).then_some(at)
    }
}
