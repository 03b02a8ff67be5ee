//! The value types other than register: counters, sets, maps, flags and siblings.
//!
//! A keyspace has one value type, chosen at creation. The type decides how concurrent writes merge. An
//! operation for another type fails with [`Reason::TypeMismatch`].

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason, Result, WriteTime};

use crate::model::answer::unexpected_reply;

/// The value and version of a key of any type. Returned by [`Keyspace::get_any`].
///
/// [`Keyspace::get_any`]: crate::Keyspace::get_any
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The value.
    pub value: TypedValue,
    /// The version, or `None` if the key does not exist. An empty set, an empty map, a key without siblings
    /// and a disabled flag count as not existing.
    pub version: Option<WriteTime>,
}

/// A value of any type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TypedValue {
    /// The bytes of a register, or `None` if the key does not exist.
    Register(Option<Bytes>),
    /// The sum of a counter, or 0 if the key does not exist. In a watch event, check
    /// [`Entry::exact_counter`](crate::Entry::exact_counter).
    Counter(i64),
    /// The elements of a set, in byte order.
    Set(Vec<Bytes>),
    /// The fields of a map with their values, in byte order of the fields.
    Map(Vec<(Bytes, Bytes)>),
    /// Whether a flag is on.
    Flag(bool),
    /// The concurrently written values of a key.
    Siblings(Siblings),
}

/// The concurrently written values of a key. All are kept until a client reads and replaces them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Siblings {
    /// The values.
    pub values: Vec<Sibling>,
    /// Identifies these values. Pass it to [`Keyspace::put_sibling`] or [`Keyspace::delete_siblings`] to
    /// replace them. It is opaque, valid only for this key, and empty if there are no values.
    ///
    /// [`Keyspace::put_sibling`]: crate::Keyspace::put_sibling
    /// [`Keyspace::delete_siblings`]: crate::Keyspace::delete_siblings
    pub context: Bytes,
}

/// One of the concurrently written values of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// The value.
    pub value: Bytes,
    /// The version of this value.
    pub version: WriteTime,
}

/// The result of a successful counter add.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Added {
    /// The new version of the counter.
    pub version: WriteTime,
    /// The sum after the add. `None` for a causal or eventual add, which does not go through the Raft log, and for a sum
    /// beyond 64 bits.
    pub sum: Option<i64>,
}

/// The result of a counter add with bounds. Exceeding a bound is a result, not an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddOutcome {
    /// The amount was added.
    Applied(Added),
    /// The new sum would have been out of bounds, so nothing was added.
    OutOfBounds {
        /// The current sum.
        found: i64,
    },
}

impl AddOutcome {
    /// Whether the amount was added.
    pub fn is_applied(&self) -> bool {
        matches!(self, Self::Applied(_))
    }
}

impl TypedValue {
    /// Returns the name of the value type, as used when creating a keyspace.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Register(_) => "register",
            Self::Counter(_) => "counter",
            Self::Set(_) => "set",
            Self::Map(_) => "map",
            Self::Flag(_) => "flag",
            Self::Siblings(_) => "siblings",
        }
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Register(value) => value.as_ref().map_or(0, Bytes::len),
            Self::Counter(_) => size_of::<i64>(),
            Self::Flag(_) => 1,
            Self::Set(elements) => elements.iter().map(Bytes::len).sum(),
            Self::Map(fields) => {
                fields.iter().map(|(field, value)| field.len() + value.len()).sum()
            }
            Self::Siblings(siblings) => siblings.values.iter().map(|one| one.value.len()).sum(),
        }
    }
}

/// Fails for a value type that this version does not know.
impl FromWire<v1::TypedValue> for TypedValue {
    fn from_wire(wire: v1::TypedValue) -> Result<Self> {
        use v1::typed_value::Value as Wire;
        let value = wire.value.ok_or_else(|| {
            Error::new(Reason::Malformed, "unknown value type: upgrade this client")
        })?;
        Ok(match value {
            Wire::Counter(sum) => Self::Counter(sum),
            Wire::Set(set) => Self::Set(set.elements),
            Wire::Map(map) => {
                Self::Map(map.fields.into_iter().map(|field| (field.field, field.value)).collect())
            }
            Wire::Flag(on) => Self::Flag(on),
            Wire::Siblings(siblings) => Self::Siblings(Siblings {
                values: siblings
                    .siblings
                    .into_iter()
                    .map(|sibling| {
                        let version = sibling.version.as_ref();
                        let version = version.ok_or_else(|| unexpected_reply("get", false))?;
                        let version = WriteTime::from_wire(version)?;
                        Ok(Sibling { value: sibling.value, version })
                    })
                    .collect::<Result<_>>()?,
                context: siblings.context,
            }),
        })
    }
}

impl FromWire<v1::GetResult> for Held {
    fn from_wire(wire: v1::GetResult) -> Result<Self> {
        let value = match wire.typed {
            Some(typed) => TypedValue::from_wire(typed)?,
            None => TypedValue::Register(wire.value),
        };
        let version = wire.version.as_ref().map(WriteTime::from_wire).transpose()?;
        Ok(Self { value, version })
    }
}

impl FromWire<v1::CounterAddResult> for AddOutcome {
    fn from_wire(wire: v1::CounterAddResult) -> Result<Self> {
        match (wire.applied, wire.version, wire.sum) {
            (true, Some(version), sum) => {
                Ok(Self::Applied(Added { version: WriteTime::from_wire(&version)?, sum }))
            }
            (false, _, Some(found)) => Ok(Self::OutOfBounds { found }),
            _ => Err(unexpected_reply("add", true)),
        }
    }
}

/// The error for a read that expects another value type than the keyspace has.
pub(crate) fn wrong_type(wanted: &str, value: &TypedValue) -> Error {
    let message = format!(
        "the keyspace's type is {}, not {wanted}: use the read for that type, or `get_any`",
        value.type_name()
    );
    Error::new(Reason::TypeMismatch, message)
}
