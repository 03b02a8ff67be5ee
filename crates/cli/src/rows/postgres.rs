//! Parses the text format of PostgreSQL's `COPY`. It has one row per line, and no quoting.
//!
//! ```text
//!   \N                  as a whole cell: NULL
//!   \.                  as a whole line: the end of the rows
//!   \b \f \n \r \t \v   control characters
//!   \101 \x41           a byte, in up to three octal or two hexadecimal digits
//!   \ and another byte  that byte, even the separator
//! ```

use super::source::HEAD_BYTES;
use super::splitter::Separators;
use super::table::{Header, HeaderError, Table};
use super::{Cells, Columns, RowError, RowFormat, ValueType};

const NULL: &[u8] = br"\N";
pub(super) const END_MARK: &[u8] = br"\.";

/// Parses the lines below the header, in order.
#[derive(Debug)]
pub(super) struct Reader {
    table: Table,
    has_ended: bool,
}

impl Reader {
    pub(super) fn new(table: Table) -> Self {
        Self { table, has_ended: false }
    }

    /// Returns `None` for a blank line and for the end mark.
    pub(super) fn read(
        &mut self,
        line: &[u8],
        value_type: ValueType,
    ) -> Result<Option<Cells>, RowError> {
        let (separator, columns) = (self.table.separator(), self.table.names().len());
        // The cells are counted before they are stored, because a bad line can have millions.
        let found = split(line, separator).count();
        self.has_ended |= line == END_MARK;
        if line.is_empty() || line == END_MARK || found != columns && line.trim_ascii().is_empty() {
            return Ok(None);
        }
        if self.has_ended {
            return Err(RowError::AfterEndMark);
        }
        if found != columns {
            return Err(RowError::PostgresCells { found, columns });
        }
        let cells = cells(line, separator)?;
        if cells.iter().zip(self.table.names()).all(|(cell, name)| cell.as_ref() == Some(name)) {
            return Err(RowError::RepeatedHeader);
        }
        let cell = |column: usize| cells[column].as_ref().map(String::as_bytes);
        self.table.select(cell, value_type).map(Some)
    }
}

/// Reads the header from the first line of `head`, unless the user has `given` the column names.
pub(super) fn header(
    head: &[u8],
    columns: &Columns,
    given: &[String],
    separator: u8,
    line_end: u8,
) -> Result<Header, HeaderError> {
    let first = head.split(|byte| *byte == line_end).next().unwrap_or_default();
    let line = first.strip_suffix(b"\r").unwrap_or(first);
    if is_from_pg_dump(line) {
        return Err(HeaderError::PgDump);
    }
    let table = |names: &[String]| {
        let names = names.iter().map(|name| name.trim().to_string()).collect();
        let separators = Separators { separator, is_spaced: false, has_escapes: false };
        Table::new(b"", names, separators, columns, 1)
    };
    if !given.is_empty() {
        return Ok(Header { table: table(given)?, begins: 0, ends: 0, next_line: 1 });
    }
    if head.is_empty() {
        return Err(HeaderError::Empty);
    }
    if first.len() >= HEAD_BYTES {
        return Err(HeaderError::TooLong { line: 1 });
    }
    let names =
        cells(line, separator).map_err(|error| HeaderError::Malformed { line: 1, error })?;
    let names: Vec<String> = names.into_iter().map(Option::unwrap_or_default).collect();
    let ends = head.len().min(first.len() + 1);
    Ok(Header { table: table(&names)?, begins: 0, ends, next_line: 2 })
}

/// Whether a file with this first line is an SQL script or an archive.
fn is_from_pg_dump(line: &[u8]) -> bool {
    line == b"--"
        || line.starts_with(b"PGDMP\x01")
        || line.starts_with(b"COPY ") && line.ends_with(b" FROM stdin;")
}

/// Whether a line has backslashes, and `COPY` can have written them all.
pub(super) fn has_escapes(line: &[u8], separator: u8) -> bool {
    let is_escaped = |cell: &[u8]| {
        let mut bytes = cell.iter();
        while bytes.any(|byte| *byte == b'\\') {
            if !bytes.next().is_some_and(|byte| br"bfnrtv\".contains(byte) || *byte == separator) {
                return false;
            }
        }
        true
    };
    line == END_MARK
        || line.contains(&b'\\')
            && split(line, separator).all(|cell| cell == NULL || is_escaped(cell))
}

/// Whether a line has a cell that is NULL in this format.
pub(super) fn has_null(line: &[u8], separator: u8) -> bool {
    split(line, separator).any(|cell| cell == NULL)
}

/// The text of each cell, or `None` for NULL.
pub(super) fn cells(line: &[u8], separator: u8) -> Result<Vec<Option<String>>, RowError> {
    if super::text(line, RowFormat::Csv)?.contains('\r') {
        return Err(RowError::CarriageReturn);
    }
    split(line, separator).map(|cell| (cell != NULL).then(|| unescaped(cell)).transpose()).collect()
}

/// Splits a line at the separators that are not escaped.
fn split(line: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut is_escaped = false;
    line.split(move |byte| {
        let ends_cell = !is_escaped && *byte == separator;
        is_escaped = !is_escaped && *byte == b'\\';
        ends_cell
    })
}

fn unescaped(mut cell: &[u8]) -> Result<String, RowError> {
    let mut text = Vec::with_capacity(cell.len());
    while let Some(backslash) = cell.iter().position(|byte| *byte == b'\\') {
        let (byte, rest) = escape(&cell[backslash + 1..]).ok_or(RowError::FinalBackslash)?;
        text.extend_from_slice(&cell[..backslash]);
        text.push(byte);
        cell = rest;
    }
    text.extend_from_slice(cell);
    String::from_utf8(text).map_err(|_| RowError::EscapedNotUtf8)
}

/// Decodes the escape after a backslash. Returns its byte, and the text that follows.
fn escape(text: &[u8]) -> Option<(u8, &[u8])> {
    let (first, rest) = text.split_first()?;
    Some(match first {
        b'0'..=b'7' => number(text, 8, 3),
        b'x' if rest.first().is_some_and(u8::is_ascii_hexdigit) => number(rest, 16, 2),
        b'b' => (0x08, rest),
        b'f' => (0x0c, rest),
        b'n' => (b'\n', rest),
        b'r' => (b'\r', rest),
        b't' => (b'\t', rest),
        b'v' => (0x0b, rest),
        other => (*other, rest),
    })
}

/// Parses the leading digits. Like PostgreSQL, it keeps the lowest eight bits.
fn number(text: &[u8], radix: u32, digits_max: usize) -> (u8, &[u8]) {
    let digits = text.iter().take(digits_max).map_while(|byte| char::from(*byte).to_digit(radix));
    let (value, length) =
        digits.fold((0, 0), |(value, length), digit| (value * radix + digit, length + 1));
    (value as u8, &text[length..])
}
