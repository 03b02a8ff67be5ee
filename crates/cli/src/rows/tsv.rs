//! The TSV format: `key<TAB>value`, with backslash escapes. A key that expires has a third cell,
//! `expires_at=TIME`. Its name keeps a third column of another program from being read as an expiry.

use bytes::Bytes;

use super::table::{HEADER_SEARCH_LINES, HeaderError};
use super::{Cells, EXPIRES_AT, RowError, RowFormat, RowWarning, Value, ValueType};
use crate::text::one_line;

/// A byte order mark, which readers skip at the beginning of a file.
const MARK: char = '\u{feff}';

pub(super) fn write(key: &[u8], value: &[u8], expiry: Option<&str>, to: &mut Vec<u8>) {
    let (key, value) = (one_line(key), one_line(value));
    // A reader would skip the mark or the row.
    let is_misread = key.starts_with(MARK) || are_names([&*key, &*value].into_iter());
    let (escaped, plain) = key.split_at(if is_misread { key.ceil_char_boundary(1) } else { 0 });
    escaped.bytes().for_each(|byte| to.extend(format!("\\x{byte:02x}").bytes()));
    write_cell(plain, to);
    to.push(b'\t');
    write_cell(&value, to);
    if let Some(expiry) = expiry {
        to.extend_from_slice(format!("\t{EXPIRES_AT}={expiry}").as_bytes());
    }
    to.push(b'\n');
}

/// Appends a cell, and escapes the character that would start a formula. A spreadsheet removes quotes first, and some
/// skip spaces. A number stays a number.
fn write_cell(cell: &str, to: &mut Vec<u8>) {
    let text = cell.trim_start_matches([' ', '"']);
    match text.as_bytes() {
        [sign @ (b'=' | b'+' | b'-' | b'@'), rest @ ..] if text.parse::<f64>().is_err() => {
            to.extend_from_slice(&cell.as_bytes()[..cell.len() - text.len()]);
            to.extend(format!("\\x{sign:02x}").bytes());
            to.extend_from_slice(rest);
        }
        _ => to.extend_from_slice(cell.as_bytes()),
    }
}

pub(super) fn read(line: &[u8], value_type: ValueType) -> Result<Cells, RowError> {
    let line = super::text(line, RowFormat::Tsv)?;
    let (key, rest) = line.split_once('\t').ok_or(RowError::NoTab)?;
    let (value, more) = rest.split_once('\t').unwrap_or((rest, ""));
    // Spreadsheets leave a tab for each empty column.
    let expiry = match more.trim_end_matches('\t') {
        "" => None,
        third => match third.split_once('=') {
            Some((EXPIRES_AT, time)) if !time.contains('\t') => Some(time.to_string().into()),
            _ => return Err(RowError::TwoTabs),
        },
    };
    // CR LF and CR line endings were removed earlier, so this one is inside the line.
    if line.contains(['\r', '\n']) {
        return Err(RowError::CarriageReturn);
    }
    Ok((unescaped(key)?, Value::from_cell(value_type, unescaped(value)?)?, expiry))
}

/// Whether the cells of a line include the column names `key` and `value`, as people type them.
fn are_names<'a>(cells: impl Iterator<Item = &'a str> + Clone) -> bool {
    let name = |cell: &'a str| cell.trim_matches([' ', '"', '\r']);
    ["key", "value"]
        .iter()
        .all(|wanted| cells.clone().any(|it| name(it).eq_ignore_ascii_case(wanted)))
}

/// Whether a line is a header with other spellings or columns than the row `key`, `value` of an export of 0.6.0.
pub(super) fn is_header(line: &[u8]) -> bool {
    !may_be_header(line) && std::str::from_utf8(line).is_ok_and(|it| are_names(it.split('\t')))
}

/// Whether a line is either a header or that row.
fn may_be_header(line: &[u8]) -> bool {
    let rest = line.strip_prefix(b"key\tvalue");
    rest.is_some_and(|rest| matches!(rest, b"" | b"\r") || rest.starts_with(b"\texpires_at="))
}

/// Whether a file is a table: its first line with several cells, apart from a title, is a header. `None` if that needs
/// more input. `head` starts at the line `first_line`.
pub(super) fn has_header(
    head: &[u8],
    is_all: bool,
    line_end: u8,
    first_line: u64,
) -> Option<Result<bool, HeaderError>> {
    let lines = head.split_inclusive(|byte| *byte == line_end).take(HEADER_SEARCH_LINES);
    // The first line with text: its number, and whether it would be imported as a key without a value.
    let (mut title, mut is_set_apart) = (None, false);
    for (number, line) in (first_line..).zip(lines) {
        let line = line.strip_suffix(&[line_end]).or(is_all.then_some(line))?;
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let cells = line.split(|byte| *byte == b'\t').filter(|it| !it.trim_ascii().is_empty());
        let (width, is_padded) = (cells.count(), line.ends_with(b"\t"));
        if may_be_header(line) {
            return Some(Err(HeaderError::RowOrHeader));
        }
        if is_header(line) {
            return Some(Ok(true));
        }
        let is_wide = width > 2 && read(line, ValueType::Register) == Err(RowError::TwoTabs);
        match title {
            Some((_, true)) if line.iter().all(|byte| *byte == b'\t') => is_set_apart = true,
            Some((line, _)) if is_wide || (is_set_apart && width > 1) => {
                return Some(Err(HeaderError::TitleOrRow { line, next: number }));
            }
            // A spreadsheet pads a title to the width of its table, so a padded line decides nothing.
            _ if is_wide || (width > 1 && !is_padded) => return Some(Ok(false)),
            None if width > 0 => title = Some((number, width == 1 && is_padded)),
            _ => {}
        }
    }
    let lines = head.iter().filter(|byte| **byte == line_end).count();
    (is_all || lines >= HEADER_SEARCH_LINES).then_some(Ok(false))
}

/// The warning for a line that looks like a mistake.
pub(super) fn warning(line: &[u8]) -> Option<RowWarning> {
    let line = line.trim_ascii_end();
    let is_quoted =
        |cell: &[u8]| cell.len() > 1 && cell.starts_with(b"\"") && cell.ends_with(b"\"");
    if may_be_header(line) {
        return Some(RowWarning::Header);
    }
    line.split(|byte| *byte == b'\t').all(is_quoted).then_some(RowWarning::Quoted)
}

/// Reverses [`one_line`].
fn unescaped(text: &str) -> Result<Bytes, RowError> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((plain, escaped)) = rest.split_once('\\') {
        bytes.extend_from_slice(plain.as_bytes());
        let (byte, length) = escape(escaped).ok_or_else(|| {
            let shown = if escaped.starts_with('x') { 3 } else { 1 };
            RowError::Escape {
                found: format!("\\{}", escaped.chars().take(shown).collect::<String>()),
            }
        })?;
        bytes.push(byte);
        rest = &escaped[length..];
    }
    bytes.extend_from_slice(rest.as_bytes());
    Ok(bytes.into())
}

/// Decodes the escape after a backslash. Returns the byte and the length of the escape.
fn escape(after: &str) -> Option<(u8, usize)> {
    match after.as_bytes() {
        [b'\\', ..] => Some((b'\\', 1)),
        [b't', ..] => Some((b'\t', 1)),
        [b'n', ..] => Some((b'\n', 1)),
        [b'r', ..] => Some((b'\r', 1)),
        [b'x', high, low, ..] => {
            let mut byte = [0];
            hex::decode_to_slice([*high, *low], &mut byte).ok()?;
            Some((byte[0], 3))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The row may be the first in its file, where a byte-order mark is skipped.
    #[test]
    fn a_key_that_starts_with_a_byte_order_mark_survives() {
        let mut row = Vec::new();
        write("\u{feff}b".as_bytes(), b"v", None, &mut row);
        assert_eq!(row, b"\\xef\\xbb\\xbfb\tv\n");
        let (key, ..) = read(row.trim_ascii_end(), ValueType::Register).unwrap();
        assert_eq!(key, "\u{feff}b");
    }

    #[test]
    fn a_formula_is_escaped_and_a_number_is_not() {
        for (cell, written) in [
            ("=1+2", r"\x3d1+2"),
            (" @a", r" \x40a"),
            ("\"+a\"", r#""\x2ba""#),
            ("-1+2", r"\x2d1+2"),
            ("-1.5", "-1.5"),
            ("a=1", "a=1"),
        ] {
            let mut line = Vec::new();
            write(cell.as_bytes(), cell.as_bytes(), None, &mut line);
            assert_eq!(line, format!("{written}\t{written}\n").into_bytes());
            let row = (Bytes::from(cell), Value::Register(Bytes::from(cell)), None);
            assert_eq!(read(line.trim_ascii_end(), ValueType::Register), Ok(row));
        }
    }

    #[test]
    fn a_title_is_found_before_any_row_is_read() {
        let title = |line, next| Err(HeaderError::TitleOrRow { line, next });
        for (file, expected) in [
            ("Staff\t\t\n\t\t\nid\tname\tcity\n", title(1, 3)),
            ("Staff\t\t\r\nid\tname\tcity\r\n", title(1, 2)),
            ("\nStaff\nid\tname\tcity", title(2, 3)),
            ("Saved\ttoday\t\nid\tname\tcity\n", title(1, 2)),
            ("Staff\t\n\t\nid\tname\n", title(1, 3)),
            ("Staff\t\t\n\t\t\nKey\tValue\tcity\n", Ok(true)),
            ("Saved\ttoday\t\nKey\tValue\tcity\n", Ok(true)),
            // `export` writes an empty value like a padded title.
            ("a\t\nb\t1\n", Ok(false)),
            ("a\t\nb\t1\texpires_at=2030-01-01T00:00:00Z\n", Ok(false)),
            ("a\t\n\n", Ok(false)),
            ("a\t1\t\n\t\t\nb\t2\t\n", Ok(false)),
            // These fail at their first bad row.
            ("id\tname\tcity\n1\tAnna\tRome\n", Ok(false)),
            ("a\t1\nb\t2\t3\n", Ok(false)),
            ("# comment\n\na\t1\n", Ok(false)),
        ] {
            assert_eq!(has_header(file.as_bytes(), true, b'\n', 1), Some(expected), "{file:?}");
        }
    }

    #[test]
    fn a_row_is_written_as_scan_prints_it() {
        let mut line = Vec::new();
        write("größe\t".as_bytes(), b"\x00\xff\\n", None, &mut line);
        assert_eq!(line, "größe\\t\t\\x00\\xff\\\\n\n".as_bytes());
    }

    #[test]
    fn hand_written_rows_are_parsed() {
        for (line, key, value) in [
            ("a\tb", &b"a"[..], &b"b"[..]),
            ("a\t", b"a", b""),
            ("a\tb\t\t", b"a", b"b"),
            ("\tb", b"", b"b"),
            ("\\x61\t\\xFF\\xfF", b"a", b"\xff\xff"),
            ("\\\\\t\\t\\n\\r", b"\\", b"\t\n\r"),
        ] {
            let row = (Bytes::from_static(key), Value::Register(Bytes::from_static(value)), None);
            assert_eq!(read(line.as_bytes(), ValueType::Register), Ok(row), "{line:?}");
        }
    }

    #[test]
    fn a_malformed_line_has_a_specific_error() {
        let escape = |found: &str| RowError::Escape { found: found.to_string() };
        for (line, error) in [
            (&b""[..], RowError::NoTab),
            (b"key", RowError::NoTab),
            (b"a\tb\tc", RowError::TwoTabs),
            (b"a\tb\rc", RowError::CarriageReturn),
            (b"a\tb\nc", RowError::CarriageReturn),
            (b"a\t\xff", RowError::NotUtf8 { at: 3, format: RowFormat::Tsv }),
            (b"a\t\\", escape("\\")),
            (b"a\t\\q", escape("\\q")),
            (b"a\t\\x4", escape("\\x4")),
            (b"a\t\\x4g1", escape("\\x4g")),
            ("a\t\\x4é".as_bytes(), escape("\\x4é")),
        ] {
            assert_eq!(read(line, ValueType::Register), Err(error), "{}", line.escape_ascii());
        }
    }
}
