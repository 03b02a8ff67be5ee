//! Bytes and dates in JSON. The command line and its exports use the same notation.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value as Json, json};
use time::{Duration, OffsetDateTime};

/// Adds bytes as text. If they are not UTF-8, the field gets the suffix `_base64`.
pub fn put_bytes(object: &mut Map<String, Json>, name: &str, bytes: &[u8]) {
    match str::from_utf8(bytes) {
        Ok(text) => object.insert(name.into(), text.into()),
        Err(_) => object.insert(format!("{name}_base64"), STANDARD.encode(bytes).into()),
    };
}

/// An object with the fields that have a value, as by [`put_bytes`].
pub fn object(fields: &[(&str, Option<&Bytes>)]) -> Json {
    let mut object = Map::new();
    for (name, bytes) in fields {
        if let Some(bytes) = bytes {
            put_bytes(&mut object, name, bytes);
        }
    }
    object.into()
}

/// An element of a list: a string, or an object with `base64` if it is not UTF-8.
pub fn element(bytes: &Bytes) -> Json {
    str::from_utf8(bytes).map_or_else(|_| json!({ "base64": STANDARD.encode(bytes) }), Json::from)
}

/// A field of a map.
pub fn field(name: &Bytes, value: &Bytes) -> Json {
    object(&[("field", Some(name)), ("value", Some(value))])
}

/// Formats a Unix time as RFC 3339 in UTC: `2024-01-01T00:00:00.070Z`.
pub fn date(unix_ms: u64) -> String {
    let since_epoch = Duration::milliseconds(unix_ms.try_into().unwrap_or(i64::MAX));
    let utc = OffsetDateTime::UNIX_EPOCH.saturating_add(since_epoch);
    let (hour, minute, second, ms) = utc.to_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", utc.date())
}
