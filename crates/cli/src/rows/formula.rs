//! Keeps exported CSV cells from running as formulas in a spreadsheet, and restores them on import.
//!
//! A spreadsheet computes a cell that starts with `=`, `+`, `-` or `@`, even in quotes, so `export` puts an apostrophe
//! before it. Files of earlier releases hold literal cells such as `'=1`, so the apostrophe alone cannot mean "escaped".
//! Instead, a row with escapes is *marked* in a way that CSV readers ignore and that earlier releases never wrote:
//!
//! ```text
//!   a,'=1            not marked: the value is '=1
//!   "a","'=1"        marked by quotes that a cell does not need: the value is =1
//!   "a,b","'=1,2"␍   both cells need quotes, so the row is marked by CR LF: the value is =1,2
//! ```
//!
//! In a marked row, a formula behind any number of apostrophes has exactly one more.

use std::borrow::Cow;

use super::Value;

/// Appends a row as a line. `expiry` is the third cell, if the table has one. It takes no part in the mark.
pub(super) fn write(key: &[u8], value: &Value, expiry: Option<&str>, to: &mut Vec<u8>) {
    let cell = value.cell();
    // A negative sum must stay a number.
    let is_text = !matches!(value, Value::Counter(_));
    let is_marked = is_formula(key)
        || is_text && is_formula(&cell)
        // Without quotes, a reader drops a leading byte-order mark and skips a row of spaces.
        || key.starts_with("\u{feff}".as_bytes())
        || key.trim_ascii().is_empty() && cell.trim_ascii().is_empty();
    let cells = [escape(key, is_marked), escape(&cell, is_marked && is_text)];
    let mut builder = csv::WriterBuilder::new();
    if is_marked {
        builder.quote_style(csv::QuoteStyle::Always);
        if cells.iter().all(|cell| needs_quotes(cell)) {
            builder.terminator(csv::Terminator::CRLF);
        }
    }
    let mut writer = builder.buffer_capacity(256).from_writer(&mut *to);
    let written = writer.write_record(&cells).and_then(|()| Ok(writer.flush()?));
    written.expect("writing to memory cannot fail");
    drop(writer);
    if let Some(expiry) = expiry {
        // A carriage return in a cell is followed by a quote.
        let line_end = to.len() - if to.ends_with(b"\r\n") { 2 } else { 1 };
        to.splice(line_end..line_end, format!(",{expiry}").into_bytes());
    }
}

/// Removes the escapes from the `cells` of `line`, if it is marked. `ends_in_cr`: the line ends in CR LF, and the
/// header does not. Returns whether it removed any.
pub(super) fn restore(line: &[u8], ends_in_cr: bool, cells: &mut [&[u8]]) -> bool {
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
            *cell = escaped.strip_prefix(b"'").filter(|rest| needs_escape(rest)).unwrap_or(escaped);
            has_changed |= cell.len() < escaped.len();
        }
    }
    has_changed
}

/// Whether a row without escapes has quotes around its key that `export` would not write.
pub(super) fn is_foreign(line: &[u8], key: &[u8]) -> bool {
    line.starts_with(b"\"")
        && !needs_quotes(key)
        && !key.starts_with("\u{feff}".as_bytes())
        && !key.trim_ascii().is_empty()
}

fn escape(cell: &[u8], in_marked_row: bool) -> Cow<'_, [u8]> {
    if in_marked_row && needs_escape(cell) { [b"'", cell].concat().into() } else { cell.into() }
}

/// Some spreadsheets skip leading white space.
fn is_formula(cell: &[u8]) -> bool {
    matches!(cell.trim_ascii_start(), [b'=' | b'+' | b'-' | b'@', ..])
}

fn needs_escape(cell: &[u8]) -> bool {
    let apostrophes = cell.iter().take_while(|byte| **byte == b'\'').count();
    is_formula(&cell[apostrophes..])
}

fn needs_quotes(cell: &[u8]) -> bool {
    cell.iter().any(|byte| matches!(byte, b',' | b'"' | b'\r' | b'\n'))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::super::tests::{rows, wait};
    use super::super::{RowFormat, ValueType};
    use super::*;

    type Rows = Vec<(Bytes, Value)>;

    /// Rows of registers whose cells often look like formulas, escapes or the header.
    fn table() -> impl Strategy<Value = Rows> {
        let cell = "('{0,2} ?[-=+@])?[-=',\"\r\n\t a\u{feff}]{0,4}|key|value";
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

    fn import(file: &[u8]) -> Result<Rows, String> {
        wait(rows(file, RowFormat::Csv, None, ValueType::Register))
    }

    #[test]
    fn only_rows_with_a_formula_are_marked() {
        let text = |text: &'static str| Value::Register(text.into());
        let table = vec![
            (Bytes::from("a"), text("'=1")),
            (Bytes::from("b"), text("=1")),
            (Bytes::from("c,d"), text("@1,2")),
            (Bytes::from("e"), Value::Counter(-3)),
            (Bytes::from("-f"), Value::Counter(-3)),
        ];
        let file = "key,value\na,'=1\n\"b\",\"'=1\"\n\"c,d\",\"'@1,2\"\r\ne,-3\n\"'-f\",\"-3\"\n";
        assert_eq!(String::from_utf8(export(&table, false)).unwrap(), file);
    }

    #[test]
    fn apostrophes_in_files_of_other_programs_are_data() {
        let row = vec![(Bytes::from("a"), Value::Register("'=1".into()))];
        assert_eq!(import(b"\"key\",\"value\"\n\"a\",\"'=1\"\n"), Ok(row));
    }

    proptest! {
        #[test]
        fn an_export_has_no_formula_and_imports_as_the_same_rows(table in table(), has_expiry: bool) {
            let file = export(&table, has_expiry);
            for record in csv::Reader::from_reader(file.as_slice()).records() {
                for cell in &record.unwrap() {
                    prop_assert!(!cell.trim_start().starts_with(['=', '+', '-', '@']), "{:?}", cell);
                }
            }
            prop_assert_eq!(import(&file), Ok(table));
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
