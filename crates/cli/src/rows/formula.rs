//! Keeps exported CSV text from running as a formula in a spreadsheet, and restores it on import.
//!
//! A spreadsheet computes a cell that starts with `=`, `+`, `-` or `@`, even in quotes. If it splits the file at
//! semicolons or tabs, our quotes do not begin its cells, so it also starts a cell after each of those and after each
//! line break. `export` therefore puts an apostrophe before a formula in all these places. A formula behind any number
//! of apostrophes gets exactly one more.
//!
//! The header announces these escapes with quotes that CSV readers ignore. Release 0.6.0 escaped only the start of a
//! cell, and *marked* each such row instead:
//!
//! ```text
//!   key,"value"
//!   a,'=1;'=2        the value is =1;=2
//!
//!   key,value
//!   a,'=1            not marked: the value is '=1
//!   "a","'=1"        marked by quotes that a cell does not need: the value is =1
//!   "a,b","'=1,2"␍   both cells need quotes, so the row is marked by CR LF: the value is =1,2
//! ```

use std::borrow::Cow;

use super::{RowError, RowFormat, RowWarning, Value};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Appends a row as a line. `expiry` is the third cell, if the table has one.
pub(super) fn write(key: &[u8], value: &Value, expiry: Option<&str>, to: &mut Vec<u8>) {
    let cell = value.cell();
    let mut builder = csv::WriterBuilder::new();
    // Without quotes, a reader drops a leading byte-order mark and skips a row of spaces.
    if key.starts_with(BYTE_ORDER_MARK)
        || key.trim_ascii().is_empty() && cell.trim_ascii().is_empty()
    {
        builder.quote_style(csv::QuoteStyle::Always);
    }
    // A negative sum must stay a number.
    let cell = if matches!(value, Value::Counter(_)) { cell.to_vec() } else { escape(&cell) };
    let cells = [escape(key), cell].into_iter().chain(expiry.map(|time| time.as_bytes().to_vec()));
    let mut writer = builder.buffer_capacity(256).from_writer(to);
    let written = writer.write_record(cells).and_then(|()| Ok(writer.flush()?));
    written.expect("writing to memory cannot fail");
}

/// The meaning of an apostrophe before a formula in one file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Apostrophes {
    /// The file is from another program.
    Data,
    /// The file is an export.
    Escapes,
    /// The file is an export of 0.6.0.
    InMarkedRows,
    /// The rows so far fit both an export of 0.6.0 and a program that quotes every cell.
    Undecided,
    /// Like [`Self::Undecided`], after a row was read as that of an export.
    Assumed,
}

impl Apostrophes {
    pub(super) fn of_header(line: &[u8]) -> Self {
        let line = line.trim_ascii_end();
        let is_export = |has_expiry| line == RowFormat::Csv.header(has_expiry).trim_ascii_end();
        match line {
            b"key,value" | b"key,value,expires_at" => Self::Undecided,
            _ if is_export(false) || is_export(true) => Self::Escapes,
            _ => Self::Data,
        }
    }

    /// The meaning after a row, which may show the program that wrote the file.
    pub(super) fn after(self, line: &[u8], cells: &[&[u8]]) -> Self {
        let (Self::Undecided | Self::Assumed, [key, value, ..]) = (self, cells) else {
            return self;
        };
        let is_escaped = |cell: &[u8]| cell.strip_prefix(b"'").is_some_and(starts_with_sign);
        if key.trim_ascii().is_empty() || key.starts_with(BYTE_ORDER_MARK) {
            self
        } else if !line.starts_with(b"\"") {
            Self::InMarkedRows
        } else if needs_quotes(key) || is_escaped(key) || is_escaped(value) {
            self
        } else {
            Self::Data
        }
    }

    /// Removes the escapes of 0.6.0 from the `cells` of `line`. `ends_in_cr`: the line ends in CR LF, and the header
    /// does not.
    pub(super) fn unmark(
        &mut self,
        line: &[u8],
        ends_in_cr: bool,
        cells: &mut [&[u8]],
    ) -> Result<Option<RowWarning>, RowError> {
        let before = *self;
        *self = before.after(line, cells);
        match *self {
            Self::Data if before == Self::Assumed => return Err(RowError::NoExport),
            Self::Data | Self::Escapes => return Ok(None),
            Self::InMarkedRows => {
                if restore_marked(line, ends_in_cr, cells) {
                    return Ok(None);
                }
            }
            Self::Undecided | Self::Assumed => {
                if restore_marked(line, ends_in_cr, cells) {
                    *self = Self::Assumed;
                    return Ok(Some(RowWarning::Apostrophe));
                }
            }
        }
        // A program that saves an export again drops the quotes of its header.
        let looks_escaped = |cell: &&[u8]| Self::Escapes.unescape(cell).len() < cell.len();
        Ok(cells.iter().any(looks_escaped).then_some(RowWarning::KeptApostrophe))
    }

    /// Reverses [`escape`], if the file is an export.
    pub(super) fn unescape(self, cell: &[u8]) -> Cow<'_, [u8]> {
        if self != Self::Escapes {
            return Cow::Borrowed(cell);
        }
        let mut text = Vec::with_capacity(cell.len());
        for part in parts(cell) {
            let rest = part.strip_prefix(b"'").filter(|rest| needs_escape(rest));
            text.extend_from_slice(rest.unwrap_or(part));
        }
        Cow::Owned(text)
    }
}

fn escape(cell: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(cell.len());
    for part in parts(cell) {
        text.extend(needs_escape(part).then_some(b'\''));
        text.extend_from_slice(part);
    }
    text
}

/// Splits a cell wherever a spreadsheet may start another one.
fn parts(cell: &[u8]) -> impl Iterator<Item = &[u8]> {
    cell.split_inclusive(|byte| matches!(byte, b';' | b'\t' | b'\r' | b'\n'))
}

/// A spreadsheet removes the quotes at the start of its cell.
fn needs_escape(part: &[u8]) -> bool {
    let text = without_apostrophes(part);
    let start = text.iter().position(|byte| *byte != b'"' && !byte.is_ascii_whitespace());
    start.is_some_and(|start| starts_with_sign(&text[start..]))
}

/// Some spreadsheets skip leading white space.
fn starts_with_sign(cell: &[u8]) -> bool {
    matches!(cell.trim_ascii_start(), [b'=' | b'+' | b'-' | b'@', ..])
}

fn without_apostrophes(cell: &[u8]) -> &[u8] {
    &cell[cell.iter().take_while(|byte| **byte == b'\'').count()..]
}

fn needs_quotes(cell: &[u8]) -> bool {
    cell.iter().any(|byte| matches!(byte, b',' | b'"' | b'\r' | b'\n'))
}

/// Removes the escapes from a row, if it is marked. Returns whether it removed any.
fn restore_marked(line: &[u8], ends_in_cr: bool, cells: &mut [&[u8]]) -> bool {
    let (key, value, expiry_len) = match cells {
        [key, value] => (key, value, 0),
        [key, value, expiry] => (key, value, 1 + expiry.len()),
        _ => return false,
    };
    let quoted_len =
        |cell: &[u8]| cell.len() + cell.iter().filter(|byte| **byte == b'"').count() + 2;
    let is_quoted = line.len() == quoted_len(key) + 1 + quoted_len(value) + expiry_len;
    let mut has_changed = false;
    if is_quoted && (ends_in_cr || !needs_quotes(key) || !needs_quotes(value)) {
        for cell in [key, value] {
            let escaped = *cell;
            if starts_with_sign(without_apostrophes(escaped)) {
                *cell = escaped.strip_prefix(b"'").unwrap_or(escaped);
            }
            has_changed |= cell.len() < escaped.len();
        }
    }
    has_changed
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::super::ValueType;
    use super::super::source::HEAD_BYTES;
    use super::super::tests::{rows, wait};
    use super::*;

    type Rows = Vec<(Bytes, Value)>;

    /// Rows of registers whose cells often look like formulas, escapes or the header.
    fn table() -> impl Strategy<Value = Rows> {
        let cell = "('{0,2} ?[-=+@])?([-=',;\"\r\n\t a\u{feff}]|[;\n]'?=){0,4}|key|value";
        let row = |(key, value): (String, String)| (key.into(), Value::Register(value.into()));
        prop::collection::btree_map(cell, cell, 1..8).prop_map(move |rows: BTreeMap<_, _>| {
            rows.into_iter().filter(|(key, _)| !key.is_empty()).map(row).collect::<Rows>()
        })
    }

    fn export(table: &Rows, has_expiry: bool) -> Vec<u8> {
        let mut file = RowFormat::Csv.header(has_expiry).to_vec();
        for (key, value) in table {
            write(key, value, has_expiry.then_some(""), &mut file);
        }
        file
    }

    /// The export of 0.6.0.
    fn marked_export(table: &Rows) -> Vec<u8> {
        let mut file = b"key,value\n".to_vec();
        for (key, value) in table {
            let mut cells = [key.to_vec(), value.cell().to_vec()];
            let mut builder = csv::WriterBuilder::new();
            if cells.iter().any(|cell| starts_with_sign(cell))
                || key.starts_with(BYTE_ORDER_MARK)
                || cells.iter().all(|cell| cell.trim_ascii().is_empty())
            {
                for cell in &mut cells {
                    if starts_with_sign(without_apostrophes(cell)) {
                        cell.insert(0, b'\'');
                    }
                }
                builder.quote_style(csv::QuoteStyle::Always);
                if cells.iter().all(|cell| needs_quotes(cell)) {
                    builder.terminator(csv::Terminator::CRLF);
                }
            }
            builder.from_writer(&mut file).write_record(&cells).unwrap();
        }
        file
    }

    fn import(file: &[u8]) -> Result<Rows, String> {
        wait(rows(file, RowFormat::Csv, None, ValueType::Register))
    }

    fn text(key: &'static str, value: &'static str) -> (Bytes, Value) {
        (Bytes::from(key), Value::Register(value.into()))
    }

    #[test]
    fn a_formula_is_escaped_wherever_a_spreadsheet_may_start_a_cell() {
        for (row, line) in [
            (text("a", "=1"), "a,'=1"),
            (text("a", "'=1"), "a,''=1"),
            (text("a", "x;=1+2"), "a,x;'=1+2"),
            (text("a\t@b", "x;\"=1\""), "a\t'@b,\"x;'\"\"=1\"\"\""),
            (text("a", "x\r\n-1"), "a,\"x\r\n'-1\""),
            (text("a", "x=1;y='2'"), "a,x=1;y='2'"),
            ((Bytes::from("-a"), Value::Counter(-3)), "'-a,-3"),
        ] {
            let file = String::from_utf8(export(&vec![row], false)).unwrap();
            assert_eq!(file, format!("key,\"value\"\n{line}\n"));
        }
    }

    #[test]
    fn apostrophes_in_files_of_other_programs_are_data() {
        for header in ["\"key\",\"value\"", "key,value"] {
            for end in ["", "\n"] {
                let file = format!("{header}\n\"a\",\"'=1\"\n\"b\",\"2\"{end}");
                assert_eq!(import(file.as_bytes()), Ok(vec![text("a", "'=1"), text("b", "2")]));
            }
        }
    }

    #[test]
    fn a_row_that_shows_another_program_too_late_is_an_error() {
        let long = "1".repeat(HEAD_BYTES);
        let file = format!("key,value\n\"a\",\"'={long}\"\n\"b\",\"2\"\n");
        let error = import(file.as_bytes()).unwrap_err();
        assert!(error.starts_with("3 LINE_QUOTE") && error.contains("--keep-apo"), "{error}");
    }

    #[test]
    fn the_header_of_an_appended_export_is_an_error() {
        let error = import(b"key,value\na,1\nkey,\"value\"\nb,'=1\n").unwrap_err();
        assert!(error.starts_with("3 LINE_HEADER"), "{error}");
    }

    proptest! {
        #[test]
        fn an_export_has_no_formula_and_imports_as_the_same_rows(table in table(), has_expiry: bool) {
            let file = export(&table, has_expiry);
            for separator in *b",;\t" {
                let mut builder = csv::ReaderBuilder::new();
                builder.delimiter(separator).flexible(true);
                for record in builder.from_reader(file.as_slice()).records() {
                    for cell in &record.unwrap() {
                        prop_assert!(!cell.trim_start().starts_with(['=', '+', '-', '@']), "{:?}", cell);
                    }
                }
            }
            prop_assert_eq!(import(&file), Ok(table));
        }

        #[test]
        fn an_export_with_marked_rows_imports_as_the_same_rows(table in table()) {
            prop_assert_eq!(import(&marked_export(&table)), Ok(table));
        }

        #[test]
        fn files_of_earlier_releases_import_literally(mut table in table()) {
            // These keys needed extra quotes to survive.
            table.retain(|(key, _)| !key.trim_ascii().is_empty() && key[0] != 0xef);
            for terminator in [csv::Terminator::Any(b'\n'), csv::Terminator::CRLF] {
                let mut writer = csv::WriterBuilder::new().terminator(terminator).from_writer(Vec::new());
                writer.write_record(["key", "value"]).unwrap();
                for (key, value) in &table {
                    writer.write_record([&key[..], &value.cell()[..]]).unwrap();
                }
                prop_assert_eq!(import(&writer.into_inner().unwrap()), Ok(table.clone()));
            }
        }
    }
}
