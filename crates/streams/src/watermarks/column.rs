//! The watermarks of one origin in all ranges.
//!
//! Each stretch of a stream advances all of them, so they are contiguous in memory. Each local write needs
//! their minimum, so that is cached.

use latitude_types::{RangeId, Timestamp};

use super::Watermark;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Column {
    /// Ordered by range.
    watermarks: Vec<(RangeId, Watermark)>,
    /// The lowest limit of V, and the number of ranges that have it.
    least: (Timestamp, usize),
}

impl Column {
    pub(super) fn all(&self) -> &[(RangeId, Watermark)] {
        &self.watermarks
    }

    pub(super) fn least(&self) -> Timestamp {
        self.least.0
    }

    pub(super) fn get(&self, range: RangeId) -> Option<&Watermark> {
        Some(&self.watermarks[self.place(range).ok()?].1)
    }

    /// Adds a watermark, unless the range has one.
    pub(super) fn add(&mut self, range: RangeId, watermark: Watermark) {
        if let Err(place) = self.place(range) {
            self.watermarks.insert(place, (range, watermark));
            self.find_least();
        }
    }

    pub(super) fn remove(&mut self, range: RangeId) {
        if let Ok(place) = self.place(range) {
            self.watermarks.remove(place);
            self.find_least();
        }
    }

    /// Changes the watermark of a range.
    pub(super) fn change<T>(
        &mut self,
        range: RangeId,
        change: impl FnOnce(&mut Watermark) -> T,
    ) -> Option<T> {
        let place = self.place(range).ok()?;
        let (_, watermark) = &mut self.watermarks[place];
        let before = watermark.limit();
        let result = change(watermark);
        let after = watermark.limit();
        if after < before {
            self.find_least();
        } else if before == self.least.0 && after > before {
            self.least.1 -= 1;
            if self.least.1 == 0 {
                self.find_least();
            }
        }
        Some(result)
    }

    /// Changes each watermark, in the order of the ranges.
    pub(super) fn change_all(&mut self, mut change: impl FnMut(RangeId, &mut Watermark)) {
        self.watermarks.iter_mut().for_each(|(range, watermark)| change(*range, watermark));
        self.find_least();
    }

    fn place(&self, range: RangeId) -> Result<usize, usize> {
        self.watermarks.binary_search_by_key(&range, |(range, _)| *range)
    }

    fn find_least(&mut self) {
        let all = || self.watermarks.iter().map(|(_, watermark)| watermark.limit());
        let least = all().min().unwrap_or_default();
        self.least = (least, all().filter(|limit| *limit == least).count());
    }
}
