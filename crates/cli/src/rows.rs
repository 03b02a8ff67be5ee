//! Rows of a file: what `export` writes, and what `import` reads, from people's programs too.
//!
//! ```text
//!   tsv     key<TAB>value       \\ \t \n \r, and \xNN for control characters and bytes that are no UTF-8
//!   jsonl   {"key":"…","value":"…"}     `key_base64`, `value_base64` for what is no UTF-8
//!   csv     key,value           a line of names first, cells in quotes where they need them; text only
//!
//!   file ─▶ source (UTF-8) ─▶ pieces (cut: where rows end) ─▶ parser (table │ jsonl │ tsv) ─▶ key, value
//! ```
//!
//! Invariants: what is written is a line, but for line ends in a CSV's quotes, and reads back as the same
//! value; equal rows are equal lines, so equal contents are equal files. What is no row says what is wrong
//! with it. However long a line is, one row's worth of it is in memory.

mod cut;
mod doubt;
mod formula;
#[cfg(test)]
mod fuzz;
mod jsonl;
mod object;
mod parser;
mod pieces;
mod source;
mod table;
mod tsv;
mod value;

use std::path::Path;

use latitude_types::KEY_LEN_MAX;

pub(crate) use doubt::Doubt;
pub(crate) use parser::{Layout, Parser, Unreadable};
pub(crate) use pieces::{Ending, Piece, Pieces};
pub(crate) use source::Source;
pub(crate) use table::NoTable;
pub(crate) use value::{Value, ValueType};

/// The largest value a keyspace can be made for, in bytes.
pub(crate) const VALUE_LEN_MAX: usize = 8 << 20;

/// A line longer than this holds no row: the longest way to write a byte takes six characters (`\u0000`
/// in JSON).
pub(crate) const LINE_LEN_MAX: usize = 6 * (KEY_LEN_MAX + VALUE_LEN_MAX) + 4096;

/// How rows are written in a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum RowFormat {
    /// `key<TAB>value`, with escapes.
    Tsv,
    /// One JSON object to a line; also read: an array of them.
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
    /// A table, as spreadsheets save it.
    Csv,
}

impl RowFormat {
    /// The format a file's extension stands for.
    pub(crate) fn of_path(path: &Path) -> Option<Self> {
        match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
            "tsv" | "tab" => Some(Self::Tsv),
            "jsonl" | "ndjson" | "json" => Some(Self::Jsonl),
            "csv" => Some(Self::Csv),
            _ => None,
        }
    }

    /// What stands above the rows.
    pub(crate) fn above(self) -> &'static [u8] {
        match self {
            Self::Csv => b"key,value\n",
            Self::Tsv | Self::Jsonl => b"",
        }
    }

    /// Appends a row as a line, line end included.
    ///
    /// # Errors
    /// If the format has no way to write it: CSV holds only text.
    pub(crate) fn write(self, key: &[u8], value: &Value, to: &mut Vec<u8>) -> Result<(), Damage> {
        match self {
            Self::Tsv => tsv::write(key, &value.cell(), to),
            Self::Jsonl => jsonl::write(key, value, to),
            Self::Csv => {
                let cells = [key, &value.cell()];
                cells.iter().try_for_each(|cell| text(cell, self).map(drop))?;
                formula::write(key, value, to);
            }
        }
        Ok(())
    }
}

/// Which columns of a table, or fields of JSON objects, make a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Columns {
    /// Holds the key.
    pub key: String,
    /// Holds the value; `None`: all of them together are the value.
    pub value: Option<String>,
}

/// As `export` names them.
impl Default for Columns {
    fn default() -> Self {
        Self { key: "key".to_string(), value: Some("value".to_string()) }
    }
}

/// Why something is no row.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Damage {
    /// It is longer than a row can be.
    #[error(
        "the row is longer than {LINE_LEN_MAX} bytes, which none is: is a line end or a quote missing?"
    )]
    TooLong,
    /// The file ends before the row does.
    #[error("the file ends in the middle: it was cut off, or a closing bracket is missing")]
    CutOff,
    /// A quote is opened, and the file ends.
    #[error("a quote is opened in this row and never closed")]
    QuoteOpen,
    /// A closing quote is followed by more text in its cell.
    #[error(
        "text follows a closing quote{}: close each quoted cell at its end, and write a quote inside it as \"\"",
        .last.map_or_else(String::new, |last| format!(", and the row runs on to line {last}"))
    )]
    StrayQuote {
        /// The last line of the row, if it has several.
        last: Option<u64>,
    },
    /// The row repeats the column names.
    #[error("this row repeats the header, as in files that were joined: remove it")]
    RepeatedHeader,
    /// It is not text.
    #[error(
        "byte {at} of the line is no UTF-8: name the file's encoding with --encoding, like windows-1252{}",
        match .format {
            RowFormat::Tsv => ", or write the byte as \\xNN",
            RowFormat::Jsonl => ", or write key_base64 or value_base64",
            RowFormat::Csv => "",
        }
    )]
    NotUtf8 {
        /// Where, counted from 1.
        at: usize,
        /// The format the line should have.
        format: RowFormat,
    },
    /// There is no tab between key and value.
    #[error("there is no tab: write KEY<TAB>VALUE")]
    NoTab,
    /// There is more than one tab.
    #[error(
        "there is more than one tab: write \\t for a tab in a key or a value; if the first line names \
         columns, name the key column with --key-column"
    )]
    TwoTabs,
    /// There is a line end that ends no line: the file has those of two systems.
    #[error(
        "there is a carriage return within the line: write \\r, or in CSV put quotes around the cell"
    )]
    CarriageReturn,
    /// A backslash begins nothing that is known.
    #[error("{found:?} is no escape: there are \\\\, \\t, \\n, \\r and \\xNN")]
    Escape {
        /// The backslash and what follows.
        found: String,
    },
    /// It has more cells than there are columns, or fewer.
    #[error(
        "it has {found} cells, and there are {columns} columns: {}",
        match .found {
            1 => "it looks like a title or a comment, so remove it or add the missing cells",
            _ => "add missing cells, and put quotes around a cell that contains the separator",
        }
    )]
    Cells {
        /// Cells there are.
        found: usize,
        /// Columns there are.
        columns: usize,
    },
    /// It is not a JSON object with the right fields.
    #[error("not a row in JSON: {0}")]
    Json(String),
    /// A field is missing, or there twice: as it is and in base64.
    #[error(
        "write one of {name:?} and \"{name}_base64\", or name the field of the keys with --key-column, and that of the values \
         with --value"
    )]
    Field {
        /// Its name.
        name: String,
    },
    /// There is nothing where something must be.
    #[error("{name} is null: leave the row out, or write \"\" for a value of no bytes")]
    Null {
        /// Where.
        name: String,
    },
    /// A field that should be base64 is not.
    #[error("{name:?} is not base64: {why}")]
    Base64 {
        /// Its name.
        name: String,
        /// What the decoder says.
        why: String,
    },
    /// The value is none of the keyspace's type.
    #[error("{found} is no value of a {wanted}: write {shape}")]
    Value {
        /// The keyspace's type.
        wanted: &'static str,
        /// How values of it are written.
        shape: &'static str,
        /// What is there.
        found: String,
    },
    /// The row was exported from a keyspace of another type.
    #[error(
        "it is of a {found}, and the keyspace's type is {wanted}: import it to one of its own type"
    )]
    Type {
        /// The row's type.
        found: &'static str,
        /// The keyspace's.
        wanted: &'static str,
    },
    /// Another row has its key.
    #[error("the key {key} was in line {first} already: is another column the key?")]
    KeyTwice {
        /// The key.
        key: String,
        /// The first line that has it.
        first: u64,
    },
}

impl Damage {
    /// Stable and for machines, like the reasons of errors.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::TooLong => "LINE_TOO_LONG",
            Self::CutOff => "LINE_CUT_OFF",
            Self::QuoteOpen | Self::StrayQuote { .. } => "LINE_QUOTE",
            Self::RepeatedHeader => "LINE_HEADER",
            Self::NotUtf8 { .. } => "LINE_NOT_UTF8",
            Self::NoTab | Self::TwoTabs => "LINE_TABS",
            Self::CarriageReturn => "LINE_CARRIAGE_RETURN",
            Self::Escape { .. } => "LINE_ESCAPE",
            Self::Cells { .. } => "LINE_CELLS",
            Self::Json(_) => "LINE_JSON",
            Self::Field { .. } | Self::Null { .. } => "LINE_FIELDS",
            Self::Base64 { .. } => "LINE_BASE64",
            Self::Value { .. } => "LINE_VALUE",
            Self::Type { .. } => "LINE_TYPE",
            Self::KeyTwice { .. } => "LINE_KEY_TWICE",
        }
    }
}

/// A line as text.
fn text(line: &[u8], format: RowFormat) -> Result<&str, Damage> {
    std::str::from_utf8(line)
        .map_err(|error| Damage::NotUtf8 { at: error.valid_up_to() + 1, format })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    const FORMATS: [RowFormat; 3] = [RowFormat::Tsv, RowFormat::Jsonl, RowFormat::Csv];

    /// The rows of a file, or what is wrong with the first that is none, and its line.
    pub(super) async fn rows(
        file: &[u8],
        format: RowFormat,
        columns: Option<(&str, Option<&str>)>,
        value_type: ValueType,
    ) -> Result<Vec<(Bytes, Value)>, String> {
        let columns = columns
            .map(|(key, value)| Columns { key: key.into(), value: value.map(ToString::to_string) });
        let layout = Layout { format, columns, separator: None };
        // Little at once, so that everything is cut somewhere.
        let file = tokio::io::BufReader::with_capacity(7, file);
        let source = Source::open(file, None).await.map_err(|error| error.to_string())?;
        let opened = Parser::open(source, layout).await;
        let (parser, mut pieces) = opened.map_err(|error| error.to_string())?;
        let mut parser = parser.of(value_type);
        let mut rows = Vec::new();
        while let Some(piece) = pieces.next().await.unwrap() {
            match parser.read(&piece) {
                Ok(row) => rows.extend(row),
                Err(damage) => return Err(format!("{} {}: {damage}", piece.number, damage.name())),
            }
        }
        Ok(rows)
    }

    fn file(format: RowFormat, key: &[u8], value: &Value) -> Result<Vec<u8>, Damage> {
        let mut file = format.above().to_vec();
        format.write(key, value, &mut file)?;
        assert_eq!(file.last(), Some(&b'\n'), "a line has an end");
        Ok(file)
    }

    #[test]
    fn a_file_says_its_format_by_its_extension() {
        for (path, format) in [
            ("a/b.tsv", Some(RowFormat::Tsv)),
            ("A/B.TSV", Some(RowFormat::Tsv)),
            ("b.jsonl", Some(RowFormat::Jsonl)),
            ("b.ndjson", Some(RowFormat::Jsonl)),
            ("b.Json", Some(RowFormat::Jsonl)),
            ("b.csv", Some(RowFormat::Csv)),
            ("b.txt", None),
            ("tsv", None),
            ("-", None),
        ] {
            assert_eq!(RowFormat::of_path(Path::new(path)), format, "{path}");
        }
    }

    #[test]
    fn the_longest_row_fits_a_line() {
        let value = Value::Register(vec![0; VALUE_LEN_MAX].into());
        let row = file(RowFormat::Jsonl, &[0; KEY_LEN_MAX], &value).unwrap();
        assert!(row.len() <= LINE_LEN_MAX, "{}", row.len());
    }

    #[test]
    fn csv_refuses_what_is_no_text() {
        let value = Value::Register(Bytes::from_static(b"\xff"));
        let refused = file(RowFormat::Csv, b"k", &value).unwrap_err();
        assert_eq!(refused.name(), "LINE_NOT_UTF8");
    }

    #[test]
    fn a_key_of_spaces_is_no_empty_row() {
        for (key, value) in [(&b" "[..], &b""[..]), (b" ", b" "), (b"\t", b"")] {
            for format in FORMATS {
                let value = Value::Register(Bytes::from_static(value));
                let file = file(format, key, &value).unwrap();
                let rows = wait(rows(&file, format, None, ValueType::Register));
                assert_eq!(rows, Ok(vec![(Bytes::from_static(key), value)]), "{format:?} {key:?}");
            }
        }
    }

    /// Bytes in which everything that is written in its own way is frequent.
    fn bytes() -> impl Strategy<Value = Bytes> {
        let odd = prop::sample::select(b"\\\t\n\r\0x4\"{},;'=- \x7f\x80\xc3\xa9\xff".to_vec());
        prop_oneof![
            prop::collection::vec(any::<u8>(), 0..64),
            prop::collection::vec(odd, 0..32),
            any::<String>().prop_map(String::into_bytes),
        ]
        .prop_map(Bytes::from)
    }

    /// Values of every type, as `export` gets them.
    fn value() -> impl Strategy<Value = Value> {
        let some = || prop::collection::btree_set(bytes(), 1..4);
        prop_oneof![
            bytes().prop_map(Value::Register),
            any::<i64>().prop_map(Value::Counter),
            any::<bool>().prop_map(Value::Flag),
            some().prop_map(|elements| Value::Set(elements.into_iter().collect())),
            some().prop_map(|values| Value::Siblings(values.into_iter().collect())),
            prop::collection::btree_map(bytes(), bytes(), 1..4)
                .prop_map(|fields| Value::Map(fields.into_iter().collect())),
        ]
    }

    pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
    }

    proptest! {
        #[test]
        fn every_row_reads_back_as_it_was(key in bytes(), value in value()) {
            prop_assume!(!key.is_empty());
            for format in FORMATS {
                let Ok(file) = file(format, &key, &value) else {
                    prop_assert_eq!(format, RowFormat::Csv);
                    continue;
                };
                let lines = file.iter().filter(|byte| **byte == b'\n').count();
                prop_assert!(lines == 1 || format == RowFormat::Csv);
                let rows = wait(rows(&file, format, None, value.value_type()));
                prop_assert_eq!(rows, Ok(vec![(key.clone(), value.clone())]));
            }
        }

        #[test]
        fn the_worst_a_file_gets_is_refused(file in bytes(), above in any::<bool>()) {
            for format in FORMATS {
                let file = [if above { format.above() } else { b"" }, &file].concat();
                for (key, value) in wait(rows(&file, format, None, ValueType::Register)).unwrap_or_default() {
                    // What is taken for a row is one.
                    let mut again = format.above().to_vec();
                    format.write(&key, &value, &mut again).unwrap();
                    if !key.is_empty() {
                        let again = wait(rows(&again, format, None, ValueType::Register));
                        prop_assert_eq!(again, Ok(vec![(key, value)]));
                    }
                }
            }
        }

        #[test]
        fn a_line_cut_off_is_no_row_in_json(key in bytes(), value in bytes(), keep in 0.01..1.0f64) {
            let mut file = file(RowFormat::Jsonl, &key, &Value::Register(value)).unwrap();
            file.pop();
            file.truncate((file.len() as f64 * keep) as usize);
            let read = wait(rows(&file, RowFormat::Jsonl, None, ValueType::Register));
            prop_assert!(read.is_err() || file.is_empty());
        }
    }
}
