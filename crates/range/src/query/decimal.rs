//! JSON numbers with all their digits.

use std::cmp::Ordering;

use latitude_types::Number;

/// A larger exponent is clamped to this one.
const EXPONENT_MAX: i128 = 1 << 126;

/// The number `0.digits × 10^exponent`, with a sign.
#[derive(Clone, Debug)]
pub(super) struct Decimal {
    /// The order relative to zero.
    sign: Ordering,
    exponent: i128,
    /// Neither the first nor the last is a zero.
    digits: Vec<u8>,
    /// The value in an aggregate. `None` for an integer beyond 128 bits.
    pub(super) number: Option<Number>,
}

impl Decimal {
    /// Reads a valid JSON number.
    pub(super) fn parse(text: &str) -> Self {
        let unsigned = text.trim_start_matches('-');
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let mut digits: Vec<u8> =
            whole.bytes().chain(fraction.bytes()).skip_while(|digit| *digit == b'0').collect();
        let limit = if exponent.starts_with('-') { i128::MIN } else { i128::MAX };
        let shift = digits.len() as i128 - fraction.len() as i128;
        let exponent = exponent.parse().unwrap_or(limit).saturating_add(shift);
        let exponent = exponent.clamp(-EXPONENT_MAX, EXPONENT_MAX);
        digits.truncate(digits.iter().rposition(|digit| *digit != b'0').map_or(0, |last| last + 1));
        let sign = match (digits.is_empty(), text.starts_with('-')) {
            (true, _) => Ordering::Equal,
            (false, true) => Ordering::Less,
            (false, false) => Ordering::Greater,
        };
        let number = match whole == unsigned {
            true => text.parse().ok().map(Number::Integer),
            // The standard library finds the nearest float. `serde_json` may return its neighbour.
            false => text.parse().ok().map(Number::Real),
        };
        Self { sign, exponent, digits, number }
    }

    /// Two such numbers have no exact order, so a constant must not be one.
    pub(super) fn has_clamped_exponent(&self) -> bool {
        self.exponent.abs() == EXPONENT_MAX
    }

    /// Compares by exact value.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        let magnitude = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        self.sign.cmp(&other.sign).then(match self.sign {
            Ordering::Less => magnitude.reverse(),
            Ordering::Equal => Ordering::Equal,
            Ordering::Greater => magnitude,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_ordered_by_value_in_every_notation() {
        let ascending = [
            "-1e999",
            "-89445001021983048202",
            "-89445001021983048201 -8.9445001021983048201e19",
            "-0.5 -5E-1",
            "0 -0 0.000 -0e7",
            "1e-99999999999999999999999999999999999999999",
            "1e-9223372036854775808",
            "0.0099",
            "0.1 0.10 1e-1 0.001e+2",
            "0.10000000000000000001",
            "99.9",
            "100 100.0 1e2 1000e-01",
            "101",
            "340282366920938463463374607431768211456",
            "340282366920938463463374607431768211457",
            "10e9223372036854775807 1e9223372036854775808",
            "1e+99999999999999999999999999999999999999999",
        ];
        let ranked = ascending.iter().enumerate();
        let ranked =
            ranked.flat_map(|(rank, equal)| equal.split(' ').map(move |text| (rank, text)));
        for (left_rank, left) in ranked.clone() {
            for (right_rank, right) in ranked.clone() {
                let found = Decimal::parse(left).compare(&Decimal::parse(right));
                assert_eq!(found, left_rank.cmp(&right_rank), "{left} and {right}");
            }
        }
    }
}
