//! The proof that an origin has not written in a range that has just admitted it.
//!
//! ```text
//!   o's stream:   ───────┬────────────────┬──▶
//!                        m: r admits o    V[o] when this node applies that entry
//! ```
//!
//! A node subscribes for r only after it has applied the admission. Its sessions may have seen o's stream beyond m by
//! then, in other ranges. With `W[r, o] = m` they would wait for o, which may be unreachable (pitfall M40).

use latitude_types::{NodeId, RangeId, Timestamp};

use crate::watermarks::Watermarks;

/// A fact about a prefix of one stream, over all ranges of its origin. It stays true, so any node may relay it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UsedAdmissions {
    /// No delta of the prefix was accepted under an admission later than this time.
    pub latest: Timestamp,
    /// The end of the prefix, at most the origin's D. Zero: nothing is known.
    pub up_to: Timestamp,
}

impl UsedAdmissions {
    /// Keeps the fact about the longer prefix.
    pub fn learn(&mut self, other: Self) {
        if other.up_to > self.up_to {
            *self = other;
        }
    }

    /// Advances W over the prefix, if it has no delta of a range whose base has `admitted` the origin at this time.
    /// Returns whether W rose.
    ///
    /// INV-6 holds, because each delta of the range's keys has one of these admissions:
    ///
    /// - An earlier one. It was sealed before this admission, so the base has the delta.
    /// - This one, or a later one in the range or in a child. Its time is above `latest`, so the delta is above `up_to`.
    pub fn skip_unused(
        self,
        watermarks: &mut Watermarks,
        range: RangeId,
        origin: NodeId,
        admitted: Timestamp,
    ) -> bool {
        self.latest < admitted
            && watermarks.of(range, origin).is_some_and(|held| held < self.up_to)
            && watermarks.advance(range, origin, admitted, self.up_to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(latest: u64, up_to: u64) -> UsedAdmissions {
        UsedAdmissions { latest: Timestamp(latest), up_to: Timestamp(up_to) }
    }

    #[test]
    fn only_a_range_that_admitted_the_origin_after_all_used_ones_skips_ahead() {
        let (range, origin, admitted) = (RangeId(4), NodeId(1), Timestamp(50));
        for (latest, up_to, held) in [(49, 80, 80), (50, 80, 50), (51, 80, 50), (0, 0, 50)] {
            let mut watermarks = Watermarks::default();
            watermarks.folded(range, origin, admitted);
            let rose = used(latest, up_to).skip_unused(&mut watermarks, range, origin, admitted);
            assert_eq!((rose, watermarks.of(range, origin)), (held > 50, Some(Timestamp(held))));
            assert_eq!(watermarks.stored(range, origin), Some((admitted, Timestamp(held))));
        }
    }

    #[test]
    fn a_lagging_relay_or_an_older_version_does_not_replace_a_longer_prefix() {
        let mut known = used(10, 40);
        for other in [used(30, 80), used(10, 60), UsedAdmissions::default()] {
            known.learn(other);
            assert_eq!(known, used(30, 80));
        }
    }
}
