//! The overlays of all ranges of a node, and their total size.

use std::collections::BTreeMap;
use std::ops::Deref;

use latitude_range::Overlay;
use latitude_types::RangeId;

/// A map of overlays that returns their totals without visiting each of them.
#[derive(Default)]
pub(super) struct Overlays {
    by_range: BTreeMap<RangeId, Overlay>,
    /// The range whose overlay was last borrowed mutably. No other overlay can have changed since.
    borrowed: Option<RangeId>,
    /// The total size of the other overlays.
    other_bytes: usize,
    /// The number of other overlays that hold deltas.
    others_with_deltas: usize,
}

impl Overlays {
    /// Returns the memory that all deltas use.
    pub(super) fn bytes(&self) -> usize {
        self.other_bytes + self.borrowed.map_or(0, |range| self.bytes_of(range))
    }

    /// Returns the number of overlays that hold deltas.
    pub(super) fn with_deltas(&self) -> usize {
        self.others_with_deltas
            + usize::from(self.borrowed.is_some_and(|range| self.bytes_of(range) > 0))
    }

    pub(super) fn get_mut(&mut self, range: &RangeId) -> Option<&mut Overlay> {
        self.switch_to(*range);
        self.by_range.get_mut(range)
    }

    /// Returns the overlay of a range, and creates it if necessary.
    pub(super) fn open(&mut self, range: RangeId) -> &mut Overlay {
        self.switch_to(range);
        self.by_range.entry(range).or_default()
    }

    pub(super) fn close(&mut self, range: RangeId) {
        self.switch_to(range);
        self.by_range.remove(&range);
    }

    fn switch_to(&mut self, range: RangeId) {
        if self.borrowed == Some(range) {
            return;
        }
        let (before, next) =
            (self.borrowed.map_or(0, |range| self.bytes_of(range)), self.bytes_of(range));
        self.other_bytes = self.other_bytes + before - next;
        self.others_with_deltas =
            self.others_with_deltas + usize::from(before > 0) - usize::from(next > 0);
        self.borrowed = Some(range);
    }

    fn bytes_of(&self, range: RangeId) -> usize {
        self.by_range.get(&range).map_or(0, Overlay::bytes)
    }
}

impl Deref for Overlays {
    type Target = BTreeMap<RangeId, Overlay>;

    fn deref(&self) -> &Self::Target {
        &self.by_range
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::streams::testing::{HERE, delta, origins};

    #[test]
    fn the_total_follows_inserts_folds_and_closed_ranges() {
        let mut overlays = Overlays::default();
        for origin_ts in 1..200 {
            let range = RangeId(origin_ts % 5);
            match origin_ts % 7 {
                0 => overlays.close(range),
                1 => {
                    if let Some(overlay) = overlays.get_mut(&range) {
                        overlay.prune(&origins(range, &[(HERE, origin_ts / 2)]));
                    }
                }
                _ => assert!(overlays.open(range).insert(Arc::new(delta(HERE, range, origin_ts)))),
            }
            assert_eq!(overlays.bytes(), overlays.values().map(Overlay::bytes).sum::<usize>());
            let with_deltas = overlays.values().filter(|overlay| !overlay.is_empty());
            assert_eq!(overlays.with_deltas(), with_deltas.count());
        }
        assert!(overlays.bytes() > 0);
    }
}
