//! The commands that carry whole keyspaces: out to a file, in from one.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use super::{ConnectArgs, KeyspaceArgs, OutputArgs};
use crate::rows::RowFormat;

pub(super) const IMPORT_EXAMPLES: &str = "\
A row is a line, as `latitude export` writes it:
  tsv     key<TAB>value, with the escapes \\\\, \\t, \\n, \\r and \\xNN for any byte
  jsonl   {\"key\":\"...\",\"value\":\"...\"}, or key_base64, value_base64; other fields are passed over.
          A number, true, false, a list or an object becomes its JSON. An array of rows is read, too
  csv     a line of column names, then the cells; what separates them is seen in the names: , ; | or a tab

Files of other programs: --key-column and --value name the columns of a table, or the fields of JSON objects. \
Without --value the value is the whole row, as a JSON object, or in a keyspace of maps as its fields. A \
key that comes twice is then an error (among the first three million). A .tsv with --key-column is a table, too.
Line ends, byte-order marks and UTF-16 of other systems are understood, blank lines passed over.

The value in JSON, and in a cell of tsv and csv, by the keyspace's type:
  register  \"text\" (in a cell as it is)      counter   42
  flag      true                             set       [\"bread\",\"milk\"]
  map       [{\"field\":\"city\",\"value\":\"Lima\"}], also {\"city\":\"Lima\"}
  siblings  [{\"value\":\"one\"},{\"value\":\"other\"}]
What is no UTF-8 is {\"base64\":\"...\"} in a set, field_base64 and value_base64 elsewhere.

An import sets values: afterwards a key holds what the file says, a counter too, and nothing of what it held before. \
So an import that was interrupted, by kill -9 too, is run again as it was and comes to the same end. \
What others add to a counter during the import counts on top. Of several lines with one key the last one wins.

Prints how many rows were written, and for every reason that others were not: how many, the first \
line, why. Exits with 0 if all were written, else with the most serious code: 4 (the outcome of a row \
is unknown: run it again), 5, 2 (rows that can never be written, lines that are none), 3. Lines in the \
file of --rejects, which is UTF-8, can be imported again; if a later line of the same key was written, \
that one is then overwritten.

Examples:
  latitude import users.tsv --keyspace users
  latitude import people.csv --key-column id
  latitude import people.csv --key-column id --value city --encoding windows-1252
  latitude import users.jsonl --on-error continue --rejects bad.jsonl
  zcat users.tsv.gz | latitude import - --format tsv --keyspace users";

/// What to do when a row cannot be written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum OnError {
    /// Read no more lines; finish those under way.
    Stop,
    /// Go on with the next line.
    Continue,
}

/// The arguments of `latitude import`.
#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The file to read; - reads stdin
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// How rows are written in the file [default: by its extension, .csv, .tsv or .jsonl]
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<RowFormat>,
    /// The column or field that holds the keys [default: key]
    #[arg(long, value_name = "COLUMN")]
    pub key_column: Option<String>,
    /// Same as --tls-key if it names a private key file or --key-column is given, else same as --key-column
    #[arg(long, value_name = "COLUMN|FILE")]
    pub key: Option<String>,
    /// The column or field that holds the values [default: with --key-column the whole row, else value]
    #[arg(long, value_name = "COLUMN")]
    pub value: Option<String>,
    /// What separates the cells of a table: one character, or tab [default: as the column names show]
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    pub separator: Option<u8>,
    /// The file's encoding, like windows-1252 [default: what its byte-order mark says, else UTF-8]
    #[arg(long, value_name = "ENCODING", value_parser = encoding)]
    pub encoding: Option<&'static Encoding>,
    /// How many rows are under way at once
    #[arg(long, value_name = "N", default_value = "64")]
    pub concurrency: NonZeroUsize,
    /// What to do when a row cannot be written. What would befall every row, such as a keyspace that
    /// does not exist, always stops
    #[arg(long, value_name = "WHAT", default_value = "stop")]
    pub on_error: OnError,
    /// Write the lines that failed to this file, as they are
    #[arg(long, value_name = "FILE")]
    pub rejects: Option<PathBuf>,
    /// Where to write.
    #[command(flatten)]
    pub at: KeyspaceArgs,
    /// How to print.
    #[command(flatten)]
    pub output: OutputArgs,
    /// Which nodes to ask.
    #[command(flatten)]
    pub connect: ConnectArgs,
}

pub(super) const EXPORT_EXAMPLES: &str = "\
Every type of keyspace is exported, and `latitude import` makes of the file what it was made of; \
`latitude help import` shows how values are written. Rows are in the order of their keys as bytes, and any \
bytes come back as they were, but CSV holds text only. Equal contents give equal files, byte by byte.

The keyspace is read part by part, each at the level asked for, not at one moment: of what is written \
during it some may be in the export and some not.

In CSV, a cell that starts with =, +, - or @ gets a leading apostrophe, so that a spreadsheet does not run it as a \
formula. `latitude import` removes the apostrophe.

With --out the file appears under its name only when it is complete. If it replaces a file, it keeps that file's \
permissions.

Examples:
  latitude export --keyspace users --out users.tsv
  latitude export --keyspace users --out users.csv
  latitude export --keyspace users --prefix eu/ --format jsonl > eu.jsonl
  latitude export --start a --end n --format tsv";

/// The arguments of `latitude export`.
#[derive(Args, Debug)]
pub struct ExportArgs {
    /// Only keys that begin with this
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["start", "end"])]
    pub prefix: Option<String>,
    /// The first key, included
    #[arg(long, value_name = "KEY")]
    pub start: Option<String>,
    /// The last key, excluded
    #[arg(long, value_name = "KEY")]
    pub end: Option<String>,
    /// --prefix, --start and --end are given as hexadecimal digits
    #[arg(long)]
    pub hex: bool,
    /// The file to write; - is stdout
    #[arg(long, short, value_name = "FILE", default_value = "-")]
    pub out: PathBuf,
    /// How rows are written [default: by the file's extension, .csv, .tsv or .jsonl; tsv on stdout]
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<RowFormat>,
    /// What to read.
    #[command(flatten)]
    pub at: KeyspaceArgs,
    /// How to print.
    #[command(flatten)]
    pub output: OutputArgs,
    /// Which nodes to ask.
    #[command(flatten)]
    pub connect: ConnectArgs,
}

/// One character of ASCII, or the name of the one that cannot be typed.
fn separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [b'"' | b'\r' | b'\n'] => Err("cells cannot be separated by this".to_string()),
        [byte] if byte.is_ascii() => Ok(*byte),
        _ => Err("write one character, like ';', or tab".to_string()),
    }
}

/// An encoding by any of its usual names.
fn encoding(label: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label_no_replacement(label.as_bytes()).ok_or_else(|| {
        "there are windows-1252, iso-8859-2, shift_jis, gb18030 and others".to_string()
    })
}
