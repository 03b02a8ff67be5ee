//! The watermarks of one origin in all ranges.
//!
//! Each stretch of a stream advances all of them, so they are contiguous in memory. Each local write needs
//! their minimum, so that is cached.

use latitude_types::{RangeId, Timestamp};

use super::Mark;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Column {
    /// Ordered by range.
    marks: Vec<(RangeId, Mark)>,
    /// The lowest W, and the number of ranges that have it.
    least: (Timestamp, usize),
}

impl Column {
    pub(super) fn all(&self) -> &[(RangeId, Mark)] {
        &self.marks
    }

    pub(super) fn least(&self) -> Timestamp {
        self.least.0
    }

    pub(super) fn get(&self, range: RangeId) -> Option<&Mark> {
        Some(&self.marks[self.place(range).ok()?].1)
    }

    /// Adds a watermark, unless the range has one.
    pub(super) fn add(&mut self, range: RangeId, mark: Mark) {
        if let Err(place) = self.place(range) {
            self.marks.insert(place, (range, mark));
            self.find_least();
        }
    }

    pub(super) fn remove(&mut self, range: RangeId) {
        if let Ok(place) = self.place(range) {
            self.marks.remove(place);
            self.find_least();
        }
    }

    /// Changes the watermark of a range. Its W must not fall.
    pub(super) fn change<T>(
        &mut self,
        range: RangeId,
        change: impl FnOnce(&mut Mark) -> T,
    ) -> Option<T> {
        let place = self.place(range).ok()?;
        let (_, mark) = &mut self.marks[place];
        let before = mark.up_to;
        let result = change(mark);
        if before == self.least.0 && mark.up_to > before {
            self.least.1 -= 1;
            if self.least.1 == 0 {
                self.find_least();
            }
        }
        Some(result)
    }

    /// Changes each watermark, in the order of the ranges.
    pub(super) fn change_all(&mut self, mut change: impl FnMut(RangeId, &mut Mark)) {
        self.marks.iter_mut().for_each(|(range, mark)| change(*range, mark));
        self.find_least();
    }

    fn place(&self, range: RangeId) -> Result<usize, usize> {
        self.marks.binary_search_by_key(&range, |(range, _)| *range)
    }

    fn find_least(&mut self) {
        let all = || self.marks.iter().map(|(_, mark)| mark.up_to);
        let least = all().min().unwrap_or_default();
        self.least = (least, all().filter(|up_to| *up_to == least).count());
    }
}
