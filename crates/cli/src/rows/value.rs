//! The representation of values in files.
//!
//! ```text
//!              JSON                                              also read
//!   register   "text"                                            any JSON: kept as it is written, without spaces
//!   counter    42                                                "42"
//!   set        ["bread",{"base64":"/w=="}]
//!   map        [{"field":"city","value":"Lima"}]                 {"city":"Lima"}
//!   flag       true                                              "on", "off"
//!   siblings   [{"value":"one"},{"value_base64":"/w=="}]         ["one"]
//! ```
//!
//! A table cell holds the plain bytes of a register, and the JSON of any other type.

use std::borrow::Cow;

use bytes::Bytes;
use latitude_client::TypedValue;
use latitude_http::notation;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use super::RowError;
use super::object::{Object, compact, parse, text_of};

/// The type of a keyspace's values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ValueType {
    /// Bytes.
    Register,
    /// Several concurrent values.
    Siblings,
    /// A number.
    Counter,
    /// Elements.
    Set,
    /// Fields with their values.
    Map,
    /// On or off.
    Flag,
}

impl ValueType {
    const ALL: [Self; 6] =
        [Self::Register, Self::Siblings, Self::Counter, Self::Set, Self::Map, Self::Flag];

    /// The name, as in `keyspace create --type`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Siblings => "siblings",
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
            Self::Flag => "flag",
        }
    }

    /// Parses a name.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|found| found.name() == name)
    }

    /// The expected syntax, for error messages.
    fn shape(self) -> &'static str {
        match self {
            Self::Register => "text",
            Self::Siblings => r#"a list of values, like [{"value":"one"},{"value":"two"}]"#,
            Self::Counter => "a 64-bit integer, like 42",
            Self::Set => r#"a list of elements, like ["bread","milk"]"#,
            Self::Map => r#"fields with their values, like {"city":"Lima"}"#,
            Self::Flag => "true or false",
        }
    }
}

/// The value of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Value {
    /// A register's bytes.
    Register(Bytes),
    /// All concurrent values, sorted by their bytes.
    Siblings(Vec<Bytes>),
    /// A counter's sum.
    Counter(i64),
    /// A set's elements.
    Set(Vec<Bytes>),
    /// A map's fields with their values.
    Map(Vec<(Bytes, Bytes)>),
    /// Whether a flag is on.
    Flag(bool),
}

impl From<TypedValue> for Value {
    fn from(value: TypedValue) -> Self {
        match value {
            TypedValue::Register(value) => Self::Register(value.unwrap_or_default()),
            TypedValue::Counter(sum) => Self::Counter(sum),
            TypedValue::Set(elements) => Self::Set(elements),
            TypedValue::Map(fields) => Self::Map(fields),
            TypedValue::Flag(on) => Self::Flag(on),
            TypedValue::Siblings(siblings) => {
                // The node returns siblings by age, which an import changes. Sorting keeps exports equal.
                let mut values: Vec<_> =
                    siblings.values.into_iter().map(|sibling| sibling.value).collect();
                values.sort_unstable();
                Self::Siblings(values)
            }
        }
    }
}

impl Value {
    pub(crate) fn value_type(&self) -> ValueType {
        match self {
            Self::Register(_) => ValueType::Register,
            Self::Siblings(_) => ValueType::Siblings,
            Self::Counter(_) => ValueType::Counter,
            Self::Set(_) => ValueType::Set,
            Self::Map(_) => ValueType::Map,
            Self::Flag(_) => ValueType::Flag,
        }
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Register(value) => value.len(),
            Self::Counter(_) | Self::Flag(_) => size_of::<i64>(),
            Self::Set(of) | Self::Siblings(of) => of.iter().map(|one| one.len() + 32).sum(),
            Self::Map(fields) => {
                fields.iter().map(|(field, value)| field.len() + value.len() + 64).sum()
            }
        }
    }

    /// The value as a table cell.
    pub(super) fn cell(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Register(bytes) => Cow::Borrowed(bytes),
            other => Cow::Owned(other.json().to_string().into_bytes()),
        }
    }

    /// The value as JSON. A register's bytes must be UTF-8.
    pub(super) fn json(&self) -> Json {
        match self {
            Self::Register(value) => json!(String::from_utf8_lossy(value)),
            Self::Counter(sum) => json!(sum),
            Self::Flag(on) => json!(on),
            Self::Set(elements) => elements.iter().map(notation::element).collect(),
            Self::Map(fields) => {
                fields.iter().map(|(name, value)| notation::field(name, value)).collect()
            }
            Self::Siblings(values) => {
                values.iter().map(|value| notation::object(&[("value", Some(value))])).collect()
            }
        }
    }

    /// Parses a table cell.
    pub(super) fn from_cell(value_type: ValueType, cell: Bytes) -> Result<Self, RowError> {
        if value_type == ValueType::Register {
            return Ok(Self::Register(cell));
        }
        let wrong = || RowError::value(value_type, &String::from_utf8_lossy(&cell));
        let text = std::str::from_utf8(&cell).map_err(|_| wrong())?.trim();
        match value_type {
            ValueType::Counter => text.parse().map(Self::Counter).map_err(|_| wrong()),
            ValueType::Flag => flag(text).ok_or_else(wrong),
            _ => Self::from_json(value_type, parse(text).map_err(|_| wrong())?),
        }
    }

    /// Parses a JSON value.
    pub(super) fn from_json(value_type: ValueType, json: &RawValue) -> Result<Self, RowError> {
        let wrong = || RowError::value(value_type, json.get());
        let is_text = json.get().starts_with('"');
        Ok(match value_type {
            ValueType::Register => Self::Register(text_of(json)?),
            ValueType::Counter | ValueType::Flag if is_text => {
                return Self::from_cell(value_type, text_of(json)?).map_err(|_| wrong());
            }
            ValueType::Counter => Self::Counter(json.get().parse().map_err(|_| wrong())?),
            ValueType::Flag => flag(json.get()).ok_or_else(wrong)?,
            ValueType::Set => Self::Set(
                list(json).ok_or_else(wrong)?.into_iter().map(element).collect::<Result<_, _>>()?,
            ),
            ValueType::Siblings => {
                let values = list(json).ok_or_else(wrong)?.into_iter().map(sibling);
                let mut values = values.collect::<Result<Vec<_>, _>>()?;
                values.sort_unstable();
                Self::Siblings(values)
            }
            ValueType::Map => Self::Map(match list(json) {
                Some(fields) => fields.into_iter().map(field).collect::<Result<_, _>>()?,
                None => {
                    let object = Object::parse(json.get()).map_err(|_| wrong())?;
                    let field = |(name, value): (&str, _)| {
                        Ok((Bytes::copy_from_slice(name.as_bytes()), text_of(value)?))
                    };
                    object.fields().map(field).collect::<Result<_, _>>()?
                }
            }),
        })
    }
}

impl RowError {
    /// The error for a value that does not match the keyspace's type.
    fn value(value_type: ValueType, found: &str) -> Self {
        let found = crate::message::excerpt(found.as_bytes());
        Self::Value { wanted: value_type.name(), shape: value_type.shape(), found }
    }
}

fn flag(text: &str) -> Option<Value> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" => Some(Value::Flag(true)),
        "false" | "off" => Some(Value::Flag(false)),
        _ => None,
    }
}

fn list(json: &RawValue) -> Option<Vec<&RawValue>> {
    serde_json::from_str(json.get()).ok()
}

/// `"text"`, or `{"base64":"…"}`.
fn element(json: &RawValue) -> Result<Bytes, RowError> {
    if !json.get().starts_with('{') {
        return text_of(json);
    }
    let object = Object::parse(json.get())?;
    match object.base64("base64")? {
        Some(bytes) => Ok(bytes),
        None => Err(RowError::value(ValueType::Set, &compact(json.get()))),
    }
}

/// `{"value":"…"}`, `{"value_base64":"…"}` or `"text"`.
fn sibling(json: &RawValue) -> Result<Bytes, RowError> {
    if json.get().starts_with('{') {
        Object::parse(json.get())?.bytes("value")
    } else {
        text_of(json)
    }
}

/// `{"field":"…","value":"…"}`, or either with `_base64`.
fn field(json: &RawValue) -> Result<(Bytes, Bytes), RowError> {
    let object = Object::parse(json.get())?;
    Ok((object.bytes("field")?, object.bytes("value")?))
}
