//! The file formats of `export` and `import`. `import` also reads the files of other programs.
//!
//! ```text
//!   tsv     key<TAB>value       \\ \t \n \r, and \xNN for control characters and invalid UTF-8
//!   jsonl   {"key":"…","value":"…"}     `key_base64` and `value_base64` for invalid UTF-8
//!   csv     key,"value"         a header first, cells quoted where necessary; text only
//!
//!   a key that expires has the time as `expires_at`: a third cell `expires_at=…`, a field, or a column
//!
//!   file ─▶ source (UTF-8) ─▶ pieces (one per row) ─▶ parser (table │ jsonl │ members │ tsv │ postgres) ─▶ key, value
//! ```
//!
//! Invariants:
//! - A written row is one line, except for newlines in quoted CSV cells, and it reads back as the same value.
//! - Equal rows give equal lines, so equal contents give equal files.
//! - A malformed line gives an error that names the problem.
//! - Memory holds at most the size of one row, however long a line is.

mod dump;
mod envelope;
mod formula;
#[cfg(test)]
mod fuzz;
mod jsonl;
mod members;
mod mongodb;
mod nested;
mod object;
mod parser;
mod pieces;
mod postgres;
mod sample;
mod shape;
mod source;
mod splitter;
mod table;
mod tags;
#[cfg(test)]
mod tests;
mod tsv;
mod value;
mod warning;

use std::path::Path;

use bytes::Bytes;
use latitude_types::KEY_LEN_MAX;

pub(crate) use dump::Dump;
pub(crate) use parser::{Layout, OpenError, Parser};
pub(crate) use pieces::{Ending, Piece, Pieces};
pub(crate) use sample::{Sample, Unnamed};
pub(crate) use shape::Shape;
pub(crate) use source::Source;
pub(crate) use table::HeaderError;
pub(crate) use value::{Value, ValueType};
pub(crate) use warning::RowWarning;

/// The largest value limit that a keyspace can have, in bytes.
pub(crate) const VALUE_LEN_MAX: usize = 8 << 20;

/// The maximum length of a valid line. The longest encoding of a byte has six characters (`\u0000` in JSON).
pub(crate) const LINE_LEN_MAX: usize = 6 * (KEY_LEN_MAX + VALUE_LEN_MAX) + 4096;

/// The most fields and elements in a row: as many as the JSON in the largest register can have.
const PARTS_MAX: usize = VALUE_LEN_MAX / 2 + 1024;

/// The name of the field, column or cell that has the time at which a key expires.
pub(crate) const EXPIRES_AT: &str = "expires_at";

/// Joins the parts of a key that has several columns.
const KEY_JOINER: u8 = b'/';

/// A key with its value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Row {
    pub key: Bytes,
    pub value: Value,
    /// The time at which the key expires, in milliseconds since the Unix epoch.
    pub expires_at: Option<u64>,
}

/// A key, its value, and the text of its expiry, which is not parsed yet.
type Cells = (Bytes, Value, Option<Bytes>);

/// A file format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum RowFormat {
    /// `key<TAB>value`, with backslash escapes.
    Tsv,
    /// One JSON object per line; import also accepts an array of objects.
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
    /// Comma-separated values with a header, as saved by spreadsheets.
    Csv,
}

impl RowFormat {
    /// Infers the format from a file's extension.
    pub(crate) fn of_path(path: &Path) -> Option<Self> {
        match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
            "tsv" | "tab" => Some(Self::Tsv),
            "jsonl" | "ndjson" | "json" => Some(Self::Jsonl),
            "csv" => Some(Self::Csv),
            _ => None,
        }
    }

    /// The header that precedes the rows. Only CSV must announce expiries, with a third column. Its quotes
    /// announce the escapes of [`formula`].
    pub(crate) fn header(self, has_expiry: bool) -> &'static [u8] {
        match self {
            Self::Csv if has_expiry => b"key,\"value\",expires_at\n",
            Self::Csv => b"key,\"value\"\n",
            Self::Tsv | Self::Jsonl => b"",
        }
    }

    /// Appends a row as a line, including the newline. `has_expiry` is that of the header.
    ///
    /// # Errors
    /// If the format cannot represent the row: CSV holds only text.
    pub(crate) fn write(
        self,
        row: &Row,
        has_expiry: bool,
        to: &mut Vec<u8>,
    ) -> Result<(), RowError> {
        let (key, value) = (&row.key[..], &row.value);
        let expiry = row.expires_at.map(crate::text::date);
        let expiry = expiry.as_deref();
        match self {
            Self::Tsv => tsv::write(key, &value.cell(), expiry, to),
            Self::Jsonl => jsonl::write(key, value, expiry, to),
            Self::Csv => {
                let cells = [key, &value.cell()];
                cells.iter().try_for_each(|cell| text(cell, self).map(drop))?;
                formula::write(key, value, has_expiry.then(|| expiry.unwrap_or_default()), to);
            }
        }
        Ok(())
    }
}

/// The table columns or JSON fields that form a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Columns {
    /// The column of the key. If no column has this name, it is a list of names, separated by commas.
    pub key: String,
    /// The column of the value. `None`: the whole row is the value.
    pub value: Option<String>,
}

impl Columns {
    /// Whether the rows can have an expiry. With other columns, `expires_at` is ordinary data of another program.
    fn have_expiry(&self) -> bool {
        *self == Self::default()
    }
}

/// The names that `export` writes.
impl Default for Columns {
    fn default() -> Self {
        Self { key: "key".to_string(), value: Some("value".to_string()) }
    }
}

/// The reason why a line is not a valid row.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum RowError {
    /// The line exceeds [`LINE_LEN_MAX`].
    #[error(
        "the row exceeds the limit of {LINE_LEN_MAX} bytes: check for a missing newline or quote"
    )]
    TooLong,
    /// The row has more than [`PARTS_MAX`] fields or elements.
    #[error("the row has more than {PARTS_MAX} fields or elements: check for a missing newline")]
    TooManyParts,
    /// The file ends before the row does.
    #[error("the file ends inside a row: it was truncated, or a closing bracket is missing")]
    Truncated,
    /// The file ends inside a quoted cell.
    #[error("a quote is opened in this row and never closed")]
    QuoteOpen,
    /// A closing quote is followed by more text in its cell.
    #[error(
        "text follows a closing quote{}: close each quoted cell at its end, and write a quote inside it as \"\"; for \
         \\\" pass --backslash-escapes, and for the text format of PostgreSQL --postgres-text",
        .last.map_or_else(String::new, |last| format!(", and the row runs on to line {last}"))
    )]
    StrayQuote {
        /// The last line of the row, if it has several.
        last: Option<u64>,
    },
    /// The row shows that earlier ones were wrongly read as those of an export of 0.6.0.
    #[error(
        "`latitude export` does not quote a row like this, but earlier rows were read as an export and lost the \
         apostrophe before a formula: import the file again with --keep-apostrophes, and delete any key that lost one"
    )]
    NoExport,
    /// The row repeats the column names.
    #[error("this row repeats the header, as in concatenated files: remove it")]
    RepeatedHeader,
    /// A TSV file has the column names below its first row.
    #[error(
        "this line looks like a header, but the lines above it were read as rows: remove those lines and their keys, \
         or write the first letter of this row as \\xNN"
    )]
    LateHeader,
    /// The line is not valid UTF-8.
    #[error(
        "byte {at} of the line is not valid UTF-8: set the file's encoding with --encoding, like windows-1252{}",
        match .format {
            RowFormat::Tsv => ", or write the byte as \\xNN",
            RowFormat::Jsonl => ", or write key_base64 or value_base64",
            RowFormat::Csv => "",
        }
    )]
    NotUtf8 {
        /// The position of the invalid byte, from 1.
        at: usize,
        /// The format of the file.
        format: RowFormat,
    },
    /// There is no tab between key and value.
    #[error(
        "the line has no tab: write KEY<TAB>VALUE, skip comments with --comment, or read a table with --key-column"
    )]
    NoTab,
    /// There is more than one tab.
    #[error(
        "the line has more than one tab: write \\t for a tab in a key or a value; if the first line is a header, \
         select the key column with --key-column; for the text format of PostgreSQL, also pass --postgres-text"
    )]
    TwoTabs,
    /// The line contains a carriage return, as in a file with mixed line endings.
    #[error("the line contains a carriage return: write \\r, or in CSV put quotes around the cell")]
    CarriageReturn,
    /// A backslash starts an unknown escape.
    #[error(
        "{found:?} is not a valid escape: use \\\\, \\t, \\n, \\r and \\xNN; for the text format of PostgreSQL, pass \
         --postgres-text"
    )]
    Escape {
        /// The backslash and the characters after it.
        found: String,
    },
    /// The number of cells differs from the number of columns.
    #[error(
        "expected {columns} cells, found {found}: {}",
        match .found {
            1 => "it looks like a title or a comment, so remove it, or pass --comment; for missing last cells, pass \
                  --short-rows",
            _ if .found < .columns => "add the missing cells, or pass --short-rows to read them as empty",
            _ => "put quotes around a cell that contains the separator; if the file has no header, name all its \
                  columns with --columns",
        }
    )]
    Cells { found: usize, columns: usize },
    /// A short row ends before a column of its key.
    #[error("the row ends before its key column {name}: add that cell, or check --separator")]
    NoKeyCell { name: String },
    /// Like [`Self::Cells`], in a format without quotes.
    #[error(
        "expected {columns} cells, found {found}: check the header or --columns, and --separator"
    )]
    PostgresCells { found: usize, columns: usize },
    /// A cell between tabs is either text, or a NULL or an escape of PostgreSQL.
    #[error(
        "the row has \\N or a backslash that is either text or an escape of PostgreSQL: pass --no-postgres-text to \
         store it as written, or --postgres-text to decode it"
    )]
    TextOrEscape,
    /// A cell of CSV is either text, or the NULL of MySQL or PostgreSQL.
    #[error(
        "the row has \\N, which is either text or a missing value: pass --no-postgres-text to store it as written; \
         otherwise clear those cells, or pass --postgres-text and --separator if no cell is in quotes"
    )]
    TextOrNull,
    /// A cell between tabs has quotes that it does not need.
    #[error(
        "the quotes around a cell are either quoting or text: pass --no-postgres-text to remove them, as for a \
         spreadsheet, or --postgres-text to keep them"
    )]
    TextOrQuotes,
    /// A backslash has no character to escape.
    #[error("the line ends in a backslash: write \\\\ for a backslash, and \\n for a newline")]
    FinalBackslash,
    /// The bytes of numeric escapes are not text.
    #[error(
        "the octal or hexadecimal escapes of a cell are not valid UTF-8: dump the table again in UTF-8"
    )]
    EscapedNotUtf8,
    /// The line is PostgreSQL's end mark, but the file is read in another format.
    #[error(
        "\\. ends a table in the text format of PostgreSQL: import the file again with --postgres-text"
    )]
    EndMark {
        /// The name of the line's error in that other format.
        name: &'static str,
    },
    /// The line follows PostgreSQL's end mark.
    #[error("the line follows the end mark \\. of the table: put each table in its own file")]
    AfterEndMark,
    /// The line is not a valid JSON object.
    #[error("invalid JSON row: {0}")]
    Json(String),
    /// A field is missing, or present both as text and as base64.
    #[error(
        "the row needs exactly one of {name:?} and \"{name}_base64\"; to use other fields, pass --key-column and \
         --value, --rows if a field holds the rows, or --object if the fields are the keys; its fields are: {found}"
    )]
    Field {
        name: String,
        /// The names of the row's fields.
        found: String,
    },
    /// With `--object`, the file has other text than objects.
    #[error(
        "the text from here on is not a JSON object of keys and values: check for a surplus closing brace, or omit \
         --object to read an array of rows"
    )]
    NotAnObject,
    /// With `--object`, the value of a key lacks the field of `--value`.
    #[error("the value of {key} has no field {name:?}: check --value; its fields are: {found}")]
    NoField { key: String, name: String, found: String },
    /// A document has no rows at the path of `--rows`.
    #[error("the text that ends here has no array or object in a field {path:?}: check --rows")]
    NoRows { path: String },
    /// A required field is `null`.
    #[error("{name} is null: remove the row, or give it a value, which may be empty")]
    Null { name: String },
    /// A `_base64` field is not valid base64.
    #[error("{name:?} is not base64: {why}")]
    Base64 {
        name: String,
        /// The decoder's message.
        why: String,
    },
    /// The value does not match the keyspace's type.
    #[error("{found} is not a valid {wanted} value: write {shape}")]
    Value {
        /// The keyspace's type.
        wanted: &'static str,
        /// The syntax of that type's values.
        shape: &'static str,
        /// An excerpt of the value.
        found: String,
    },
    /// The row was exported from a keyspace of another type.
    #[error(
        "the row has type {found}, but the keyspace has type {wanted}: import it into a {found} keyspace"
    )]
    Type {
        /// The row's type.
        found: &'static str,
        /// The keyspace's type.
        wanted: &'static str,
    },
    /// The expiry is not an RFC 3339 time.
    #[error(
        "\"{found}\" is not a valid expires_at: write a date, a time and a zone, like 2030-01-31T12:00:00Z, or \
         ignore all expiries with --no-expiry"
    )]
    Expiry {
        /// An excerpt of the text.
        found: String,
    },
    /// A row of etcd has a lease.
    #[error(
        "the key has a lease of etcd, whose time is not in the dump: pass --no-expiry to store such keys forever, or \
         skip them with --on-error continue"
    )]
    Lease,
    /// An earlier row has the same key.
    #[error(
        "duplicate key {key}, first seen at line {first}: check that the key column is the right one"
    )]
    DuplicateKey {
        key: String,
        /// The first line with this key.
        first: u64,
    },
}

impl RowError {
    /// A stable, machine-readable name, like the reason of an error.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::TooLong | Self::TooManyParts => "LINE_TOO_LONG",
            Self::Truncated => "LINE_CUT_OFF",
            Self::QuoteOpen | Self::StrayQuote { .. } | Self::NoExport | Self::TextOrQuotes => {
                "LINE_QUOTE"
            }
            Self::RepeatedHeader | Self::LateHeader => "LINE_HEADER",
            Self::NotUtf8 { .. } | Self::EscapedNotUtf8 => "LINE_NOT_UTF8",
            Self::NoTab | Self::TwoTabs => "LINE_TABS",
            Self::CarriageReturn => "LINE_CARRIAGE_RETURN",
            Self::Escape { .. } | Self::FinalBackslash | Self::TextOrEscape | Self::TextOrNull => {
                "LINE_ESCAPE"
            }
            Self::Cells { .. } | Self::NoKeyCell { .. } | Self::PostgresCells { .. } => {
                "LINE_CELLS"
            }
            Self::EndMark { name } => name,
            Self::AfterEndMark => "LINE_AFTER_END",
            Self::Json(_) | Self::NotAnObject => "LINE_JSON",
            Self::Field { .. } | Self::NoField { .. } | Self::NoRows { .. } | Self::Null { .. } => {
                "LINE_FIELDS"
            }
            Self::Base64 { .. } => "LINE_BASE64",
            Self::Value { .. } => "LINE_VALUE",
            Self::Type { .. } => "LINE_TYPE",
            Self::Expiry { .. } | Self::Lease => "LINE_EXPIRY",
            Self::DuplicateKey { .. } => "LINE_KEY_TWICE",
        }
    }
}

/// Validates a line as UTF-8.
fn text(line: &[u8], format: RowFormat) -> Result<&str, RowError> {
    std::str::from_utf8(line)
        .map_err(|error| RowError::NotUtf8 { at: error.valid_up_to() + 1, format })
}
