//! Entries and their expiry, as text and as JSON. A key without a TTL gets no extra text or field.

use std::io::{IsTerminal, stdout};
use std::time::{SystemTime, UNIX_EPOCH};

use latitude_client::{Entry, EntryValue, Expiry, Held, Value};
use serde_json::{Value as Json, json};

use super::human::span;
use super::value::{KeyForm, row_json, row_line, value_json, value_row};
use crate::rows::EXPIRES_AT;
use crate::text::date;

/// An entry on one line. `with_value: false` prints only the key.
pub(crate) fn entry_line(form: KeyForm, entry: &Entry, with_value: bool) -> String {
    if let Some(sum) = entry.exact_counter {
        return format!("{}\t{sum}", form.line(&entry.key));
    }
    match &entry.value {
        EntryValue::Typed(typed) => value_row(form, &entry.key, typed),
        _ => row_line(form, &entry.key, entry.bytes().filter(|_| with_value).map(AsRef::as_ref)),
    }
}

/// An entry as JSON. `with_value: false` omits the value's bytes.
pub(crate) fn entry_json(form: KeyForm, entry: &Entry, with_value: bool) -> Json {
    let Entry { key, version, .. } = entry;
    let mut object = match &entry.value {
        EntryValue::Typed(typed) => {
            value_json(form, key, &Held { value: typed.clone(), version: Some(*version) })
        }
        _ => {
            let bytes = entry.bytes().cloned().unwrap_or_default();
            row_json(form, key, Some(&Value { bytes, version: *version }), with_value)
        }
    };
    if let Some(sum) = entry.exact_counter {
        // JSON libraries would round such a number.
        object["value"] = json!(sum.to_string());
    }
    add_expiry(&mut object, entry.expiry.as_ref());
    object
}

/// Adds `expires_at` and `ttl_ms` to the JSON of a key that expires.
pub(crate) fn add_expiry(object: &mut Json, expiry: Option<&Expiry>) {
    if let Some(expiry) = expiry {
        object[EXPIRES_AT] = json!(date(unix_ms(expiry.at)));
        object["ttl_ms"] = json!(expiry.remaining.as_millis() as u64);
    }
}

/// The remaining time, such as `expires in 29 min`.
pub(crate) fn expires_in(expiry: &Expiry) -> String {
    const DAY_MS: u64 = 86_400_000;
    match expiry.remaining.as_millis() as u64 {
        ms if ms >= 3 * DAY_MS => format!("expires in {} days", ms / DAY_MS),
        ms => format!("expires in {}", span(ms)),
    }
}

/// Appends the remaining time as a last column, if the key expires. Scripts get it only with `--show-ttl`.
pub(crate) fn with_expiry(line: String, expiry: Option<&Expiry>, show_ttl: bool) -> String {
    match expiry {
        Some(expiry) if show_ttl || stdout().is_terminal() => {
            format!("{line}\t({})", expires_in(expiry))
        }
        _ => line,
    }
}

/// Milliseconds since the Unix epoch, or 0 for an earlier time.
pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
