//! The rules of a full page: its moment, when it is complete, and its rows. They do no I/O.

use std::ops::{Deref, Range};
use std::sync::Arc;

use latitude_range::{Change, ValueType};
use latitude_rpc::pb::v1;
use latitude_types::{Dependencies, NodeId, Timestamp};

use super::messages::{Confirmed, Draft, size};
use crate::kv::read::{apply_change, truncate_page};
use crate::kv::request::Scan;

/// The rounds in which a page tries to prove that a snapshot keeps the scan order.
const ROUNDS_MAX: usize = 3;

/// The keys of a page in one range.
pub(super) struct Part {
    /// The node whose replica was read, and records the changes.
    pub(super) node: NodeId,
    pub(super) draft: Draft,
    /// All changes between the marks of the draft and of the part, in log order.
    changes: Vec<Arc<Change>>,
    pub(super) mark: Timestamp,
    /// No entry after the mark changes the keys with effect up to this time.
    complete_to: Timestamp,
    /// The number of changes from before the last round.
    known: usize,
    /// Whether the round before the last has found changes.
    had_changed: bool,
    /// From the first round.
    pub(super) evidence: Option<Box<v1::Receipt>>,
}

/// The parts of a page in scan order, and the moment at which it shows them.
pub(super) struct Parts {
    parts: Vec<Part>,
    moment: Timestamp,
    changed_bytes: usize,
}

/// The next step after a round.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// Return the rows at the moment.
    Snapshot,
    /// Raise the moment, and confirm it.
    Again,
    /// Give up the common moment.
    InScanOrder,
}

impl Part {
    /// The changes that the last round has found.
    fn news(&self) -> &[Arc<Change>] {
        &self.changes[self.known..]
    }

    fn changes_up_to(&self, moment: Timestamp) -> impl Iterator<Item = &Arc<Change>> {
        self.changes.iter().filter(move |change| change.changed <= moment)
    }
}

impl Deref for Parts {
    type Target = [Part];

    fn deref(&self) -> &[Part] {
        &self.parts
    }
}

impl Parts {
    pub(super) fn new(session_ts: Timestamp) -> Self {
        Self { parts: Vec::new(), moment: session_ts, changed_bytes: 0 }
    }

    pub(super) fn moment(&self) -> Timestamp {
        self.moment
    }

    pub(super) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    pub(super) fn drafted_rows(&self) -> usize {
        self.iter().map(|part| part.draft.page.rows.len()).sum()
    }

    /// Appends the next range. Its earlier states are gone, so the moment is not below its mark.
    pub(super) fn push(&mut self, node: NodeId, draft: Draft, reverse: bool) {
        let start = if reverse { draft.span.end() } else { Some(draft.span.start()) };
        let is_adjacent = self.last().is_none_or(|last| last.draft.page.resume.as_deref() == start);
        assert!(is_adjacent, "the parts of a page have no gap and no overlap");
        self.moment = self.moment.max(draft.mark);
        self.parts.push(Part {
            node,
            mark: draft.mark,
            draft,
            changes: Vec::new(),
            complete_to: Timestamp::ZERO,
            known: 0,
            had_changed: false,
            evidence: None,
        });
    }

    /// Records that a part was confirmed at the current moment.
    pub(super) fn add(&mut self, index: usize, confirmed: Confirmed) {
        let part = &mut self.parts[index];
        assert!(part.mark <= confirmed.mark, "a mark never goes back");
        self.changed_bytes += confirmed.changes.iter().map(|change| change.size()).sum::<usize>();
        (part.had_changed, part.known) = (!part.news().is_empty(), part.changes.len());
        part.changes.extend(confirmed.changes);
        (part.mark, part.complete_to) = (confirmed.mark, self.moment);
        part.evidence.get_or_insert(confirmed.evidence);
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.parts.truncate(len);
    }

    /// Makes the page include all changes that were found so far.
    pub(super) fn raise_moment(&mut self) {
        let changes = self.iter().flat_map(|part| &part.changes);
        self.moment = changes.map(|change| change.changed).fold(self.moment, Timestamp::max);
    }

    /// Whether a transaction over several ranges has changed a key since its draft. Only such a write takes effect
    /// before its entry.
    pub(super) fn have_met_a_transaction(&self) -> bool {
        let mut changes = self.iter().flat_map(|part| &part.changes);
        changes.any(|change| change.changed < change.commit_ts.time)
    }

    /// Judges the page after a round in all parts.
    pub(super) fn verdict(&self, rounds: usize, keeps_order: bool) -> Verdict {
        assert!(self.iter().all(|part| part.complete_to == self.moment), "a part is unconfirmed");
        // A write that the first round finds may be older than the request, or be the session's own.
        let is_current = rounds > 1 || !self.iter().any(|part| self.omits_news(part));
        if is_current && (!keeps_order || self.is_in_scan_order()) {
            return Verdict::Snapshot;
        }
        if rounds < ROUNDS_MAX { Verdict::Again } else { Verdict::InScanOrder }
    }

    fn omits_news(&self, part: &Part) -> bool {
        part.news().iter().any(|change| change.changed > self.moment)
    }

    /// Whether the page has, for each of its writes, all writes to later parts that precede it in real time.
    ///
    /// HAZARD: timestamps do not prove that, because clocks differ. But if one round has found a write, the next fresh
    /// round finds all that precede it.
    fn is_in_scan_order(&self) -> bool {
        let Some((_, before_last)) = self.split_last() else { return true };
        let mut news = before_last.iter().flat_map(Part::news);
        let needs_next_round = news.any(|change| change.changed <= self.moment);
        let mut after_a_change = self.iter().skip_while(|part| !part.had_changed).skip(1);
        !needs_next_round && !after_a_change.any(|part| self.omits_news(part))
    }

    /// The end of the parts that a fresh round has read in scan order: up to and including the first with a change.
    pub(super) fn end_of_ordered(&self, round: Range<usize>) -> usize {
        let changed = round.clone().find(|index| !self.parts[*index].news().is_empty());
        changed.map_or(round.end, |index| index + 1)
    }

    /// Moves the rows at the moment into a page within the scan's limits.
    pub(super) fn take_page(
        &mut self,
        scan: &Scan,
        value_type: ValueType,
        now: Timestamp,
    ) -> v1::ScanResult {
        let mut page = v1::ScanResult::default();
        for part in &mut self.parts {
            assert!(part.draft.mark <= self.moment, "a draft is newer than its page");
            let mut rows = std::mem::take(&mut part.draft.page.rows);
            for change in part.changes_up_to(self.moment) {
                apply_change(&mut rows, change, scan, value_type, now);
            }
            page.rows.extend(rows);
            page.resume = part.draft.page.resume.take();
        }
        let mut bytes = 0;
        let fitting = page.rows.chunks(1).take_while(|row| {
            let has_room = bytes < scan.bytes_max;
            bytes += size(row);
            has_room
        });
        let rows_max = fitting.count().min(scan.rows_max);
        truncate_page(&mut page, rows_max, scan);
        for expiry in page.rows.iter_mut().filter_map(|row| row.expiry.as_mut()) {
            expiry.remaining_ms = expiry.at_unix_ms.saturating_sub(now.unix_ms());
        }
        page
    }

    /// The dependencies of the rows and of the deleted keys at the moment.
    pub(super) fn dependencies(&self) -> Dependencies {
        let mut deps = Dependencies::default();
        for part in self.iter() {
            deps.join(&part.draft.deps);
            for change in part.changes_up_to(self.moment) {
                deps.join(&change.deps);
                deps.add_log(part.draft.range, part.draft.epoch, change.commit_ts);
            }
        }
        deps
    }
}

#[cfg(test)]
pub(super) mod tests {
    use latitude_range::{Cause, Content};
    use latitude_types::{CommitTimestamp, Epoch, Key, KeySpan, RangeId, WriteTime};

    use super::Verdict::{Again, InScanOrder, Snapshot};
    use super::*;

    pub(crate) fn change(time: u64) -> Arc<Change> {
        let commit_ts = CommitTimestamp { time: Timestamp(time), node: NodeId(1) };
        Arc::new(Change {
            key: Key::new(b"k").unwrap(),
            commit_ts,
            changed: commit_ts.time,
            version: WriteTime::of_log_write(commit_ts, 0),
            content: Content::Deleted,
            expires: None,
            cause: Cause::Written,
            deps: Dependencies::default(),
        })
    }

    /// Two parts that were drafted at 10. Each round has the time of a change in each part, or 0.
    fn after(rounds: &[[u64; 2]]) -> Parts {
        let mut parts = Parts::new(Timestamp::ZERO);
        for (start, end) in [("a", "m"), ("m", "z")] {
            let draft = Draft {
                range: RangeId(2),
                epoch: Epoch(1),
                span: KeySpan::new(start.as_bytes(), Some(end.as_bytes())).unwrap(),
                mark: Timestamp(10),
                page: v1::ScanResult { resume: Some(end.into()), ..Default::default() },
                ends_at_bound: true,
                deps: Dependencies::default(),
            };
            parts.push(NodeId(1), draft, false);
        }
        for round in rounds {
            parts.raise_moment();
            for (index, time) in round.iter().enumerate() {
                let changes = Vec::from_iter((*time > 0).then(|| change(*time)));
                let mark = parts[index].mark.max(Timestamp(*time));
                parts.add(index, Confirmed { changes, mark, evidence: Box::default() });
            }
        }
        parts
    }

    /// The verdicts with and without the scan order.
    fn verdicts(rounds: &[[u64; 2]]) -> [Verdict; 2] {
        [true, false].map(|keeps_order| after(rounds).verdict(rounds.len(), keeps_order))
    }

    #[test]
    fn a_page_includes_all_writes_of_its_first_round() {
        assert_eq!(verdicts(&[[0, 0]]), [Snapshot, Snapshot]);
        assert_eq!(verdicts(&[[0, 11]]), [Again, Again]);
        assert_eq!(verdicts(&[[0, 11], [0, 12]]), [Snapshot, Snapshot]);
    }

    #[test]
    fn a_write_at_a_slow_clock_needs_another_round_in_the_later_parts() {
        assert_eq!(verdicts(&[[0, 50], [20, 0]]), [Again, Snapshot]);
        assert_eq!(verdicts(&[[0, 50], [20, 0], [0, 0]]), [Snapshot, Snapshot]);
        assert_eq!(verdicts(&[[50, 0], [0, 20]]), [Snapshot, Snapshot]);
    }

    #[test]
    fn a_page_omits_no_write_at_a_fast_clock_that_may_precede_one_in_an_earlier_part() {
        assert_eq!(verdicts(&[[20, 0], [0, 50]]), [Again, Snapshot]);
        assert_eq!(verdicts(&[[20, 0], [21, 50], [0, 51]]), [InScanOrder, Snapshot]);
        assert_eq!(verdicts(&[[20, 0], [21, 0]]), [Snapshot, Snapshot]);
    }

    #[test]
    fn in_scan_order_the_parts_after_a_change_are_confirmed_again() {
        let ends = [[0, 0], [0, 20], [20, 0]].map(|round| after(&[round]).end_of_ordered(0..2));
        assert_eq!(ends, [2, 2, 1]);
    }

    #[test]
    fn a_page_depends_on_its_changes_up_to_the_moment() {
        let deps = after(&[[20, 0], [21, 0]]).dependencies();
        assert_eq!(deps.log_highest().time, Timestamp(20));
    }
}
