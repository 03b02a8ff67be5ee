//! Summaries of adjacent rows of a stream, with which the keeper drops them as one span, without reading them.
//!
//! HAZARD: a run must know every row in its span, and the range of each. So a row is noted before it is written, and
//! all runs are forgotten when keys change their range. A row that is in no run is read before it is dropped.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use latitude_types::{RangeId, Timestamp};

/// The rows of a run. Fewer are better deleted one by one.
pub(super) const ROWS: usize = 64;

/// The runs of one origin's stream.
#[derive(Default)]
pub(super) struct Runs {
    /// In order. They do not overlap.
    runs: Vec<Run>,
    /// The store has no row above this.
    highest: Timestamp,
}

#[derive(Default)]
struct Run {
    from: Timestamp,
    to: Timestamp,
    rows: usize,
    /// The length of the rows that are left.
    bytes: usize,
    /// The last row of each range.
    last: BTreeMap<RangeId, Timestamp>,
}

/// Runs that are to be dropped.
#[derive(Default)]
pub(super) struct Taken {
    /// In order.
    pub(super) spans: Vec<RangeInclusive<Timestamp>>,
    pub(super) bytes: usize,
    /// The last row of each range.
    pub(super) last: BTreeMap<RangeId, Timestamp>,
}

impl Runs {
    /// Notes a row, with the range that decides when it may go, if that is known.
    pub(super) fn note(&mut self, position: Timestamp, range: Option<RangeId>, len: usize) {
        if position <= self.highest {
            if let Some(at) = self.find(position) {
                self.runs.remove(at);
            }
            return;
        }
        let before = std::mem::replace(&mut self.highest, position);
        let open = self.runs.pop_if(|run| run.rows < ROWS);
        let Some(range) = range else { return };
        let mut run = open.unwrap_or_else(|| Run { from: before.next(), ..Run::default() });
        (run.to, run.rows, run.bytes) = (position, run.rows + 1, run.bytes + len);
        run.last.insert(range, position);
        self.runs.push(run);
    }

    /// Notes that a single row is dropped.
    pub(super) fn dropped(&mut self, position: Timestamp, len: usize) {
        let Some(at) = self.find(position) else { return };
        self.runs[at].bytes = self.runs[at].bytes.saturating_sub(len);
        if self.runs[at].bytes == 0 {
            self.runs.remove(at);
        }
    }

    pub(super) fn forget(&mut self) {
        self.runs.clear();
    }

    /// Removes the full runs of which every row may go. `may_go` says whether a range's rows may, up to one of them.
    pub(super) fn take(&mut self, may_go: impl Fn(RangeId, Timestamp) -> bool) -> Taken {
        let mut taken = Taken::default();
        let goes = |run: &mut Run| {
            run.rows == ROWS && run.last.iter().all(|(range, last)| may_go(*range, *last))
        };
        for run in self.runs.extract_if(.., goes) {
            let adjacent = taken.spans.pop_if(|span| span.end().next() == run.from);
            taken.spans.push(adjacent.map_or(run.from, |span| *span.start())..=run.to);
            taken.bytes += run.bytes;
            taken.last.extend(run.last);
        }
        taken
    }

    fn find(&self, position: Timestamp) -> Option<usize> {
        let at = self.runs.partition_point(|run| run.to < position);
        (self.runs.get(at)?.from <= position).then_some(at)
    }
}
