//! Reads the parameters of a query and the fields of a JSON object. A name that is never read is an error.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use latitude_types::{Error, Reason, Result};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value as Json};

use crate::invalid;

/// The deepest valid body has five levels.
const DEPTH_MAX: usize = 8;
/// A parsed value takes up to a hundred times the memory of its text, so values are counted first.
const VALUES_MAX: usize = 16_384;
/// The parameters that a query may repeat.
const LISTS: [&str; 2] = ["accept", "where"];
/// Windows tools put it before UTF-8.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
const UNITS_MS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

pub(crate) struct Fields {
    unread: Map<String, Json>,
    /// The names that were looked up, for the error about an unknown one.
    known: Vec<&'static str>,
    /// A query has numbers and booleans as text.
    is_query: bool,
}

impl Fields {
    pub(crate) fn of_query(query: &str) -> Result<Self> {
        let mut unread = Map::new();
        for pair in query.replace('+', " ").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = String::from_utf8(unescape(value)?)
                .map_err(|_| invalid(format!("`{name}` is not UTF-8: use `{name}_base64`")))?;
            match unread.entry(name).or_insert(Json::Null) {
                Json::Array(values) => values.push(value.into()),
                Json::String(_) => return Err(invalid(format!("`{name}` is given twice"))),
                first if LISTS.contains(&name) => *first = vec![value].into(),
                first => *first = value.into(),
            }
        }
        Ok(Self { unread, known: Vec::new(), is_query: true })
    }

    pub(crate) fn of_body(body: &[u8]) -> Result<Self> {
        let body = body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body);
        let fields_sent = check_size(body)?;
        let json = serde_json::from_slice(body)
            .map_err(|error| malformed(format!("the body is not JSON: {error}")))?;
        // The parser keeps the last of two fields with one name, which could drop a condition.
        if count_fields(&json) != fields_sent {
            return Err(malformed("an object in the body has a field twice".into()));
        }
        Self::of_object(json).ok_or_else(|| malformed("the body must be a JSON object".into()))
    }

    pub(crate) fn of_object(json: Json) -> Option<Self> {
        let Json::Object(unread) = json else { return None };
        Some(Self { unread, known: Vec::new(), is_query: false })
    }

    /// Fails if a name was not read. Generated clients send `[]` or `null` for each list that they do not use.
    pub(crate) fn finish(&self) -> Result<()> {
        let is_unused = |json: &Json| json.is_null() || json.as_array().is_some_and(Vec::is_empty);
        let Some((name, _)) = self.unread.iter().find(|(_, json)| !is_unused(json)) else {
            return Ok(());
        };
        let kind = if self.is_query { "parameter" } else { "field" };
        let known = if self.known.is_empty() { "none".into() } else { self.known.join(", ") };
        Err(invalid(format!("unknown {kind} `{name}`; allowed here: {known}")))
    }

    /// Removes and converts a value. `expected` describes it for the error.
    pub(crate) fn take<T>(
        &mut self,
        name: &'static str,
        expected: &str,
        convert: impl FnOnce(Json) -> Option<T>,
    ) -> Result<Option<T>> {
        self.known.push(name);
        let wrong = || invalid(format!("`{name}` must be {expected}"));
        self.unread.remove(name).map(|json| convert(json).ok_or_else(wrong)).transpose()
    }

    pub(crate) fn parsed<T>(
        &mut self,
        name: &'static str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>> {
        self.take(name, expected, |json| parse(json.as_str()?))
    }

    pub(crate) fn text(&mut self, name: &'static str) -> Result<Option<String>> {
        self.take(name, "a string", into_text)
    }

    /// Reads `NAME` as text, or `NAME_base64`.
    pub(crate) fn bytes(&mut self, name: &'static str) -> Result<Option<Bytes>> {
        let text = self.text(name)?.map(Bytes::from);
        let Some(encoded) = self.unread.remove(&format!("{name}_base64")) else { return Ok(text) };
        let bytes = encoded.as_str().and_then(from_base64).filter(|_| text.is_none());
        let wrong = || invalid(format!("`{name}_base64` must be base64, and replaces `{name}`"));
        bytes.map(Some).ok_or_else(wrong)
    }

    pub(crate) fn required_bytes(&mut self, name: &'static str) -> Result<Bytes> {
        self.bytes(name)?.ok_or_else(|| invalid(format!("`{name}` is missing")))
    }

    /// Reads a count from a query.
    pub(crate) fn count(&mut self, name: &'static str) -> Result<u32> {
        let count = self.parsed(name, "a number from 0 to 4294967295", |text| text.parse().ok())?;
        Ok(count.unwrap_or(0))
    }

    pub(crate) fn integer(&mut self, name: &'static str) -> Result<Option<i64>> {
        self.take(name, "a 64-bit integer", |json| json.as_i64())
    }

    pub(crate) fn boolean(&mut self, name: &'static str) -> Result<Option<bool>> {
        match self.is_query {
            true => {
                self.parsed(name, "true or false", |text| text.to_ascii_lowercase().parse().ok())
            }
            false => self.take(name, "true or false", |json| json.as_bool()),
        }
    }

    pub(crate) fn is_set(&mut self, name: &'static str) -> Result<bool> {
        Ok(self.boolean(name)? == Some(true))
    }

    pub(crate) fn duration_ms(&mut self, name: &'static str) -> Result<Option<u64>> {
        self.parsed(name, "a whole number with ms, s, m, h or d, such as 30s", |text| {
            let (number, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit())?);
            let (_, unit_ms) = UNITS_MS.iter().find(|(name, _)| *name == unit)?;
            number.parse::<u64>().ok()?.checked_mul(*unit_ms)
        })
    }

    pub(crate) fn list<T>(
        &mut self,
        name: &'static str,
        expected: &str,
        convert: impl FnMut(Json) -> Option<T>,
    ) -> Result<Option<Vec<T>>> {
        // Go encodes an empty list as `null`. Any other `null` is an error, because it could drop a bound or a TTL.
        if self.unread.get(name).is_some_and(Json::is_null) {
            self.unread.remove(name);
        }
        self.take(name, expected, |json| match json {
            Json::Array(items) => items.into_iter().map(convert).collect(),
            _ => None,
        })
    }

    /// Reads a list of keys, elements or names of fields.
    pub(crate) fn names(&mut self, name: &'static str) -> Result<Option<Vec<Bytes>>> {
        self.list(name, r#"a list of strings or {"base64": "..."}"#, |item| match item {
            Json::Object(object) if object.len() == 1 => {
                from_base64(object.get("base64")?.as_str()?)
            }
            item => into_text(item).map(Bytes::from),
        })
    }

    /// Reads each object of a list. An error names its index.
    pub(crate) fn objects<T>(
        &mut self,
        name: &'static str,
        read: impl Fn(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let objects = self.list(name, "a list of objects", Self::of_object)?.unwrap_or_default();
        let read = |(index, mut object): (usize, Self)| {
            let item = read(&mut object).and_then(|item| object.finish().map(|()| item));
            item.map_err(|error| invalid(format!("{name}[{index}]: {}", error.message)))
        };
        objects.into_iter().enumerate().map(read).collect()
    }
}

pub(crate) fn into_text(json: Json) -> Option<String> {
    if let Json::String(text) = json { Some(text) } else { None }
}

/// Accepts both alphabets, with or without padding. A query turns an unescaped `+` into a space.
pub(crate) fn from_base64(text: &str) -> Option<Bytes> {
    let standard = text.trim_end_matches('=').replace(['-', ' '], "+").replace('_', "/");
    STANDARD_NO_PAD.decode(standard).ok().map(Bytes::from)
}

/// Decodes `%XX` once. A stray `%` is an error, because its sender has not escaped the other keys either.
pub(crate) fn unescape(text: &str) -> Result<Vec<u8>> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return Err(invalid("the URL has a % without two hexadecimal digits: write it as %25"));
    }
    Ok(percent_decode_str(text).collect())
}

/// Limits the depth and the number of values without allocating. Returns the number of fields.
fn check_size(body: &[u8]) -> Result<usize> {
    let (mut depth, mut values, mut fields) = (0_usize, 0, 0);
    let (mut in_string, mut is_escaped) = (false, false);
    for byte in body {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => in_string = !in_string,
            _ if in_string => is_escaped = *byte == b'\\',
            b'[' | b'{' => (depth, values) = (depth + 1, values + 1),
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            b':' => fields += 1,
            _ => {}
        }
        if depth > DEPTH_MAX {
            return Err(malformed(format!("the JSON is nested more than {DEPTH_MAX} levels deep")));
        }
    }
    if values > VALUES_MAX {
        let message = format!("the JSON has more than {VALUES_MAX} values: split the request");
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(fields)
}

fn count_fields(json: &Json) -> usize {
    match json {
        Json::Array(items) => items.iter().map(count_fields).sum(),
        Json::Object(object) => object.len() + object.values().map(count_fields).sum::<usize>(),
        _ => 0,
    }
}

fn malformed(message: String) -> Error {
    Error::new(Reason::Malformed, message)
}
