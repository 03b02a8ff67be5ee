//! The types of values.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The type of a keyspace's values. It never changes, because it decides how concurrent writes merge.
///
/// The order of the variants is part of the stored format: add new ones at the end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum ValueType {
    /// A last-writer-wins register: the write with the larger time wins.
    Register,
    /// A multi-value register: keeps all concurrent values until a client reads and replaces them.
    Siblings,
    /// A counter: every add counts exactly once.
    Counter,
    /// An observed-remove set: an add wins over a concurrent remove.
    Set,
    /// A map whose fields are registers: a put wins over a concurrent remove.
    Map,
    /// An enable-wins flag: an enable wins over a concurrent disable.
    Flag,
}

impl ValueType {
    /// All types.
    pub const ALL: [Self; 6] =
        [Self::Register, Self::Siblings, Self::Counter, Self::Set, Self::Map, Self::Flag];

    /// The type's name, as users write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Siblings => "siblings",
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
            Self::Flag => "flag",
        }
    }

    /// Whether values of this type are stored as elements with the ids that created them ([`Content::Live`]).
    ///
    /// [`Content::Live`]: crate::Content::Live
    pub fn has_elements(self) -> bool {
        matches!(self, Self::Siblings | Self::Set | Self::Map | Self::Flag)
    }
}

impl fmt::Display for ValueType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The name of a value type is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a value type: use register, siblings, counter, set, map or flag")]
pub struct ParseValueTypeError(String);

impl FromStr for ValueType {
    type Err = ParseValueTypeError;

    fn from_str(s: &str) -> Result<Self, ParseValueTypeError> {
        Self::ALL
            .into_iter()
            .find(|value_type| value_type.name() == s)
            .ok_or_else(|| ParseValueTypeError(s.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_parses_from_its_name() {
        for value_type in ValueType::ALL {
            assert_eq!(value_type.to_string().parse(), Ok(value_type));
        }
        assert_eq!("Set".parse::<ValueType>(), Err(ParseValueTypeError("Set".into())));
    }

    /// These numbers are on disk.
    #[test]
    fn the_numbers_of_the_types_never_change() {
        for (number, value_type) in (0..).zip(ValueType::ALL) {
            assert_eq!(postcard::to_vec(&value_type), Ok(vec![number]));
        }
    }
}
