//! Parses and formats sizes and durations, such as `256MiB` and `500ms`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::de::{Deserialize, Deserializer, Visitor};

/// A number of bytes. Written as a number, or as one with KiB, MiB, GiB or TiB.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ByteCount(pub u64);

impl ByteCount {
    /// A size of `count` mebibytes.
    pub const fn mib(count: u64) -> Self {
        Self(count << 20)
    }

    /// Largest first, so that formatting finds the largest unit that divides the size.
    const UNITS: [(&str, u64); 5] =
        [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
}

/// Uses the largest unit that leaves no remainder, so that the text parses back to the same number.
impl fmt::Display for ByteCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fits = |(_, size): &&(&str, u64)| self.0 != 0 && self.0.is_multiple_of(*size);
        match Self::UNITS.iter().find(fits) {
            Some((unit, size)) => write!(f, "{}{unit}", self.0 / size),
            None => write!(f, "{}B", self.0),
        }
    }
}

/// The error for an invalid size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a size: write a whole number of bytes, or one with KiB, MiB, GiB or TiB, like 256MiB"
)]
pub struct ParseByteCountError(String);

impl FromStr for ByteCount {
    type Err = ParseByteCountError;

    fn from_str(text: &str) -> Result<Self, ParseByteCountError> {
        let (number, unit) = split(text);
        let size = match unit {
            "" => Some(1),
            unit => Self::UNITS.iter().find(|(name, _)| *name == unit).map(|(_, size)| *size),
        };
        let count = size.zip(number.parse().ok()).and_then(|(size, n)| u64::checked_mul(size, n));
        count.map(Self).ok_or_else(|| ParseByteCountError(text.to_string()))
    }
}

/// A duration in whole milliseconds, at most a day. Written with ms, s, m or h; a bare number counts
/// milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Millis(pub Duration);

impl Millis {
    /// A duration of `ms` milliseconds.
    pub const fn new(ms: u64) -> Self {
        Self(Duration::from_millis(ms))
    }

    /// The duration in milliseconds.
    pub const fn ms(self) -> u64 {
        // A day in milliseconds easily fits.
        self.0.as_millis() as u64
    }

    /// Multiplies the duration.
    #[must_use]
    pub const fn times(self, factor: u64) -> Self {
        Self::new(self.ms() * factor)
    }

    /// The longest duration: one day.
    pub const MAX: Self = Self::new(24 * 60 * 60 * 1000);
    const UNITS: [(&str, u64); 4] = [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.ms();
        let fits = |(_, size): &&(&str, u64)| ms != 0 && ms.is_multiple_of(*size);
        match Self::UNITS.iter().find(fits) {
            Some((unit, size)) => write!(f, "{}{unit}", ms / size),
            None => write!(f, "{ms}ms"),
        }
    }
}

/// The error for an invalid duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a duration: write a whole number with ms, s, m or h, like 500ms; the maximum is 24h"
)]
pub struct ParseDurationError(String);

impl FromStr for Millis {
    type Err = ParseDurationError;

    fn from_str(text: &str) -> Result<Self, ParseDurationError> {
        let (number, unit) = split(text);
        let size = match unit {
            "" => Some(1),
            unit => Self::UNITS.iter().find(|(name, _)| *name == unit).map(|(_, size)| *size),
        };
        let ms = size.zip(number.parse().ok()).and_then(|(size, n)| u64::checked_mul(size, n));
        ms.map(Self::new)
            .filter(|duration| *duration <= Self::MAX)
            .ok_or_else(|| ParseDurationError(text.to_string()))
    }
}

/// Parses a duration that must have a unit, for flags where a bare number could be mistaken for seconds.
pub fn duration(text: &str) -> Result<Duration, ParseDurationError> {
    let (_, unit) = split(text);
    if unit.is_empty() {
        return Err(ParseDurationError(text.to_string()));
    }
    text.parse::<Millis>().map(|millis| millis.0)
}

/// A TTL or another long duration, from 1 ms to 3650 days. Written with ms, s, m, h or d.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Lifetime(pub Duration);

impl Lifetime {
    const DAY_MS: u64 = 86_400_000;

    /// The duration in milliseconds.
    pub(crate) fn ms(self) -> u64 {
        self.0.as_millis() as u64
    }
}

impl fmt::Display for Lifetime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ms() {
            ms if ms.is_multiple_of(Self::DAY_MS) => write!(f, "{}d", ms / Self::DAY_MS),
            ms => Millis::new(ms).fmt(f),
        }
    }
}

impl FromStr for Lifetime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (number, unit) = split(text);
        let mut units = Millis::UNITS.into_iter().chain([("d", Self::DAY_MS)]);
        let size = units.find(|(name, _)| *name == unit).map(|(_, size)| size);
        let ms = size.zip(number.parse().ok()).and_then(|(size, n)| u64::checked_mul(size, n));
        let ms = ms.filter(|ms| (1..=3650 * Self::DAY_MS).contains(ms)).ok_or_else(|| {
            format!(
                "{text:?} is not a duration from 1ms to 3650d: write a whole number with ms, s, m, h or d, like 30m"
            )
        })?;
        Ok(Self(Duration::from_millis(ms)))
    }
}

/// Splits text into its leading digits and its unit.
fn split(text: &str) -> (&str, &str) {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    (number, unit.trim_start())
}

/// Implements `Deserialize` from a string or an integer, and `Serialize` to a string.
macro_rules! deserialize_from_text_or_number {
    ($name:ident, $expecting:literal) => {
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct TextOrNumber;

                impl Visitor<'_> for TextOrNumber {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str($expecting)
                    }

                    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<$name, E> {
                        text.parse().map_err(E::custom)
                    }

                    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<$name, E> {
                        number.to_string().parse().map_err(E::custom)
                    }
                }

                deserializer.deserialize_any(TextOrNumber)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
    };
}

deserialize_from_text_or_number!(ByteCount, "a size such as \"256MiB\" or a number of bytes");
deserialize_from_text_or_number!(Lifetime, "a duration like \"7d\"");
deserialize_from_text_or_number!(
    Millis,
    "a duration such as \"500ms\" or a number of milliseconds"
);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn sizes_are_read_with_binary_units() {
        for (text, bytes) in [
            ("0", 0),
            ("7", 7),
            ("7B", 7),
            ("2KiB", 2048),
            ("256MiB", 256 << 20),
            ("1 GiB", 1 << 30),
        ] {
            assert_eq!(text.parse(), Ok(ByteCount(bytes)), "{text}");
        }
    }

    #[test]
    fn malformed_sizes_are_rejected() {
        for text in ["", "MiB", "-1", "1.5GiB", "256MB", "256mib", "99999999TiB", "1MiB1"] {
            assert_eq!(text.parse::<ByteCount>(), Err(ParseByteCountError(text.into())), "{text}");
        }
    }

    #[test]
    fn durations_are_read_with_their_unit_or_as_milliseconds() {
        for (text, ms) in
            [("500", 500), ("500ms", 500), ("10s", 10_000), ("2m", 120_000), ("24h", 86_400_000)]
        {
            assert_eq!(text.parse(), Ok(Millis::new(ms)), "{text}");
        }
        for text in ["", "s", "-5ms", "1.5s", "25h", "10 years", "1s500ms"] {
            assert_eq!(text.parse::<Millis>(), Err(ParseDurationError(text.into())), "{text}");
        }
    }

    #[test]
    fn a_timeout_without_a_unit_is_refused() {
        assert_eq!(duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(duration("10"), Err(ParseDurationError("10".into())));
    }

    #[test]
    fn a_lifetime_has_a_unit_and_lasts_up_to_ten_years() {
        for (text, seconds) in [("30m", 1800), ("36h", 129_600), ("3650d", 315_360_000)] {
            let lifetime = Lifetime(Duration::from_secs(seconds));
            assert_eq!((text.parse(), lifetime.to_string().as_str()), (Ok(lifetime), text));
        }
        for text in ["", "30", "0s", "-1s", "1.5h", "3651d", "1y", "99999999999999999d"] {
            assert!(text.parse::<Lifetime>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_size_parses_back(bytes: u64) {
            prop_assert_eq!(ByteCount(bytes).to_string().parse(), Ok(ByteCount(bytes)));
        }

        #[test]
        fn a_printed_duration_parses_back(ms in 0u64..=86_400_000) {
            prop_assert_eq!(Millis::new(ms).to_string().parse(), Ok(Millis::new(ms)));
        }
    }
}
