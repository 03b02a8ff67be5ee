//! The limit of a counter's sum.
//!
//! Clients get a sum in 64 bits. The limit is not an invariant: partitioned nodes each accept the adds that fit in
//! their view, and accepted adds are merged in any case. So the stored sum has 128 bits, and stays exact.

use crate::{Content, Op};

impl Content {
    /// The sum of a counter. Zero for any other content.
    pub fn sum(&self) -> i128 {
        if let Self::Counter(sum) = self { *sum } else { 0 }
    }

    /// Whether the operation is an add that would move the sum out of 64 bits, or further out. An add that violates
    /// its own bounds moves nothing.
    pub fn overflows(&self, op: &Op) -> bool {
        let (Op::Add { amount } | Op::AddWithin { amount, .. }) = *op else { return false };
        let after = self.sum().wrapping_add(amount.into());
        let is_outward = after.signum() == i128::from(amount.signum());
        is_outward && i64::try_from(after).is_err() && !self.violates_bounds(op)
    }

    /// Whether the operation is an add whose sum would be outside of its own bounds.
    pub fn violates_bounds(&self, op: &Op) -> bool {
        let Op::AddWithin { amount, least, most } = *op else { return false };
        let bounds = least.map_or(i128::MIN, i128::from)..=most.map_or(i128::MAX, i128::from);
        !bounds.contains(&self.sum().wrapping_add(amount.into()))
    }
}

/// The 64-bit integer that is nearest to a sum.
pub fn saturated(sum: i128) -> i64 {
    i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: i128 = i64::MAX as i128;
    const MIN: i128 = i64::MIN as i128;

    #[test]
    fn only_an_add_that_ends_beyond_a_limit_and_moves_outward_overflows() {
        for (sum, amount, overflows) in [
            (MAX - 5, 5, false),
            (MAX - 5, 6, true),
            (MIN + 5, -5, false),
            (MIN + 5, -6, true),
            (0, i64::MIN, false),
            (-1, i64::MIN, true),
            (MAX + 9, 1, true),
            (MAX + 9, 0, false),
            (MAX + 9, -1, false),
            (MAX + 9, i64::MIN, false),
            (MIN - 9, -1, true),
            (MIN - 9, 1, false),
        ] {
            let found = Content::Counter(sum).overflows(&Op::Add { amount });
            assert_eq!(found, overflows, "{sum} + {amount}");
        }
        assert!(!Content::Counter(MAX + 9).overflows(&Op::Reset));
    }

    #[test]
    fn a_violated_bound_comes_before_the_limit() {
        let overflows = |least, most| {
            Content::Counter(MAX).overflows(&Op::AddWithin { amount: 1, least, most })
        };
        assert!(overflows(Some(0), None));
        assert!(!overflows(None, Some(i64::MAX)));
    }
}
