//! Converts the UUIDs and dates of MongoDB's Extended JSON to text.

use super::object::{Object, parse, text_of};
use crate::text::{date, parse_unix_ms};

/// The calendar repeats after 400 years.
const CYCLE_MS: i64 = 146_097 * 86_400_000;

/// The text of a binary value of subtype 4. The older subtype 3 has none, because its byte order depends on the driver.
pub(super) fn uuid(tagged: &Object<'_>) -> Option<String> {
    let binary = tagged.get("$binary").ok()??;
    let (subtype, bytes) = match tagged.fields().count() {
        1 => {
            let binary = Object::parse(binary.get()).ok()?;
            (binary.bytes("subType"), binary.base64("base64"))
        }
        // Version 1 of Extended JSON.
        2 => (tagged.bytes("$type"), tagged.base64("$binary")),
        _ => return None,
    };
    let (subtype, bytes) = (subtype.ok()?, bytes.ok()??);
    (matches!(&subtype[..], b"04" | b"4") && bytes.len() == 16).then(|| {
        [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| hex::encode(&bytes[group])).join("-")
    })
}

/// The milliseconds since 1970 in the JSON of a `$date`.
pub(super) fn unix_ms(json: &str) -> Option<i64> {
    let text = match json.starts_with('{') {
        true => Object::parse(json).ok()?.bytes("$numberLong").ok()?,
        false => text_of(parse(json).ok()?).ok()?,
    };
    let text = std::str::from_utf8(&text).ok()?;
    if json.starts_with('"') { parse_unix_ms(text) } else { text.parse().ok() }
}

/// A time in UTC, with milliseconds. A year outside 0 to 9999 has a sign and at least six digits, as in JavaScript.
pub(super) fn date_text(unix_ms: i64) -> String {
    let in_first_cycle = date(unix_ms.rem_euclid(CYCLE_MS).cast_unsigned());
    let (year, rest) = in_first_cycle.split_at(4);
    let year: i64 = year.parse().expect("the years 1970 to 2369 have four digits");
    match year + 400 * unix_ms.div_euclid(CYCLE_MS) {
        year @ 0..=9999 => format!("{year:04}{rest}"),
        year => format!("{year:+07}{rest}"),
    }
}
