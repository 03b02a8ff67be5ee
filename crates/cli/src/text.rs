//! Parses and formats keys, values, versions and IDs for the command line.

use std::fmt::Write;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
pub(crate) use latitude_http::notation::date;
use latitude_types::{Error, Key, NodeId, RangeId, Reason, Timestamp, WriteTime};
use time::OffsetDateTime;
use time::format_description::{self, OwnedFormatItem};
use time::parsing::Parsed;

/// Parses bytes from text or hexadecimal.
pub(crate) fn bytes(text: &str, hex: bool) -> Result<Bytes, Error> {
    if hex { from_hex(text) } else { Ok(Bytes::copy_from_slice(text.as_bytes())) }
}

/// Parses and validates a key from text or hexadecimal.
pub(crate) fn key(text: &str, hex: bool) -> Result<Bytes, Error> {
    let bytes = bytes(text, hex)?;
    Key::new(&bytes)?;
    Ok(bytes)
}

fn from_hex(text: &str) -> Result<Bytes, Error> {
    hex::decode(text).map(Bytes::from).map_err(|_| {
        let message =
            format!("{text:?} is not valid hexadecimal: write two digits (0-9, a-f) for each byte");
        Error::new(Reason::ArgumentInvalid, message)
    })
}

/// Escapes bytes onto one line. UTF-8 stays unchanged, except for backslash (`\\`), tab (`\t`), newline
/// (`\n`) and carriage return (`\r`). Other control characters and invalid bytes become `\xNN`.
pub fn one_line(bytes: &[u8]) -> String {
    let mut line = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\\' => line.push_str("\\\\"),
                '\t' => line.push_str("\\t"),
                '\n' => line.push_str("\\n"),
                '\r' => line.push_str("\\r"),
                control if control.is_control() => {
                    let mut utf8 = [0; 4];
                    escape(control.encode_utf8(&mut utf8).as_bytes(), &mut line);
                }
                character => line.push(character),
            }
        }
        escape(chunk.invalid(), &mut line);
    }
    line
}

fn escape(bytes: &[u8], line: &mut String) {
    for byte in bytes {
        write!(line, "\\x{byte:02x}").expect("writing to a string cannot fail");
    }
}

/// Encodes bytes that JSON cannot hold as text.
pub(crate) fn to_base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Parses a siblings context from base64.
pub(crate) fn parse_context(text: &str) -> Result<Bytes, String> {
    BASE64.decode(text).map(Bytes::from).map_err(|error| {
        format!("{text:?} is not a valid context ({error}): copy it from the output of `get`")
    })
}

/// Like [`parse_unix_ms`], limited to the years 1970 to 9999.
pub(crate) fn parse_date(text: &str) -> Option<u64> {
    const LAST_MS: i64 = 253_402_300_799_999;
    Some(parse_unix_ms(text)?.clamp(0, LAST_MS).cast_unsigned())
}

/// RFC 3339, and the spellings of other programs that are as unambiguous: without seconds, or with a zone like
/// `+0100`, `+01` or `UTC`, which may follow a space.
static TIME_WITH_ZONE: LazyLock<OwnedFormatItem> = LazyLock::new(|| {
    let format = "[year]-[month]-[day][first [T] [t] [ ]][hour]:[minute][optional [:[second][optional [.[subsecond]]]]]\
        [optional [ ]]\
        [first [Z] [z] [UTC] [GMT] [[offset_hour sign:mandatory][optional [[optional [:]][offset_minute]]]]]";
    format_description::parse_owned::<2>(format).expect("the format is valid")
});

/// Parses a date with a time and a zone to Unix milliseconds.
pub(crate) fn parse_unix_ms(text: &str) -> Option<i64> {
    // The names of UTC set no offset.
    let mut parsed = Parsed::new().with_offset_hour(0)?;
    parsed.parse_item(text.as_bytes(), &*TIME_WITH_ZONE).ok().filter(|rest| rest.is_empty())?;
    let nanos = OffsetDateTime::try_from(parsed).ok()?.unix_timestamp_nanos();
    nanos.div_euclid(1_000_000).try_into().ok()
}

/// Parses a timestamp: `MILLISECONDS.COUNTER`.
pub(crate) fn parse_timestamp(text: &str) -> Result<Timestamp, String> {
    Timestamp::parse(text).ok_or_else(|| {
        format!(
            "{text:?} is not a timestamp: copy it from the output of `get --changed`, like 91234567.0"
        )
    })
}

/// Parses a version: `TIME@nNODE#PLACE` for a log write, `TIME@CLIENT#SEQUENCE` for a local write.
pub(crate) fn parse_version(text: &str) -> Result<WriteTime, String> {
    WriteTime::parse(text).ok_or_else(|| {
        format!("{text:?} is not a version: copy it from the output of `put`, like 91234567.0@n1#0")
    })
}

/// Parses a range ID: `r7`, `r7e1` (with an epoch) or `7`.
pub(crate) fn parse_range(text: &str) -> Result<RangeId, String> {
    let number = text.strip_prefix('r').unwrap_or(text);
    let number = match number.split_once('e') {
        Some((number, epoch)) if epoch.parse::<u32>().is_ok() => number,
        _ => number,
    };
    let number = number.parse();
    number.map(RangeId).map_err(|_| format!("{text:?} is not a range: write its ID, like r7"))
}

/// Parses a node ID: `n2` or `2`.
pub(crate) fn parse_node(text: &str) -> Result<NodeId, String> {
    let number = text.strip_prefix('n').unwrap_or(text).parse();
    number.map(NodeId).map_err(|_| format!("{text:?} is not a node: write its ID, like n2"))
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClientId, Writer};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_key_is_text_or_hexadecimal() {
        assert_eq!(key("ab", false), Ok(Bytes::from_static(b"ab")));
        assert_eq!(key("00fF", true), Ok(Bytes::from_static(&[0, 255])));
        for (text, reason) in [
            ("0", Reason::ArgumentInvalid),
            ("zz", Reason::ArgumentInvalid),
            ("é", Reason::ArgumentInvalid),
            ("", Reason::KeyEmpty),
        ] {
            assert_eq!(key(text, true).map_err(|error| error.reason), Err(reason), "{text}");
        }
    }

    #[test]
    fn a_context_reads_back_as_it_is_printed() {
        let context = Bytes::from_static(b"\x01\xff\x00");
        assert_eq!(parse_context(&to_base64(&context)), Ok(context));
        assert!(parse_context("AQ=").is_err());
    }

    #[test]
    fn a_row_stays_on_its_line_whatever_it_holds() {
        assert_eq!(one_line("größe".as_bytes()), "größe");
        assert_eq!(one_line(b"a\tb\nc\\d\re"), "a\\tb\\nc\\\\d\\re");
        assert_eq!(one_line(b"\x00\xff\x1b[2J"), "\\x00\\xff\\x1b[2J");
    }

    #[test]
    fn ranges_and_nodes_are_read_with_or_without_their_letter() {
        assert_eq!(parse_range("r7"), Ok(RangeId(7)));
        assert_eq!(parse_range("7"), Ok(RangeId(7)));
        assert_eq!(parse_range("r7e1"), Ok(RangeId(7)), "as `latitude admin ranges` prints it");
        assert!(parse_range("r7e").is_err() && parse_range("r7ex").is_err());
        assert_eq!(parse_node("n2"), Ok(NodeId(2)));
        assert!(parse_node("r2").is_err() && parse_range("").is_err());
    }

    #[test]
    fn a_time_is_printed_as_a_date() {
        for (unix_ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (Timestamp::EPOCH_UNIX_MS, "2024-01-01T00:00:00.000Z"),
            (1_709_210_096_789, "2024-02-29T12:34:56.789Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(date(unix_ms), text);
            assert_eq!(parse_date(text), Some(unix_ms));
        }
    }

    #[test]
    fn a_time_may_have_any_unambiguous_spelling() {
        for text in [
            "2030-01-31T12:00:00Z",
            "2030-01-31t12:00:00.000z",
            "2030-01-31T12:00Z",
            "2030-01-31 12:00:00 UTC",
            "2030-01-31 12:00 GMT",
            "2030-01-31 13:00:00 +0100",
            "2030-01-31 13:00:00+01",
            "2030-01-31T11:30:00-00:30",
            "2030-01-31T06:30:00.000000000 -05:30",
        ] {
            assert_eq!(parse_date(text), Some(1_896_091_200_000), "{text}");
        }
        for text in [
            "2030-01-31",
            "2030-01-31 12:00:00",
            "2030-01-31 12:00 CST",
            "2030-01-31 12:00 UTC+1",
            "2030-01-31 12:00+010",
            "2030-02-31 12:00Z",
            "01/02/2030 12:00Z",
        ] {
            assert_eq!(parse_date(text), None, "{text}");
        }
    }

    #[test]
    fn malformed_versions_are_rejected() {
        for text in ["", "1.0@n1", "1@n1#0", "1.0@x#0", "1.4194304@n1#0", "1.-1@n1#0"] {
            assert!(parse_version(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_version_parses_back(time: u64, sequence: u64, node: u32, client: [u8; 16], log: bool) {
            let writer = if log { Writer::Node(NodeId(node)) } else { Writer::Client(ClientId(client)) };
            let version = WriteTime { time: Timestamp(time), writer, sequence };
            prop_assert_eq!(parse_version(&version.to_string()), Ok(version));
        }

        #[test]
        fn printed_hexadecimal_reads_back(bytes: Vec<u8>) {
            prop_assert_eq!(from_hex(&hex::encode(&bytes)), Ok(Bytes::from(bytes)));
        }

        #[test]
        fn escaping_is_injective_and_leaves_no_newline(a: Vec<u8>, b: Vec<u8>) {
            prop_assert!(!one_line(&a).contains(['\n', '\r', '\t']));
            prop_assert_eq!(a == b, one_line(&a) == one_line(&b));
        }
    }
}
