//! Keys and values of every type, as text and as JSON.
//!
//! ```text
//!             alone                       in a row of several
//!   register  its bytes                   key<TAB>value
//!   counter   42                          key<TAB>42
//!   flag      on │ off                    key<TAB>on
//!   set       one element per line        key<TAB>milk<TAB>bread
//!   map       field<TAB>value per line    key<TAB>city=Lima<TAB>name=Ada
//!   siblings  one value per line          key<TAB>one<TAB>other
//! ```
//!
//! JSON has one object per line. Bytes that are not UTF-8 go into `key_base64` and `value_base64`.

use bytes::Bytes;
use latitude_client::{Held, TypedValue, Value};
pub(crate) use latitude_http::notation::put_bytes;
use latitude_http::notation::{element, field};
use latitude_types::WriteTime;
use serde_json::{Map, Value as Json, json};

use crate::text::{one_line, to_base64};

/// The form in which keys are printed. It matches the form of the input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyForm {
    /// As text.
    Text,
    /// As hexadecimal digits.
    Hex,
}

impl KeyForm {
    /// Formats a key on one line.
    pub(crate) fn line(self, key: &[u8]) -> String {
        match self {
            Self::Text => one_line(key),
            Self::Hex => hex::encode(key),
        }
    }

    pub(crate) fn put_into(self, object: &mut Map<String, Json>, key: &[u8]) {
        self.put_as(object, "key", key);
    }

    /// Adds a key under `name`, with the suffix `_hex` or `_base64` if it is not given as text.
    pub(crate) fn put_as(self, object: &mut Map<String, Json>, name: &str, key: &[u8]) {
        match self {
            Self::Text => put_bytes(object, name, key),
            Self::Hex => {
                object.insert(format!("{name}_hex"), json!(hex::encode(key)));
            }
        }
    }
}

/// One row of several: `key<TAB>value`, or only the key.
pub(crate) fn row_line(form: KeyForm, key: &[u8], value: Option<&[u8]>) -> String {
    match value {
        Some(value) => format!("{}\t{}", form.line(key), one_line(value)),
        None => form.line(key),
    }
}

/// A key and its value, if any, as JSON. `with_value: false` omits the value's bytes.
pub(crate) fn row_json(form: KeyForm, key: &[u8], value: Option<&Value>, with_value: bool) -> Json {
    let mut object = Map::new();
    form.put_into(&mut object, key);
    object.insert("found".to_string(), json!(value.is_some()));
    if let Some(Value { bytes, version }) = value {
        if with_value {
            put_bytes(&mut object, "value", bytes);
        }
        object.insert("version".to_string(), json!(version.to_string()));
    }
    Json::Object(object)
}

/// A key and the version of its put or delete, as JSON.
pub(super) fn write_json(form: KeyForm, key: &Bytes, version: WriteTime) -> Json {
    let mut object = Map::new();
    form.put_into(&mut object, key);
    object.insert("version".to_string(), json!(version.to_string()));
    Json::Object(object)
}

/// The lines of a value that is printed without its key. A register is escaped onto one line.
pub fn value_lines(value: &TypedValue) -> Vec<String> {
    match value {
        TypedValue::Register(value) => value.iter().map(|value| one_line(value)).collect(),
        TypedValue::Counter(sum) => vec![sum.to_string()],
        TypedValue::Flag(on) => vec![if *on { "on" } else { "off" }.to_string()],
        TypedValue::Set(elements) => elements.iter().map(|element| one_line(element)).collect(),
        TypedValue::Map(fields) => {
            let line = |(field, value): &(Bytes, Bytes)| {
                format!("{}\t{}", one_line(field), one_line(value))
            };
            fields.iter().map(line).collect()
        }
        TypedValue::Siblings(siblings) => {
            siblings.values.iter().map(|sibling| one_line(&sibling.value)).collect()
        }
    }
}

/// A key and its value on one line.
pub(crate) fn value_row(form: KeyForm, key: &[u8], value: &TypedValue) -> String {
    let parts = value_lines(value).into_iter().map(|line| match value {
        // In a row, tabs separate the fields, so `=` separates a field from its value.
        TypedValue::Map(_) => line.replacen('\t', "=", 1),
        _ => line,
    });
    std::iter::once(form.line(key)).chain(parts).collect::<Vec<_>>().join("\t")
}

/// A key, its type and its value as JSON.
pub(crate) fn value_json(form: KeyForm, key: &[u8], held: &Held) -> Json {
    let mut object = Map::new();
    form.put_into(&mut object, key);
    object.insert("found".to_string(), json!(held.version.is_some()));
    object.insert("type".to_string(), json!(held.value.type_name()));
    let value = match &held.value {
        TypedValue::Register(value) => json!(value.as_ref().map(element)),
        TypedValue::Counter(sum) => json!(sum),
        TypedValue::Flag(on) => json!(on),
        TypedValue::Set(elements) => elements.iter().map(element).collect(),
        TypedValue::Map(fields) => fields.iter().map(|(name, value)| field(name, value)).collect(),
        TypedValue::Siblings(siblings) => {
            object.insert("context".to_string(), json!(to_base64(&siblings.context)));
            let sibling = |sibling: &latitude_client::Sibling| {
                let mut object = Map::new();
                put_bytes(&mut object, "value", &sibling.value);
                object.insert("version".to_string(), json!(sibling.version.to_string()));
                Json::Object(object)
            };
            siblings.values.iter().map(sibling).collect()
        }
    };
    object.insert("value".to_string(), value);
    if let Some(version) = held.version {
        object.insert("version".to_string(), json!(version.to_string()));
    }
    Json::Object(object)
}

#[cfg(test)]
pub(crate) mod tests {
    use latitude_client::{Sibling, Siblings};
    use latitude_types::{CommitTimestamp, NodeId, Timestamp};

    use super::*;

    pub(crate) fn version() -> WriteTime {
        WriteTime::of_log_write(
            CommitTimestamp { time: Timestamp::from_ms(70), node: NodeId(1) },
            3,
        )
    }

    fn value(bytes: &'static [u8]) -> Value {
        Value { bytes: Bytes::from_static(bytes), version: version() }
    }

    #[test]
    fn text_that_is_utf8_stays_text_in_json_and_other_bytes_become_base64() {
        assert_eq!(
            row_json(KeyForm::Text, b"a", Some(&value("größe".as_bytes())), true).to_string(),
            r#"{"key":"a","found":true,"value":"größe","version":"70.0@n1#3"}"#
        );
        assert_eq!(
            row_json(KeyForm::Text, b"\xff", Some(&value(b"\x00\xff")), true).to_string(),
            r#"{"key_base64":"/w==","found":true,"value_base64":"AP8=","version":"70.0@n1#3"}"#
        );
    }

    #[test]
    fn an_absent_key_has_found_false() {
        assert_eq!(
            row_json(KeyForm::Hex, b"\x01", None, true).to_string(),
            r#"{"key_hex":"01","found":false}"#
        );
    }

    #[test]
    fn a_row_without_its_value_does_not_claim_an_empty_one() {
        let row = row_json(KeyForm::Text, b"a", Some(&value(b"")), false).to_string();
        assert_eq!(row, r#"{"key":"a","found":true,"version":"70.0@n1#3"}"#);
        assert_eq!(row_line(KeyForm::Text, b"a", None), "a");
        assert_eq!(row_line(KeyForm::Text, b"a", Some(b"")), "a\t");
    }

    #[test]
    fn a_row_with_any_content_is_one_line() {
        assert_eq!(row_line(KeyForm::Text, b"a\tb", Some(b"1\n2")), "a\\tb\t1\\n2");
        assert_eq!(row_line(KeyForm::Hex, b"a\tb", Some(b"1")), "610962\t1");
    }

    fn bytes(text: &'static [u8]) -> Bytes {
        Bytes::from_static(text)
    }

    /// For each type: a value, its lines, its row and its JSON.
    fn values() -> Vec<(TypedValue, &'static [&'static str], &'static str, &'static str)> {
        let siblings = Siblings {
            values: vec![Sibling { value: bytes(b"a"), version: version() }],
            context: bytes(b"\x01"),
        };
        let fields = vec![(bytes(b"a=\t"), bytes(b"1")), (bytes(b"b"), bytes(b"\xff"))];
        vec![
            (TypedValue::Counter(-3), &["-3"], "k\t-3", "-3"),
            (TypedValue::Flag(true), &["on"], "k\ton", "true"),
            (
                TypedValue::Set(vec![bytes(b"a\tb"), bytes(b"\xff")]),
                &["a\\tb", "\\xff"],
                "k\ta\\tb\t\\xff",
                r#"["a\tb",{"base64":"/w=="}]"#,
            ),
            (
                TypedValue::Map(fields),
                &["a=\\t\t1", "b\t\\xff"],
                "k\ta=\\t=1\tb=\\xff",
                r#"[{"field":"a=\t","value":"1"},{"field":"b","value_base64":"/w=="}]"#,
            ),
            (
                TypedValue::Siblings(siblings),
                &["a"],
                "k\ta",
                r#"[{"value":"a","version":"70.0@n1#3"}]"#,
            ),
        ]
    }

    #[test]
    fn a_value_is_printed_by_its_type() {
        for (value, lines, row, json) in values() {
            assert_eq!(value_lines(&value), lines);
            assert_eq!(value_row(KeyForm::Text, b"k", &value), row);
            let held = Held { value, version: Some(version()) };
            assert_eq!(value_json(KeyForm::Text, b"k", &held)["value"].to_string(), json);
        }
    }

    #[test]
    fn siblings_come_with_the_context_of_the_next_write() {
        let (siblings, ..) = values().pop().unwrap();
        let held = Held { value: siblings, version: Some(version()) };
        let json = value_json(KeyForm::Text, b"k", &held);
        assert_eq!((&json["context"], &json["type"]), (&json!("AQ=="), &json!("siblings")));
    }

    #[test]
    fn an_absent_counter_has_found_false_and_value_zero() {
        let held = Held { value: TypedValue::Counter(0), version: None };
        assert_eq!(
            value_json(KeyForm::Text, b"k", &held).to_string(),
            r#"{"key":"k","found":false,"type":"counter","value":0}"#
        );
    }
}
