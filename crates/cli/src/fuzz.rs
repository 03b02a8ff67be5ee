//! Fuzzes the parsers for values in files and on command lines.

use std::fmt::{Debug, Display};
use std::str::FromStr;

use latitude_kit::fuzz::fuzz;

use crate::address::{Address, PlaceName, by_region};
use crate::text;
use crate::units::{ByteCount, Lifetime, Millis, duration};

/// Whether `text` parses as a `T`. If so, asserts that the value survives printing and parsing.
fn is<T: FromStr + Display + PartialEq + Debug>(text: &str) -> bool {
    let Ok(value) = text.parse::<T>() else { return false };
    assert_eq!(value.to_string().parse().ok(), Some(value), "{text}");
    true
}

#[test]
fn values() {
    let seeds = [
        "256MiB",
        "1 GiB",
        "500ms",
        "24h",
        "7d",
        "2030-01-31T12:00:00.070+01:00",
        "[::1]:7400",
        "db-1.eu.example.org:7400",
        "eu=10.0.0.1:7400",
        "91234567.0@n1#0",
        "9.1@07070707070707070707070707070707#3",
        "r7e1",
        "n2",
        "AQ==",
    ];
    fuzz(seeds, |bytes| {
        let Ok(value) = std::str::from_utf8(bytes) else { return false };
        assert!(duration(value).is_err() || is::<Millis>(value));
        if let Ok(version) = text::parse_version(value) {
            assert_eq!(text::parse_version(&version.to_string()), Ok(version));
        }
        if let Some(unix_ms) = text::parse_date(value) {
            assert_eq!(text::parse_date(&text::date(unix_ms)), Some(unix_ms));
        }
        if let Ok(key) = text::bytes(value, true) {
            assert_eq!(hex::encode(&key), value.to_lowercase());
        }
        if let Ok(context) = text::parse_context(value) {
            assert_eq!(text::to_base64(&context), value);
        }
        let is_one = is::<ByteCount>(value)
            | is::<Millis>(value)
            | is::<Lifetime>(value)
            | is::<Address>(value)
            | is::<PlaceName>(value);
        is_one
            || text::parse_version(value).is_ok()
            || text::parse_date(value).is_some()
            || text::parse_range(value).is_ok()
            || text::parse_node(value).is_ok()
            || text::parse_context(value).is_ok()
            || by_region::<Address>(value).is_ok()
    });
}
