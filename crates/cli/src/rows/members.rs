//! Reads a JSON object of keys and values, such as `{"a":1,"b":{…}}`, one member at a time. So the object can be
//! larger than the limit of a row. Several objects may follow each other, as they do in a file of rejected rows.

use super::envelope::{Envelope, Found};
use super::object::{Object, text_of};
use super::splitter::{EndedBy, Step, Text};
use super::table::{listed, quoted};
use super::{Cells, RowError, RowFormat, Value, ValueType};

/// Finds the members, `"key": value`.
#[derive(Clone, Debug)]
pub(super) struct Scanner {
    place: Place,
    /// Skips the JSON around the objects, if they are in a field.
    pub(super) envelope: Option<Envelope>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    BetweenObjects,
    BetweenMembers,
    /// Inside a member, and inside this many of its brackets.
    Member {
        depth: u64,
        text: Text,
    },
    /// In text that is not an object. It lasts until the file ends, because its parts could pass for objects.
    Stray,
}

impl Scanner {
    /// With a `path`, the object is in that field of each document. A document without the field gives an empty row.
    pub(super) fn new(path: Option<&str>) -> Self {
        Self { place: Place::BetweenObjects, envelope: path.map(Envelope::new) }
    }

    /// Scans a chunk, and stops before the comma or the brace that ends the current member.
    pub(super) fn step(&mut self, line_end: u8, text: &[u8]) -> Step {
        let mut step = Step::default();
        for &byte in text {
            let is_line_end = byte == line_end;
            match self.place {
                Place::BetweenObjects => {
                    match self.envelope.as_mut().map_or(Found::Rows, |around| around.scan(byte)) {
                        Found::NoRows => {
                            step.skipped += usize::from(!is_line_end);
                            let ends = if is_line_end { EndedBy::LineEnd } else { EndedBy::Itself };
                            return Step { ends: Some(ends), ..step };
                        }
                        Found::Rows if byte == b'{' => self.place = Place::BetweenMembers,
                        Found::Rows if !byte.is_ascii_whitespace() => self.place = Place::Stray,
                        _ => {}
                    }
                }
                Place::BetweenMembers if byte == b'}' => self.place = Place::BetweenObjects,
                Place::BetweenMembers if byte == b',' || byte.is_ascii_whitespace() => {}
                Place::BetweenMembers => self.place = member_after(0, Text::Outside, byte),
                Place::Member { depth: 0, text: Text::Outside } if matches!(byte, b',' | b'}') => {
                    self.place = Place::BetweenMembers;
                    return Step { ends: Some(EndedBy::Itself), ..step };
                }
                Place::Member { depth, text } => self.place = member_after(depth, text, byte),
                Place::Stray => {}
            }
            if matches!(self.place, Place::Member { .. } | Place::Stray) {
                step.taken += 1;
                step.taken_lines += u64::from(is_line_end);
            } else {
                step.skipped += 1;
                step.skipped_lines += u64::from(is_line_end);
            }
        }
        step
    }

    /// At the end of the input, returns whether an object is still open, and resets that state.
    pub(super) fn ends_open(&mut self) -> bool {
        let in_envelope = self.envelope.take_if(|envelope| envelope.is_open()).is_some();
        match std::mem::replace(&mut self.place, Place::BetweenObjects) {
            Place::BetweenObjects => in_envelope,
            Place::BetweenMembers | Place::Member { .. } => true,
            Place::Stray => false,
        }
    }
}

fn member_after(depth: u64, text: Text, byte: u8) -> Place {
    let depth = match (text, byte) {
        (Text::Outside, b'{' | b'[') => depth + 1,
        (Text::Outside, b'}' | b']') => depth.saturating_sub(1),
        _ => depth,
    };
    Place::Member { depth, text: text.after(byte) }
}

/// The object that has only this member.
pub(super) fn enclosed(member: &[u8]) -> Vec<u8> {
    [&b"{"[..], member.trim_ascii_end(), b"}"].concat()
}

/// Parses a member as a row. With a `field`, the value is that field of the member's value.
pub(super) fn read(
    member: &[u8],
    field: Option<&str>,
    value_type: ValueType,
) -> Result<Cells, RowError> {
    let json = format!("{{{}}}", super::text(member, RowFormat::Jsonl)?);
    let object = Object::parse(&json)?;
    let (key, mut value) = object.fields().next().ok_or(RowError::NotAnObject)?;
    if let Some(name) = field {
        let fields = Some(value.get()).filter(|json| json.starts_with('{'));
        let fields = fields.map(Object::parse).transpose()?;
        let found = fields.as_ref().map(|fields| fields.get(name)).transpose()?.flatten();
        value = found.ok_or_else(|| RowError::NoField {
            key: quoted(key),
            name: name.to_string(),
            found: listed(fields.iter().flat_map(Object::fields).map(|(name, _)| name)),
        })?;
    }
    let value = match value.get() {
        "null" => return Err(RowError::Null { name: format!("the value of {}", quoted(key)) }),
        // A string is parsed like a table cell, as in other JSON rows.
        text if text.starts_with('"') => Value::from_cell(value_type, text_of(value)?)?,
        _ => Value::from_json(value_type, value)?,
    };
    Ok((key.to_string().into(), value, None))
}
