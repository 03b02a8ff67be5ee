//! The options for reading the dumps of other databases.

#[cfg(test)]
mod layout_tests;
#[cfg(test)]
mod tests;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::object::Object;
use super::shape::{is_from_consul, is_from_etcd};
use super::tags::Tags;
use super::{Cells, Columns, RowError, RowFormat, RowWarning, Value, ValueType, jsonl};

/// How a file differs from plain rows.
#[derive(Clone, PartialEq, Eq, Debug, Default, clap::Args)]
pub(crate) struct Dump {
    /// The JSON field that holds the rows, such as kvs or data.items
    #[arg(long, value_name = "PATH")]
    pub rows: Option<String>,
    /// Read one JSON object whose fields are the keys, like {"a":1,"b":2}. --value selects a field of each value
    #[arg(long, conflicts_with = "untag")]
    pub object: bool,
    /// Decode the keys, the values, or both (key,value) from base64
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    pub base64: Vec<Part>,
    /// Convert JSON with the type tags of this database to plain JSON
    #[arg(long, value_name = "DATABASE")]
    pub untag: Option<Tags>,
    /// The column names of a table that has no header, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub columns: Vec<String>,
    /// In a table, skip the lines that start with this character, such as '#'
    #[arg(long, value_name = "CHARACTER", value_parser = comment, conflicts_with = "postgres_text")]
    pub comment: Option<u8>,
    /// In a table, read the missing cells at the end of a row as empty
    #[arg(long, conflicts_with = "postgres_text")]
    pub short_rows: bool,
    /// In a table, a backslash escapes a quote or a backslash, as in the files of cqlsh
    #[arg(long)]
    pub backslash_escapes: bool,
    /// Read a table in the text format of PostgreSQL's COPY, with its NULLs, escapes and end mark
    #[arg(long, conflicts_with = "backslash_escapes")]
    pub postgres_text: bool,
    /// In a table, keep \N and backslashes and remove quotes, even if a row looks like that format
    #[arg(long, conflicts_with = "postgres_text")]
    pub no_postgres_text: bool,
    /// In CSV, keep the apostrophe before a formula even if the file looks like an export
    #[arg(long)]
    pub keep_apostrophes: bool,
}

/// Parses the character that starts a comment.
fn comment(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        [byte] if byte.is_ascii_punctuation() && *byte != b'"' => Ok(*byte),
        _ => Err("write one punctuation character other than a quote, like '#'"),
    }
}

/// A part of a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Part {
    Key,
    Value,
}

impl Dump {
    /// Whether no option is set.
    pub(crate) fn is_plain(&self) -> bool {
        *self == Self::default()
    }

    /// Checks that every option has a meaning for this file.
    pub(crate) fn check(&self, format: RowFormat, whole_rows: bool) -> Result<(), &'static str> {
        let is_json = format == RowFormat::Jsonl;
        if !is_json && (self.rows.is_some() || self.untag.is_some()) {
            return Err("--rows and --untag apply only to JSON: omit them, or pass --format json");
        }
        if is_json && (!self.columns.is_empty() || self.backslash_escapes) {
            return Err(
                "--columns and --backslash-escapes apply only to tables: omit them, or pass --format csv",
            );
        }
        if !is_json && self.object {
            return Err("--object applies only to JSON: omit it, or pass --format json");
        }
        if is_json && (self.comment.is_some() || self.short_rows) {
            return Err(
                "--comment and --short-rows apply only to tables: omit them, or change --format",
            );
        }
        if is_json && (self.postgres_text || self.no_postgres_text || self.keep_apostrophes) {
            return Err(
                "--postgres-text, --no-postgres-text and --keep-apostrophes do not apply to JSON: omit them, or change \
                 --format",
            );
        }
        if whole_rows && self.has_base64_values() {
            return Err("--base64 cannot decode a whole row: select the value with --value");
        }
        Ok(())
    }

    fn has_base64_values(&self) -> bool {
        self.base64.contains(&Part::Value)
    }

    /// Whether the program that writes such a dump prints a JSON document even without rows. DynamoDB's export to S3
    /// has one document for each row, and so it has empty files.
    pub(crate) fn needs_document(&self, format: RowFormat) -> bool {
        let is_export = self.untag == Some(Tags::Dynamodb) && self.rows.as_deref() == Some("Item");
        let is_encoded = format == RowFormat::Jsonl && !self.base64.is_empty();
        !is_export && (self.rows.is_some() || self.object || is_encoded)
    }

    /// The type of a value before [`Self::decode`].
    pub(super) fn encoded_type(&self, value_type: ValueType) -> ValueType {
        if self.has_base64_values() { ValueType::Register } else { value_type }
    }

    /// Parses an object as a row. The warning is about its tags.
    pub(super) fn read_json(
        &self,
        line: &[u8],
        columns: &Columns,
        value_type: ValueType,
    ) -> Result<(Cells, Option<RowWarning>), RowError> {
        let Some(tags) = self.untag else {
            return Ok((self.read_untagged(line, columns, value_type)?, None));
        };
        let (json, warning) = tags.remove(super::text(line, RowFormat::Jsonl)?, &columns.key)?;
        Ok((self.read_untagged(json.as_bytes(), columns, value_type)?, warning))
    }

    fn read_untagged(
        &self,
        line: &[u8],
        columns: &Columns,
        value_type: ValueType,
    ) -> Result<Cells, RowError> {
        if let Some(name) = columns.value.as_ref().filter(|_| self.has_base64_values()) {
            // For an empty value, Consul's API writes null, and etcd omits the field.
            let object = Object::parse(super::text(line, RowFormat::Jsonl)?)?;
            let may_be_omitted = name == "value" && is_from_etcd(&object);
            if object.get(name)?.map_or(may_be_omitted, |value| value.get() == "null") {
                return Ok((jsonl::key(&object, columns)?, Value::Register(Bytes::new()), None));
            }
        }
        jsonl::read(line, columns, value_type)
    }

    /// Decodes the parts that are in base64.
    pub(super) fn decode(&self, cells: Cells, value_type: ValueType) -> Result<Cells, RowError> {
        let (mut key, mut value, expiry) = cells;
        let decode = |name: &str, text: &[u8]| match BASE64.decode(text) {
            Ok(bytes) => Ok(Bytes::from(bytes)),
            Err(error) => Err(RowError::Base64 { name: name.to_string(), why: error.to_string() }),
        };
        if self.base64.contains(&Part::Key) {
            key = decode("key", &key)?;
        }
        if self.has_base64_values() {
            let decoded = decode("value", &value.cell())?;
            value = Value::from_cell(value_type, decoded)?;
        }
        Ok((key, value, expiry))
    }

    /// Whether a JSON row may be from a dump of keys only. Consul has no such dump.
    pub(super) fn omits_value(&self, object: &Object<'_>, columns: &Columns) -> bool {
        let Some(name) = columns.value.as_ref().filter(|_| self.has_base64_values()) else {
            return false;
        };
        let is_absent = |value: Option<&RawValue>| value.is_none_or(|value| value.get() == "null");
        !is_from_consul(object) && object.get(name).is_ok_and(is_absent)
    }

    /// The warning for a JSON row that these options probably misread.
    pub(super) fn warning(
        &self,
        object: &Object<'_>,
        key: &[u8],
        columns: &Columns,
    ) -> Option<RowWarning> {
        let is_etcd = is_from_etcd(object);
        let lacks_base64 = (is_etcd && !self.base64.contains(&Part::Key))
            || ((is_etcd || is_from_consul(object)) && !self.has_base64_values());
        if lacks_base64 {
            return Some(RowWarning::Base64);
        }
        if *columns == Columns::default() {
            return object.has("_id").then_some(RowWarning::UnusedId);
        }
        key.starts_with(b"{\"").then_some(match self.untag {
            Some(_) => RowWarning::UntaggedObjectKey,
            None => RowWarning::ObjectKey,
        })
    }
}
