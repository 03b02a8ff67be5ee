//! The time of the latest dropped tombstone in each part of a merged range.
//!
//! A mark below that time may have missed a deletion: its watch resets, and its transaction fails. The metadata has one time
//! for the whole range. An idle half has old marks, so the deletions of the other half would invalidate them all.

use bytes::Bytes;
use latitude_storage::{Column, View, key};
use latitude_types::{Key, KeySpan, RangeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::meta::RangeMeta;
use crate::result::ApplyError;
use crate::staged::Staged;

const VERSION: u8 = 1;
/// Beyond this many parts, the oldest neighbours share the later of their times. It is part of the format.
const PARTS_MAX: usize = 256;

/// The parts in key order, without gaps. A range with one part has no row.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SweepTimes(Vec<(KeySpan, Timestamp)>);

impl SweepTimes {
    /// The times of a range, with or without a row.
    pub(crate) fn of(meta: &RangeMeta, view: &dyn View) -> Result<Self, ApplyError> {
        let stored = Self::decode(view.get(Column::Base, &key::local::sweep_times(meta.id)))?;
        let whole = || Self(vec![(meta.span.clone(), meta.gc_commit_ts.time)]);
        Ok(stored.map_or_else(whole, |stored| stored.within(&meta.span)))
    }

    /// The row of a range, if it has one.
    pub(crate) fn staged(range: RangeId, staged: &Staged<'_>) -> Result<Option<Self>, ApplyError> {
        Self::decode(staged.get(&key::local::sweep_times(range)))
    }

    pub(crate) fn decode(
        row: latitude_storage::Result<Option<Bytes>>,
    ) -> Result<Option<Self>, ApplyError> {
        Ok(row?.map(|row| codec::decode("sweep times", VERSION, &row)).transpose()?)
    }

    /// Whether no tombstone of these keys that is later than `mark` was dropped.
    pub(crate) fn has_deletions_after(&self, keys: &KeySpan, mark: Timestamp) -> bool {
        self.0.iter().all(|(part, swept)| *swept <= mark || part.intersection(keys).is_none())
    }

    /// Records a dropped tombstone.
    pub(crate) fn raise(&mut self, key: &Key, time: Timestamp) {
        let after = self.0.partition_point(|(part, _)| part.start() <= key.as_bytes());
        if let Some((_, swept)) = self.0[..after].last_mut() {
            *swept = time.max(*swept);
        }
    }

    /// The parts that lie in a span.
    pub(crate) fn within(&self, span: &KeySpan) -> Self {
        let parts =
            self.0.iter().filter_map(|(part, swept)| Some((part.intersection(span)?, *swept)));
        Self(parts.collect())
    }

    /// Appends the parts of the next range.
    pub(crate) fn join(mut self, next: Self) -> Self {
        let seam = self.0.len();
        self.0.extend(next.0);
        if self.0[seam - 1].1 == self.0[seam].1 {
            self.join_with_previous(seam);
        }
        while self.0.len() > PARTS_MAX {
            let later = |at: &usize| self.0[at - 1].1.max(self.0[*at].1);
            let oldest = (1..self.0.len()).min_by_key(later).expect("there are several parts");
            self.join_with_previous(oldest);
        }
        self
    }

    fn join_with_previous(&mut self, at: usize) {
        let (upper, upper_swept) = self.0.remove(at);
        let (lower, swept) = &mut self.0[at - 1];
        *lower = KeySpan::new(lower.start(), upper.end()).expect("the parts ascend");
        *swept = upper_swept.max(*swept);
    }

    pub(crate) fn stage(&self, range: RangeId, staged: &mut Staged<'_>) {
        match self.0.len() {
            ..=1 => staged.delete(key::local::sweep_times(range)),
            _ => staged.put(key::local::sweep_times(range), codec::encode(VERSION, self)),
        }
    }
}
