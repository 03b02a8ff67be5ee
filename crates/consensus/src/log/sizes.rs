//! Estimates the size of a log, and the index to purge it to, in bounded memory.
//!
//! ```text
//!   entries   ├──┬─┬────┬──┬───┬─┬──┬──────┬──┤
//!   marks             ▲             ▲      ▲  ▲      one after every `step` bytes; older ones are thinned out
//! ```
//!
//! So a log of any size can be purged to any smaller size, with an error of a step or a sixteenth.

use std::collections::VecDeque;

/// Old marks may be apart by one part in this many of their distance from the end of the log.
const PRECISION: u64 = 16;
/// Marks are thinned out whenever this many have been added.
const THIN_EVERY: u32 = 64;

/// The sum of the sizes of a log's entries.
#[derive(Debug)]
pub(crate) struct Sizes {
    /// Bytes between two new marks.
    step: u64,
    /// An index, and the bytes of all entries up to and including it, since the log was opened.
    marks: VecDeque<(u64, u64)>,
    /// The number of marks added since the last thinning.
    added: u32,
    total: u64,
    /// The part of `total` that was purged.
    purged: u64,
}

impl Sizes {
    pub(crate) fn new(step: u64) -> Self {
        Self { step: step.max(1), marks: VecDeque::new(), added: 0, total: 0, purged: 0 }
    }

    /// The bytes in the log.
    pub(crate) fn held(&self) -> u64 {
        self.total - self.purged
    }

    pub(crate) fn push(&mut self, index: u64, bytes: u64) {
        self.total += bytes;
        let last = self.marks.back().map_or(self.purged, |(_, total)| *total);
        if self.total - last >= self.step {
            self.marks.push_back((index, self.total));
            self.added = (self.added + 1) % THIN_EVERY;
            if self.added == 0 {
                self.thin();
            }
        }
    }

    /// Removes each mark whose neighbours are close enough without it.
    fn thin(&mut self) {
        let mut previous = self.purged;
        let mut marks = std::mem::take(&mut self.marks).into_iter().peekable();
        while let Some(mark) = marks.next() {
            let is_far = |(_, next): &(u64, u64)| next - previous > (self.total - next) / PRECISION;
            if marks.peek().is_none_or(is_far) {
                self.marks.push_back(mark);
                previous = mark.1;
            }
        }
    }

    /// Removes the entries from index `from` on.
    pub(crate) fn truncate(&mut self, from: u64) {
        while self.marks.back().is_some_and(|(index, _)| *index >= from) {
            self.marks.pop_back();
        }
        // This also drops the bytes between the last mark and `from`.
        self.total = self.marks.back().map_or(self.purged, |(_, total)| *total);
    }

    /// Removes the entries up to and including `upto`.
    pub(crate) fn purge(&mut self, upto: u64) {
        while let Some((index, total)) = self.marks.front().copied()
            && index <= upto
        {
            self.marks.pop_front();
            self.purged = total;
        }
    }

    /// The index of the highest mark at or below `upto` that has at least `keep` bytes after it.
    pub(crate) fn purgeable(&self, upto: u64, keep: u64) -> Option<u64> {
        let fits = |(index, total): &&(u64, u64)| {
            *index <= upto && self.total.saturating_sub(*total) >= keep
        };
        self.marks.iter().rev().find(fits).map(|(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hundred() -> Sizes {
        let mut sizes = Sizes::new(100);
        (1..=100).for_each(|index| sizes.push(index, 30));
        sizes
    }

    #[test]
    fn a_purge_keeps_the_requested_bytes_and_all_unapplied_entries() {
        let sizes = hundred();
        assert_eq!(sizes.held(), 3_000);
        // A mark at every fourth entry.
        assert_eq!(sizes.purgeable(100, 1_500), Some(48));
        assert_eq!(sizes.purgeable(30, 1_500), Some(28));
        assert_eq!(sizes.purgeable(3, 1_500), None);
        assert_eq!(sizes.purgeable(100, 3_000), None);
        assert_eq!(sizes.purgeable(100, 0), Some(100));
    }

    #[test]
    fn few_marks_suffice_to_purge_a_large_log_to_any_size() {
        let mut sizes = Sizes::new(1_000);
        (1..=100_000).for_each(|index| sizes.push(index, 1_000));
        assert!(sizes.marks.len() < 400, "{}", sizes.marks.len());
        for entries in [1, 10, 300, 5_000, 90_000] {
            let kept = 100_000 - sizes.purgeable(u64::MAX, entries * 1_000).unwrap();
            assert!((entries..=entries + entries / PRECISION).contains(&kept), "{entries}: {kept}");
        }
    }

    #[test]
    fn purged_and_truncated_entries_do_not_count() {
        let mut sizes = hundred();
        sizes.purge(48);
        assert_eq!((sizes.held(), sizes.purgeable(100, 1_500)), (1_560, None));
        assert_eq!(sizes.purgeable(100, 1_400), Some(52));
        sizes.truncate(90);
        assert_eq!(sizes.held(), 88 * 30 - 48 * 30, "up to the last mark before the cut");
        sizes.push(90, 30);
        assert_eq!(sizes.held(), 1_230);
        sizes.purge(1_000);
        assert_eq!(sizes.held(), 30, "the bytes after the last mark still count");
        (91..=94).for_each(|index| sizes.push(index, 30));
        sizes.truncate(0);
        assert_eq!(sizes.held(), 0);
    }
}
