//! Spaces the folds of each range by the number of ranges that have deltas.
//!
//! A log entry costs about the same for one delta as for many. When writes spread over many ranges, prompt folds would
//! give each delta its own entry. With the spacing, a node applies about 500 folds a second at most.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::RangeId;

use super::BYTES_MAX;
use crate::streams::{State, Streams};

/// Up to this many ranges with deltas, folds are not spaced.
const UNSPACED_MAX: usize = 8;
/// The spacing for each range with deltas.
const SPACING_EACH: Duration = Duration::from_millis(2);
/// The longest spacing. It bounds the delay until strict reads of other sessions see a local write.
pub(super) const SPACING_MAX: Duration = Duration::from_secs(2);
/// If more ranges than this have deltas, folds wait for the next poll, so that they share frames and syncs.
const PROMPT_MAX: usize = 32;

/// How often the ranges of a node fold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Pace {
    /// The shortest time between two folds of a range, unless a request waits or its [`Backlog`] is large.
    pub(super) spacing: Duration,
    /// Whether a fold that is due starts between two polls.
    pub(super) is_prompt: bool,
}

impl Pace {
    fn of(ranges_with_deltas: usize) -> Self {
        let spacing = match ranges_with_deltas {
            0..=UNSPACED_MAX => Duration::ZERO,
            ranges => SPACING_EACH.saturating_mul(ranges as u32).min(SPACING_MAX),
        };
        Self { spacing, is_prompt: ranges_with_deltas <= PROMPT_MAX }
    }
}

/// The unfolded deltas of one range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Backlog {
    #[default]
    Empty,
    Small,
    /// They fill a proposal, or the range or the node has used a quarter of its quota. Writes slow down at half.
    Large,
}

impl Streams {
    /// Returns the current pace, and the ranges that have received deltas since the last call.
    pub(super) fn take_grown(&self) -> (Pace, BTreeMap<RangeId, Backlog>) {
        let mut state = self.state();
        // Deltas also leave without a fold, with their replica.
        self.publish_has_deltas(&state);
        let grown = std::mem::take(&mut state.grown).into_iter();
        let grown = grown.map(|range| (range, self.backlog_in(&state, range))).collect();
        (Pace::of(state.overlays.with_deltas()), grown)
    }

    pub(super) fn backlog(&self, range: RangeId) -> Backlog {
        self.backlog_in(&self.state(), range)
    }

    pub(super) fn backlog_in(&self, State { overlays, .. }: &State, range: RangeId) -> Backlog {
        let Some(overlay) = overlays.get(&range).filter(|overlay| !overlay.is_empty()) else {
            return Backlog::Empty;
        };
        let is_large = overlay.bytes() >= BYTES_MAX.min(self.inner.quota / 4)
            || overlays.bytes() >= self.inner.node_quota / 4;
        if is_large { Backlog::Large } else { Backlog::Small }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spacing_grows_with_the_ranges_up_to_a_limit() {
        let paces = [1, 8, 32, 64, 100_000].map(Pace::of);
        assert_eq!(paces.map(|pace| pace.spacing.as_millis()), [0, 0, 64, 128, 2000]);
        assert_eq!(paces.map(|pace| pace.is_prompt), [true, true, true, false, false]);
    }
}
