//! Recognizes a file that is one JSON document with its rows in an array, such as GeoJSON.

use super::object::Object;
use super::shape::{Shape, first_row, object};
use super::{Columns, jsonl};

/// `document` is the first JSON value, if it ends within `head`. A document that has the key column is itself a row.
pub(super) fn recognize(head: &[u8], document: Option<&[u8]>, columns: &Columns) -> Option<Shape> {
    let fields = document.and_then(object);
    if fields.as_ref().is_some_and(|fields| jsonl::key(fields, columns).is_ok()) {
        return None;
    }
    let row_in = |array: &str| first_row(head, Some(array)).and_then(object);
    let (description, array, row) = match row_in("features").filter(|row| row.has("geometry")) {
        Some(row) => ("GeoJSON, whose rows are in the field features", "features", row),
        None => {
            // If more follows, the document is rather a bad row among good ones.
            let fields = fields.as_ref().filter(|_| document == Some(head.trim_ascii()))?;
            let array = longest_array(fields)?;
            ("one JSON document, whose rows are in an array", array, row_in(array)?)
        }
    };
    let flags = vec!["--rows".to_string(), array.to_string()];
    Some(Shape { description, flags, key_candidates: key_candidates(&row) })
}

fn longest_array<'a>(document: &'a Object<'_>) -> Option<&'a str> {
    let arrays = document
        .fields()
        .filter(|(name, value)| can_be_typed(name) && value.get().starts_with('['));
    arrays.max_by_key(|(_, value)| value.get().len()).map(|(name, _)| name)
}

/// The fields of a row and of its GeoJSON properties that could be its key. A row of an export needs no choice.
fn key_candidates(row: &Object<'_>) -> Vec<String> {
    if row.has("key") && row.has("value") {
        return Vec::new();
    }
    let mut names = scalar_fields(row, "");
    let properties = row.get("properties").ok().flatten();
    if let Some(properties) = properties.and_then(|json| object(json.get().as_bytes())) {
        names.extend(scalar_fields(&properties, "properties."));
    }
    names
}

/// The names of the fields with a text or a number. All rows of GeoJSON have the same `type`.
fn scalar_fields(row: &Object<'_>, prefix: &str) -> Vec<String> {
    let scalars = row.fields().filter(|(name, value)| {
        *name != "type" && can_be_typed(name) && !value.get().starts_with(['{', '[', 'n', 't', 'f'])
    });
    scalars.map(|(name, _)| format!("{prefix}{name}")).collect()
}

fn can_be_typed(name: &str) -> bool {
    (1..=100).contains(&name.len()) && !name.contains(char::is_control)
}
