//! Converts JSON with type tags, such as `{"N":"7"}` or `{"$numberLong":"7"}`, to plain JSON. Numbers keep their text.

use serde_json::value::RawValue;

use super::object::{Object, parse};
use super::{RowError, RowWarning, mongodb};
use crate::message::excerpt;

/// The deepest nesting that is converted. Both databases allow less.
const DEPTH_MAX: usize = 256;

/// A convention for type tags.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Tags {
    /// Every value has a tag, like {"N":"7"}.
    Dynamodb,
    /// Extended JSON, like {"$oid":"65a1"}. Ids, dates and numbers are converted.
    Mongodb,
    /// Like mongodb, but all dates and UUIDs become text, each in one form.
    MongodbText,
}

impl Tags {
    /// Returns a row without its tags, and a warning if its dates or UUIDs may have several forms. `key` is the
    /// argument of `--key-column`.
    pub(super) fn remove(
        self,
        row: &str,
        key: &str,
    ) -> Result<(String, Option<RowWarning>), RowError> {
        let mut plain =
            Plain { tags: self, key, is_in_key: false, json: String::new(), warning: None };
        plain.object(&Object::parse(row)?, 0)?;
        Ok((plain.json, plain.warning))
    }
}

/// Writes plain JSON.
struct Plain<'a> {
    tags: Tags,
    key: &'a str,
    /// Whether the key comes from the current field of the row.
    is_in_key: bool,
    json: String,
    warning: Option<RowWarning>,
}

impl Plain<'_> {
    fn value(&mut self, json: &str, depth: usize) -> Result<(), RowError> {
        if depth > DEPTH_MAX {
            return Err(RowError::Json(format!("it is nested more than {DEPTH_MAX} levels deep")));
        }
        let depth = depth + 1;
        let object = json.starts_with('{').then(|| Object::parse(json)).transpose()?;
        let tagged = object.as_ref().filter(|object| object.fields().count() == 1);
        let tagged = tagged.and_then(|object| object.fields().next());
        match (self.tags, tagged.map(|(tag, inner)| (tag, inner.get()))) {
            (Tags::Dynamodb, Some(("S" | "B" | "BOOL" | "SS" | "BS", inner))) => {
                self.json.push_str(inner);
            }
            (Tags::Dynamodb, Some(("NULL", _))) => self.json.push_str("null"),
            (Tags::Dynamodb, Some(("N", inner)))
            | (
                Tags::Mongodb | Tags::MongodbText,
                Some(("$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal", inner)),
            ) => self.number(inner),
            (Tags::Dynamodb, Some(("NS", inner))) => self.array(inner, |plain, element| {
                plain.number(element);
                Ok(())
            })?,
            (Tags::Dynamodb, Some(("L", inner))) => {
                self.array(inner, |plain, element| plain.value(element, depth))?;
            }
            (Tags::Dynamodb, Some(("M", inner))) => self.object(&Object::parse(inner)?, depth)?,
            (Tags::Dynamodb, _) => {
                let found = excerpt(json.as_bytes());
                return Err(RowError::Json(format!(
                    "{found} has no type tag of DynamoDB: check --rows, or omit --untag"
                )));
            }
            (Tags::MongodbText, Some(("$date", inner))) => {
                let unix_ms = mongodb::unix_ms(inner).ok_or_else(|| {
                    let found = excerpt(inner.as_bytes());
                    RowError::Json(format!(
                        "{found} is not a valid $date: write milliseconds, or a time like \"2030-01-31T12:00:00Z\""
                    ))
                })?;
                self.string(&mongodb::date_text(unix_ms));
            }
            (_, Some((tag @ ("$oid" | "$date" | "$uuid"), inner))) => {
                if tag == "$date" && !inner.starts_with('"') {
                    self.warning = Some(RowWarning::NumericDate);
                }
                self.value(inner, depth)?;
            }
            (Tags::Mongodb | Tags::MongodbText, _) => match &object {
                Some(object) => self.uuid_or_object(object, depth)?,
                None if json.starts_with('[') => {
                    self.array(json, |plain, element| plain.value(element, depth))?;
                }
                None => self.json.push_str(json),
            },
        }
        Ok(())
    }

    fn uuid_or_object(&mut self, object: &Object<'_>, depth: usize) -> Result<(), RowError> {
        if let Some(uuid) = mongodb::uuid(object) {
            if self.is_in_key || self.tags == Tags::MongodbText {
                self.string(&uuid);
                return Ok(());
            }
            self.warning = Some(RowWarning::BinaryUuid);
        }
        self.object(object, depth)
    }

    fn string(&mut self, text: &str) {
        self.json.push_str(&serde_json::Value::from(text).to_string());
    }

    /// Writes a quoted number without its quotes. `NaN` and the like stay strings, because JSON has no such numbers.
    fn number(&mut self, quoted: &str) {
        let bare = quoted.trim_matches('"');
        let is_number = bare.starts_with(|first: char| first == '-' || first.is_ascii_digit())
            && parse(bare).is_ok();
        self.json.push_str(if is_number { bare } else { quoted });
    }

    fn object(&mut self, object: &Object<'_>, depth: usize) -> Result<(), RowError> {
        self.json.push('{');
        for (index, (name, value)) in object.fields().enumerate() {
            if index > 0 {
                self.json.push(',');
            }
            if depth == 0 {
                // A path into the tag needs the tag.
                let mut paths = self.key.split(',').filter(|path| !path.contains(".$binary"));
                self.is_in_key = paths.any(|path| path.split('.').next() == Some(name));
            }
            self.string(name);
            self.json.push(':');
            self.value(value.get(), depth)?;
        }
        self.json.push('}');
        Ok(())
    }

    fn array(
        &mut self,
        json: &str,
        write: impl Fn(&mut Self, &str) -> Result<(), RowError>,
    ) -> Result<(), RowError> {
        let elements: Vec<&RawValue> =
            serde_json::from_str(json).map_err(|error| RowError::Json(error.to_string()))?;
        self.json.push('[');
        for (index, element) in elements.into_iter().enumerate() {
            if index > 0 {
                self.json.push(',');
            }
            write(self, element.get())?;
        }
        self.json.push(']');
        Ok(())
    }
}
