//! Aggregates of rows. Nodes compute one for each page, and clients merge them.

use std::cmp::Ordering;
use std::fmt;

use crate::{Error, Reason};

/// A number in an aggregate. Integers are exact.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Number {
    /// A number without a fraction or an exponent.
    Integer(i128),
    /// Any other number.
    Real(f64),
}

impl Number {
    /// Returns the nearest floating-point number.
    pub fn as_f64(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Real(real) => real,
        }
    }

    /// Compares by value, also an integer with a real that it would round to.
    pub fn compare(self, other: Self) -> Ordering {
        let truncated = |number| match number {
            Self::Integer(integer) => integer,
            Self::Real(real) => real as i128,
        };
        // Adding zero turns -0.0 into 0.0.
        let rounded = (self.as_f64() + 0.0).total_cmp(&(other.as_f64() + 0.0));
        rounded.then_with(|| truncated(self).cmp(&truncated(other)))
    }

    fn plus(self, other: Self) -> Self {
        match (self, other) {
            (Self::Integer(a), Self::Integer(b)) if a.checked_add(b).is_some() => {
                Self::Integer(a + b)
            }
            _ => Self::Real(self.as_f64() + other.as_f64()),
        }
    }
}

impl Default for Number {
    fn default() -> Self {
        Self::Integer(0)
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(integer) => write!(f, "{integer}"),
            Self::Real(real) => write!(f, "{real:?}"),
        }
    }
}

/// The aggregate of the rows that match a filter.
#[derive(Clone, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct Aggregate {
    /// The number of matching rows.
    pub count: u64,
    /// The number of rows that lack a field of the filter, or that match it but lack a number to aggregate.
    pub skipped: u64,
    /// The number of rows in which a field has another type than the filter's constant, such as text and a number.
    /// Nulls are not counted.
    pub incomparable: u64,
    /// Likely mistakes in the filter, each listed once.
    pub warnings: Vec<String>,
    /// The sum, or 0 if none was requested.
    pub sum: Number,
    /// The minimum, if it was requested and a row matches.
    pub min: Option<Number>,
    /// The maximum, if it was requested and a row matches.
    pub max: Option<Number>,
    /// The keys with the highest numbers, highest first. Equal numbers are in key order.
    pub top: Vec<(Vec<u8>, Number)>,
    /// Whether the rows are known to be those of one moment. A merge clears it.
    pub snapshot: bool,
}

impl Aggregate {
    /// Like [`Aggregate::merge`], but fails if a sum of integers cannot stay exact, or a sum of floats is not finite.
    pub fn try_merge(&mut self, other: Self) -> Result<(), Error> {
        if let (Number::Integer(a), Number::Integer(b)) = (self.sum, other.sum)
            && a.checked_add(b).is_none()
        {
            let message = "the sum does not fit into a signed 128-bit integer: add up fewer rows";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        if !self.sum.plus(other.sum).as_f64().is_finite() {
            let message = "the sum is beyond the range of 64-bit floats: add up fewer rows";
            return Err(Error::new(Reason::Overflow, message));
        }
        self.merge(other);
        Ok(())
    }

    /// Adds the aggregate of other rows. Call [`Aggregate::keep_top`] afterwards. A sum beyond 128 bits becomes a
    /// [`Number::Real`].
    pub fn merge(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.skipped = self.skipped.saturating_add(other.skipped);
        self.incomparable = self.incomparable.saturating_add(other.incomparable);
        for warning in other.warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
        self.sum = self.sum.plus(other.sum);
        self.min = self.min.into_iter().chain(other.min).min_by(|a, b| a.compare(*b));
        self.max = self.max.into_iter().chain(other.max).max_by(|a, b| a.compare(*b));
        self.top.extend(other.top);
        self.snapshot = false;
    }

    /// Sorts [`Aggregate::top`], and keeps its first keys.
    pub fn keep_top(&mut self, keys: usize) {
        self.top.sort_by(|a, b| b.1.compare(a.1).then_with(|| a.0.cmp(&b.0)));
        self.top.truncate(keys);
    }
}

#[cfg(test)]
mod tests {
    use super::Number::{Integer, Real};
    use super::*;

    #[test]
    fn integers_stay_exact_beyond_the_precision_of_reals() {
        let odd = (1 << 53) + 1;
        assert_eq!(Integer(odd).compare(Real((1u64 << 53) as f64)), Ordering::Greater);
        assert_eq!(Integer(0).compare(Real(-0.0)), Ordering::Equal);
        assert_eq!(Integer(odd).plus(Integer(u64::MAX.into())), Integer(odd + (1 << 64) - 1));
        assert_eq!(Integer(1).plus(Real(0.5)), Real(1.5));
        assert_eq!(Integer(i128::MAX).plus(Integer(i128::MAX)), Real(u128::MAX as f64));
    }

    #[test]
    fn a_merge_fails_if_its_sum_of_floats_is_not_finite() {
        let of = |sum| Aggregate { sum: Real(sum), ..Aggregate::default() };
        for sum in [f64::MAX, f64::MIN] {
            assert_eq!(of(sum).try_merge(of(sum)).unwrap_err().reason, Reason::Overflow);
            assert_eq!(of(sum).try_merge(of(-sum)), Ok(()));
        }
    }
}
