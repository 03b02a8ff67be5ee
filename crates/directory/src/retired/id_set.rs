//! A set of ids whose size depends only on the number of its gaps.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The first and the last id of each interval. No two intervals touch.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct IdSet(BTreeMap<u64, u64>);

impl IdSet {
    pub(super) fn contains(&self, id: u64) -> bool {
        self.start_of(id).is_some()
    }

    pub(super) fn insert(&mut self, id: u64) {
        if !self.contains(id) {
            let first = id.checked_sub(1).and_then(|before| self.start_of(before));
            let last = id.checked_add(1).and_then(|after| self.0.remove(&after));
            self.0.insert(first.unwrap_or(id), last.unwrap_or(id));
        }
    }

    fn start_of(&self, id: u64) -> Option<u64> {
        let (first, last) = self.0.range(..=id).next_back()?;
        (id <= *last).then_some(*first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_merge_and_gaps_stay() {
        let (mut set, ids) = (IdSet::default(), [5, 3, 4, 4, 8, 7, 9, 0, u64::MAX]);
        ids.into_iter().for_each(|id| set.insert(id));
        assert!((0..12).all(|id| set.contains(id) == ids.contains(&id)));
        assert_eq!(Vec::from_iter(set.0), [(0, 0), (3, 5), (7, 9), (u64::MAX, u64::MAX)]);
    }
}
