//! Writes to a register whose effect depends on its old row: adds, and writes that keep the expiry.
//!
//! The order of all fields and variants is part of the stored format, and so is the form of an integer.

use bytes::Bytes;
use latitude_types::WriteTime;
use serde::{Deserialize, Serialize};

use crate::{Content, Expected, Outcome};

/// The length of the longest integer, which is the lowest.
pub const INTEGER_LEN_MAX: usize = 20;

/// A log write that gives a register a value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Update {
    /// The source of the value.
    pub value: NewValue,
    /// Whether a key that exists keeps its expiry, or stays without one. The write's TTL is then only for a new key.
    pub keeps_expiry: bool,
}

/// The source of a register's new value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NewValue {
    /// These bytes.
    Given(Bytes),
    /// These bytes, if the key matches the condition.
    GivenIf(Expected, Bytes),
    /// The old value plus an amount, both as decimal integers. An absent key counts as 0.
    Sum {
        /// The amount; may be negative.
        amount: i64,
        /// The lower bound of the sum.
        least: Option<i64>,
        /// The upper bound of the sum.
        most: Option<i64>,
        /// Whether an absent key stays absent.
        must_exist: bool,
    },
}

impl Update {
    /// The bytes that it writes, unless it is an add.
    pub fn given(&self) -> Option<&Bytes> {
        match &self.value {
            NewValue::Given(value) | NewValue::GivenIf(_, value) => Some(value),
            NewValue::Sum { .. } => None,
        }
    }

    /// Whether the client has set a condition or a bound.
    pub fn has_condition(&self) -> bool {
        match self.value {
            NewValue::Given(_) => false,
            NewValue::GivenIf(..) => true,
            NewValue::Sum { least, most, must_exist, .. } => must_exist || least.or(most).is_some(),
        }
    }

    /// The value after this write, for a register with this version and content.
    ///
    /// # Errors
    /// The reason why the write changes nothing.
    pub fn value_after(
        &self,
        version: Option<WriteTime>,
        content: &Content,
    ) -> Result<Bytes, Outcome> {
        match &self.value {
            NewValue::Given(value) => Ok(value.clone()),
            NewValue::GivenIf(expected, value) => {
                expected.check(version, content).map(|()| value.clone())
            }
            &NewValue::Sum { amount, least, most, must_exist } => {
                let old = match content {
                    Content::Plain(value) => integer(value).ok_or(Outcome::NotInteger)?,
                    _ if must_exist => return Err(Outcome::Mismatch { found: None }),
                    _ => 0,
                };
                // As for a counter, a violated bound comes before the limit of 64 bits.
                let sum = i128::from(old) + i128::from(amount);
                let bounds =
                    least.map_or(i128::MIN, i128::from)..=most.map_or(i128::MAX, i128::from);
                if !bounds.contains(&sum) {
                    return Err(Outcome::OutOfBounds { found: old.into() });
                }
                let sum = i64::try_from(sum).map_err(|_| Outcome::Overflow)?;
                Ok(sum.to_string().into())
            }
        }
    }
}

/// The integer in a value. Only the form that an add writes counts, so that no add changes `007` or `+49` into other text.
pub fn integer(value: &[u8]) -> Option<i64> {
    let text = str::from_utf8(value.get(..=INTEGER_LEN_MAX).unwrap_or(value)).ok()?;
    text.parse().ok().filter(|number: &i64| number.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shortest_decimal_form_of_64_bits_is_an_integer() {
        for number in [0, 7, -42, i64::MAX, i64::MIN] {
            assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        }
        assert_eq!(i64::MIN.to_string().len(), INTEGER_LEN_MAX);
        let others = ["", "-", "-0", "007", "+7", " 7", "7\n", "7.0", "1e3", "0x7", "\"7\"", "٧"];
        for text in others.into_iter().chain(["9223372036854775808", "-92233720368547758080"]) {
            assert_eq!(integer(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn the_encodings_never_change() {
        let sum = NewValue::Sum { amount: -2, least: Some(0), most: None, must_exist: true };
        let swap = NewValue::GivenIf(Expected::Value("a".into()), "b".into());
        for (value, keeps_expiry, bytes) in [
            (NewValue::Given("v".into()), true, &b"\x11\0\x01v\x01"[..]),
            (swap, true, b"\x11\x01\x01\x01a\x01b\x01"),
            (sum, false, b"\x11\x02\x03\x01\0\0\x01\0"),
        ] {
            let op = crate::Op::Update(Box::new(Update { value, keeps_expiry }));
            assert_eq!(postcard::from_bytes::<crate::Op>(bytes), Ok(op));
        }
    }
}
