//! Detects the layout of a file from its beginning, and parses its rows.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io;

use bytes::Bytes;
use tokio::io::AsyncRead;

use super::object::compact;
use super::pieces::{Ending, Piece, Pieces};
use super::source::Source;
use super::splitter::{Splitter, Text};
use super::table::{Header, HeaderError, Table};
use super::{
    Columns, Dump, LINE_LEN_MAX, PARTS_MAX, Row, RowError, RowFormat, RowWarning, ValueType,
    envelope, members, postgres, shape, tsv,
};
use crate::message::excerpt;
use crate::text::parse_date;

/// The layout of a file, as given by the user.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub format: RowFormat,
    /// The key and value columns, if given.
    pub columns: Option<Columns>,
    /// The cell separator, if given.
    pub separator: Option<u8>,
    pub dump: Dump,
}

impl Layout {
    /// Whether a file that is not JSON has columns and quotes, unlike the TSV format of `export`.
    pub(super) fn is_table(&self) -> bool {
        self.format == RowFormat::Csv
            || self.columns.is_some()
            || self.separator.is_some()
            || !self.dump.columns.is_empty()
            || self.dump.backslash_escapes
            || self.dump.postgres_text
    }

    #[cfg(test)]
    pub(crate) fn plain(format: RowFormat, columns: Option<Columns>) -> Self {
        Self { format, columns, separator: None, dump: Dump::default() }
    }
}

/// Parses the rows of one file.
#[derive(Debug)]
pub(crate) struct Parser {
    kind: Kind,
    dump: Dump,
    /// Whether the next JSON row is checked for signs of a dump. That parses it twice.
    checks_shape: bool,
    value_type: ValueType,
    ignores_expiry: bool,
    /// The keys seen so far, if duplicates are errors.
    seen: Option<SeenKeys>,
    warning: Option<RowWarning>,
    /// Whether the most recent JSON row has no value, and whether any has had one.
    omits_value: bool,
    has_values: bool,
}

#[derive(Debug)]
enum Kind {
    Tsv,
    Json {
        columns: Columns,
    },
    Members {
        /// The field of each member's value that is stored. `None`: the whole value.
        field: Option<String>,
    },
    Table {
        table: Table,
        /// The original header line.
        names: Vec<u8>,
    },
    Postgres {
        reader: postgres::Reader,
        /// The original header line.
        names: Vec<u8>,
    },
}

/// The reason why a file cannot be opened for import.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// Reading failed.
    #[error("{0}")]
    Source(#[from] io::Error),
    /// The table has no usable header.
    #[error("{0}")]
    Table(#[from] HeaderError),
}

impl Parser {
    /// Inspects the beginning of a file. Values are parsed as registers, unless [`Self::of`] sets another
    /// type.
    pub(crate) async fn open<R: AsyncRead + Unpin>(
        mut source: Source<R>,
        layout: Layout,
    ) -> Result<(Self, Pieces<R>), OpenError> {
        let is_table = layout.is_table();
        let Layout { format, columns, separator, dump } = layout;
        let line_end = source.line_end().await?;
        let mut line = 1 + skip_comments(&mut source, dump.comment, line_end).await?;
        let has_header = format == RowFormat::Tsv && !is_table && {
            let found = source.peek(|head, is_all| tsv::has_header(head, is_all, line_end, line));
            found.await?.unwrap_or(Ok(false))?
        };
        let seen = (has_header || columns.is_some() || format == RowFormat::Csv || dump.object)
            .then(SeenKeys::default);
        let field = columns.as_ref().and_then(|columns| columns.value.clone());
        let separator = separator.or((format == RowFormat::Tsv).then_some(b'\t'));
        let columns = columns.unwrap_or_default();
        let (kind, splitter) = match format {
            RowFormat::Tsv if !is_table && !has_header => (Kind::Tsv, Splitter::lines(line_end)),
            RowFormat::Jsonl if dump.object => {
                (Kind::Members { field }, Splitter::members(line_end, dump.rows.as_deref()))
            }
            RowFormat::Jsonl => {
                let one_per_line = source
                    .peek(|head, is_all| has_one_row_per_line(head, is_all, line_end))
                    .await?;
                let splitter = if dump.rows.is_none() && one_per_line.unwrap_or(true) {
                    Splitter::lines(line_end)
                } else {
                    Splitter::items(line_end, dump.rows.as_deref())
                };
                (Kind::Json { columns }, splitter)
            }
            RowFormat::Csv | RowFormat::Tsv => {
                let found = source.peek(|head, is_all| {
                    let found =
                        Header::find(head, is_all, &columns, separator, &dump, line_end, line)?;
                    Some(found.map(|header| (head[header.begins..header.ends].to_vec(), header)))
                });
                let (names, mut header) = found.await?.unwrap_or(Err(HeaderError::Empty))?;
                source.consume(header.ends);
                line = header.next_line;
                if dump.postgres_text {
                    let reader = postgres::Reader::new(header.table);
                    (Kind::Postgres { reader, names }, Splitter::lines(line_end))
                } else {
                    let (table, comment) = (&mut header.table, dump.comment);
                    source
                        .peek(|head, is_all| {
                            table.decide_apostrophes(head, is_all, comment, line_end)
                        })
                        .await?;
                    let splitter = header.table.splitter(line_end);
                    (Kind::Table { table: header.table, names }, splitter)
                }
            }
        };
        let pieces = Pieces::new(source, splitter.skipping(dump.comment), line, LINE_LEN_MAX);
        let parser = Self {
            kind,
            dump,
            checks_shape: true,
            value_type: ValueType::Register,
            ignores_expiry: false,
            seen,
            warning: None,
            omits_value: false,
            has_values: false,
        };
        Ok((parser, pieces))
    }

    /// Sets the type of the values.
    #[must_use]
    pub(crate) fn of(self, value_type: ValueType) -> Self {
        Self { value_type, ..self }
    }

    /// Sets whether rows are read without their expiry.
    #[must_use]
    pub(crate) fn ignoring_expiry(self, ignores_expiry: bool) -> Self {
        Self { ignores_expiry, ..self }
    }

    /// Parses a piece as a row. Returns `None` for a blank line.
    pub(crate) fn read(&mut self, piece: &Piece) -> Result<Option<Row>, RowError> {
        let line = piece.bytes.trim_ascii_end();
        self.parse(piece).or_else(|error| match (&self.kind, &error) {
            (Kind::Json { .. }, RowError::Field { .. }) if envelope::is_empty_etcd(line) => {
                Ok(None)
            }
            (_, RowError::NoTab | RowError::Cells { .. }) if line == postgres::END_MARK => {
                Err(RowError::EndMark { name: error.name() })
            }
            _ => Err(error),
        })
    }

    fn parse(&mut self, piece: &Piece) -> Result<Option<Row>, RowError> {
        self.warning = None;
        match (piece.ending, &self.kind) {
            // A member starts with a quote, and never ends with the file.
            (Ending::FileEnd, Kind::Members { .. }) => return Err(RowError::NotAnObject),
            (Ending::Limit, Kind::Members { .. }) if !piece.bytes.starts_with(b"\"") => {
                return Err(RowError::NotAnObject);
            }
            (Ending::Limit, _) => return Err(RowError::TooLong),
            (Ending::Open, Kind::Table { .. }) => return Err(RowError::QuoteOpen),
            (Ending::Open, _) => return Err(RowError::Truncated),
            (Ending::Whole | Ending::FileEnd, _) => {}
        }
        // Remove the rest of a CR LF line ending.
        let line = piece.bytes.strip_suffix(b"\r").unwrap_or(&piece.bytes);
        if let Some(path) = self.dump.rows.as_ref().filter(|_| line.is_empty()) {
            return Err(RowError::NoRows { path: path.clone() });
        }
        if line.len() > PARTS_MAX && self.parts(line) > PARTS_MAX {
            return Err(RowError::TooManyParts);
        }
        let value_type = self.dump.encoded_type(self.value_type);
        let row = match &mut self.kind {
            // A spreadsheet saves an empty row as tabs only.
            Kind::Tsv if line.iter().all(|byte| *byte == b'\t') => None,
            Kind::Tsv if line.iter().all(|byte| *byte == b' ') => None,
            Kind::Json { .. } if line.iter().all(u8::is_ascii_whitespace) => None,
            Kind::Tsv if self.dump.short_rows && !line.contains(&b'\t') => {
                Some(tsv::read(&[line, b"\t"].concat(), value_type)?)
            }
            Kind::Members { field } => Some(members::read(line, field.as_deref(), value_type)?),
            Kind::Tsv if tsv::is_header(line) => return Err(RowError::LateHeader),
            Kind::Tsv => {
                self.warning = tsv::warning(line);
                Some(tsv::read(line, value_type)?)
            }
            Kind::Json { columns } => {
                let (cells, tag_warning) = self.dump.read_json(line, columns, value_type)?;
                if let Some(object) = self.checks_shape.then(|| shape::object(line)).flatten() {
                    self.checks_shape = !self.dump.is_plain() || shape::is_from_etcd(&object);
                    self.warning = self.dump.warning(&object, &cells.0, columns).or(tag_warning);
                    self.omits_value = self.dump.omits_value(&object, columns);
                    self.has_values |= !self.omits_value;
                    if !self.ignores_expiry && shape::has_lease(&object) {
                        return Err(RowError::Lease);
                    }
                }
                Some(cells)
            }
            Kind::Postgres { reader, .. } => reader.read(line, value_type)?,
            Kind::Table { table, .. } if table.has_stray_quote(line) => {
                let last = (piece.last > piece.number).then_some(piece.last);
                return Err(RowError::StrayQuote { last });
            }
            Kind::Table { table, names } => {
                let ends_in_cr = line.len() < piece.bytes.len() && !names.ends_with(b"\r\n");
                table.read(line, ends_in_cr, value_type)?.map(|row| {
                    self.warning = row.warning;
                    row.cells
                })
            }
        };
        let Some(cells) = row else { return Ok(None) };
        let (key, value, expiry) = self.dump.decode(cells, self.value_type)?;
        let expiry = expiry.filter(|text| !self.ignores_expiry && !text.trim_ascii().is_empty());
        let expires_at = expiry.map(|text| parse_expiry(&text)).transpose()?;
        if let Some(seen) = &mut self.seen {
            seen.check(&key, piece.number)?;
        }
        Ok(Some(Row { key, value, expires_at }))
    }

    /// Estimates the fields and elements in a row's JSON, each of which takes far more memory than its text.
    fn parts(&self, line: &[u8]) -> usize {
        let (is_json, mut text) = (self.is_json(), Text::Outside);
        if !is_json && self.value_type == ValueType::Register {
            return 0;
        }
        // In a cell, the quotes of JSON may be doubled.
        let separates = |byte: &&u8| {
            text = text.after(**byte);
            **byte == b',' && (!is_json || text == Text::Outside)
        };
        line.iter().filter(separates).count()
    }

    /// Whether the file has had rows, and none with a value. etcd omits an empty value, but with `--keys-only` it omits
    /// every value.
    pub(crate) fn has_only_keys(&self) -> bool {
        self.omits_value && !self.has_values
    }

    /// Whether a truncated last value would still parse.
    pub(crate) fn may_hide_truncation(&self) -> bool {
        !self.is_json()
    }

    fn is_json(&self) -> bool {
        matches!(self.kind, Kind::Json { .. } | Kind::Members { .. })
    }

    /// The warning for the most recent row, if it has one.
    pub(crate) fn warning(&self) -> Option<RowWarning> {
        self.warning
    }

    /// The header for a file of rows that are copied from this one.
    pub(crate) fn header(&self) -> &[u8] {
        match &self.kind {
            Kind::Table { names, .. } | Kind::Postgres { names, .. } => names,
            _ => &[],
        }
    }

    /// The original text of a piece, with a newline. Multi-line JSON is compacted to one line, and a member
    /// becomes an object.
    pub(crate) fn copy(&self, piece: Piece) -> Bytes {
        let mut line = piece.bytes;
        if piece.ending == Ending::Whole {
            if matches!(self.kind, Kind::Members { .. }) && piece.begins {
                line = members::enclosed(&line);
            }
            if self.is_json() && line.contains(&b'\n') {
                line = compact(&String::from_utf8_lossy(&line)).into_bytes();
            }
            line.push(b'\n');
        }
        line.into()
    }
}

/// Consumes the comments at the start of a file, so that they do not count towards the limit of the header. Returns
/// their number of lines.
async fn skip_comments<R: AsyncRead + Unpin>(
    source: &mut Source<R>,
    comment: Option<u8>,
    line_end: u8,
) -> io::Result<u64> {
    let (mut splitter, mut lines) = (Splitter::lines(line_end).skipping(comment), 0);
    loop {
        let (bytes, line_ends) = splitter.skip_comments(source.fill().await?);
        if bytes == 0 {
            return Ok(lines);
        }
        source.consume(bytes);
        lines += line_ends;
    }
}

fn parse_expiry(text: &[u8]) -> Result<u64, RowError> {
    let time = std::str::from_utf8(text.trim_ascii()).ok().and_then(parse_date);
    time.ok_or_else(|| RowError::Expiry { found: excerpt(text) })
}

/// Whether the JSON has one row per line. It does not if it starts with an array, or with a brace alone on a
/// line.
fn has_one_row_per_line(head: &[u8], is_all: bool, line_end: u8) -> Option<bool> {
    let begins = head.iter().position(|byte| !byte.is_ascii_whitespace())?;
    let text = &head[begins..];
    if text[0] == b'[' {
        return Some(false);
    }
    let end = text.iter().position(|byte| *byte == line_end);
    if end.is_none() && !is_all {
        return None;
    }
    Some(text[..end.unwrap_or(text.len())].trim_ascii() != b"{")
}

/// The line number of each key, by its 64-bit hash. A collision rejects a valid row: with 100 million keys, in one
/// import of 3,700. Each import has other hashes.
#[derive(Debug, Default)]
struct SeenKeys {
    lines: HashMap<u64, u64>,
    hash: RandomState,
}

impl SeenKeys {
    fn check(&mut self, key: &[u8], line: u64) -> Result<(), RowError> {
        let hash = self.hash.hash_one(key);
        if let Some(first) = self.lines.get(&hash) {
            return Err(RowError::DuplicateKey { key: excerpt(key), first: *first });
        }
        self.lines.insert(hash, line);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::Value;
    use super::super::tests::rows;
    use super::*;

    /// Parses rows of registers, and formats them as comma-separated `key=value`.
    async fn read(file: &[u8], format: RowFormat, columns: Option<(&str, Option<&str>)>) -> String {
        let rows = rows(file, format, columns, ValueType::Register).await;
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let row = |(key, value): &(Bytes, Value)| match value {
            Value::Register(value) => format!("{}={}", text(key), text(value)),
            other => panic!("{other:?} is not a register"),
        };
        match rows {
            Ok(rows) => rows.iter().map(row).collect::<Vec<_>>().join(", "),
            Err(error) => format!("error: {error}"),
        }
    }

    /// The text as Notepad, PowerShell and classic Mac OS save it, and without its final newline.
    fn saved(text: &str) -> [Vec<u8>; 7] {
        let windows = text.replace('\n', "\r\n");
        let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes);
        [
            text.into(),
            windows.clone().into(),
            format!("\u{feff}{windows}").into(),
            [0xff, 0xfe].into_iter().chain(utf16).collect(),
            text.replace('\n', "\r").into(),
            text.trim_end().into(),
            format!("{text}\n\n   \n").into(),
        ]
    }

    #[tokio::test]
    async fn encodings_and_line_endings_give_the_same_rows() {
        let rows = "user/1=Zoë, user/2=42";
        for (format, text) in [
            (RowFormat::Tsv, "user/1\tZoë\n\nuser/2\t42\n\t\n"),
            (
                RowFormat::Jsonl,
                "{\"key\":\"user/1\",\"value\":\"Zoë\"}\n\n{\"key\":\"user/2\",\"value\":42}\n",
            ),
            (
                RowFormat::Jsonl,
                "[{\"key\":\"user/1\",\n\"value\":\"Zoë\"},\n{\"value\":42,\"key\":\"user/2\"}]\n",
            ),
            (
                RowFormat::Jsonl,
                "{\n\"key\":\"user/1\",\n\"value\":\"Zoë\"\n}\n{\n\"value\":42,\"key\":\"user/2\"}\n",
            ),
            (RowFormat::Csv, "key,value\nuser/1,Zoë\n\n\"user/2\",42\n,\n"),
        ] {
            for file in saved(text) {
                assert_eq!(read(&file, format, None).await, rows, "{}", file.escape_ascii());
            }
        }
    }

    #[tokio::test]
    async fn a_table_is_read_with_every_usual_separator() {
        let city = Some(("id", Some("city")));
        for text in [
            "id,name,city\n1,\"Zoë, the \"\"first\"\"\",Rome\n2,Li,\"Lima\"\n",
            "id;name;city\n1;Zoë, the first;Rome\n2;Li;Lima\n",
            "sep=;\nid;name;city\n1;Zoë, the first;Rome\n2;Li;Lima\n",
            "id\tname\tcity\n1\t5\" pipe\tRome\n2\tLi\tLima\n",
            "id|name|city\n1|Zoë|Rome\n2|Li|Lima\n",
            "id, name, city\n1, \"Zoë, the first\", Rome\n2, Li, Lima\n",
            "People of 2024\n\n# Exported today\nId ,Name ,City \n1,Zoë,Rome\n2,Li,Lima\n",
            "Source,Town hall,2024\n,,\nid,name,city\n1,Zoë,Rome\n2,Li,Lima\n",
            "Exported,2024-01-01\nid,name,city\n1,\"Zoë\" ,Rome\n2,Li,Lima\n",
            "city,id,name,\nRome,1,\"Zoë\nthe first\",\nLima,2,Li,\n",
        ] {
            for file in saved(text) {
                let read = read(&file, RowFormat::Csv, city).await;
                assert_eq!(read, "1=Rome, 2=Lima", "{}", file.escape_ascii());
            }
        }
        // A tab-separated table in TSV format.
        let read = read(b"\"id\"\t\"city\"\n1\t\"Rome\"\n", RowFormat::Tsv, city).await;
        assert_eq!(read, "1=Rome");
    }

    #[tokio::test]
    async fn a_sheet_with_tabs_is_a_table_unless_its_header_could_be_a_row() {
        let rows = "folder\tD:\\team\\docs\nscreen\t\"27\"\" wide\"\n";
        for header in ["Key\tValue", "\"key\"\t\"value\"", "Settings\t\n\t\nKEY\tVALUE"] {
            for file in saved(&format!("{header}\n{rows}")) {
                let read = read(&file, RowFormat::Tsv, None).await;
                assert_eq!(read, r#"folder=D:\team\docs, screen=27" wide"#, "{header}");
            }
        }
        for (text, result) in [
            ("key\tvalue\na\t1\n", "--key-column key --value value"),
            ("By\tLi\nKey\tValue\na\t1\n", "2 LINE_HEADER"),
            ("\\x6bey\tvalue\n", "key=value"),
            ("a\t1\nkey\tvalue\n", "a=1, key=value"),
        ] {
            for file in saved(text) {
                let read = read(&file, RowFormat::Tsv, None).await;
                assert!(read.contains(result), "{text:?}: {read}");
            }
        }
    }

    #[tokio::test]
    async fn the_parts_of_a_row_are_counted_before_they_are_stored() {
        let commas = ",".repeat(PARTS_MAX + 1);
        for (format, value_type, text, result) in [
            (
                RowFormat::Csv,
                ValueType::Register,
                format!("key,value\na,b{}\n", &commas[..70_000]),
                "LINE_CELLS",
            ),
            (RowFormat::Tsv, ValueType::Set, format!("a\t[{commas}]\n"), "LINE_TOO_LONG"),
            (RowFormat::Jsonl, ValueType::Register, format!("{{{commas}}}\n"), "LINE_TOO_LONG"),
            (
                RowFormat::Jsonl,
                ValueType::Register,
                format!("{{\"key\":1,\"value\":\"{commas}\"}}\n"),
                "ok",
            ),
        ] {
            let source = Source::open(text.as_bytes(), None).await.unwrap();
            let (parser, mut pieces) =
                Parser::open(source, Layout::plain(format, None)).await.unwrap();
            let row = parser.of(value_type).read(&pieces.next().await.unwrap().unwrap());
            assert_eq!(row.err().map_or("ok", |error| error.name()), result, "{format:?}");
        }
    }

    #[tokio::test]
    async fn without_a_value_column_the_whole_row_is_stored() {
        let file = "id,name,\n007,\"Zoë, \"\"1st\"\"\",x\n".as_bytes();
        let row = r#"007={"id":"007","name":"Zoë, \"1st\""}"#;
        assert_eq!(read(file, RowFormat::Csv, Some(("id", None))).await, row);
        let fields = vec![("id".into(), "007".into()), ("name".into(), "Zoë, \"1st\"".into())];
        let map = rows(file, RowFormat::Csv, Some(("id", None)), ValueType::Map).await;
        assert_eq!(map, Ok(vec![("007".into(), Value::Map(fields))]));
    }

    #[tokio::test]
    async fn a_table_error_has_its_line_and_reason() {
        for (text, why) in [
            ("", "the file is empty"),
            (
                "name;city\nZoe;Rome\n",
                r#"line 1: no column is named "id"; the columns are: "name", "city""#,
            ),
            ("By,Li\n\na,b,c\n1,2,3\n", r#"line 3: no column is named "id"; the columns are: "a""#),
            ("\nid,n,n\n1,2,3\n", r#"line 2: two columns are named "n""#),
            ("id,\"n\n1,2\n", "line 1: a quote is opened"),
            ("id,nÿ", "line 1: byte 5 of the line is not valid UTF-8"),
            ("id,n\n1,2\n3\n", "3 LINE_CELLS: expected 2 cells, found 1"),
            ("id,n\n1,2\nTotals\n", "looks like a title"),
            ("People,2024\nid,n\n1,2\n", "line 1 looks like a title, and line 2 like the header"),
            ("id,n\n1,2\nid, n\n", "3 LINE_HEADER"),
            ("id,n\n1,\"Blue\" paint\n", "2 LINE_QUOTE: text follows a closing quote:"),
            ("id,n\n1,\"Open\n2,b\n3,\"Second\n4,d\n", "the row runs on to line 4"),
            ("id,\"n\n1,\"a\"\n2,b\n", "line 1: text follows a closing quote"),
            ("id,n\n1,2,3\n", "2 LINE_CELLS"),
            ("id,n\n1,\"2\n3,4\n", "2 LINE_QUOTE"),
            ("id,n\n1,2\n3,a\rb\n", "3 LINE_CARRIAGE_RETURN"),
            (
                "id,n\n1,\"a\nb\"\n2,3\n1,4\n",
                "5 LINE_KEY_TWICE: duplicate key 1, first seen at line 2",
            ),
        ] {
            // Encode as Latin-1, so that ÿ is invalid UTF-8.
            let file: Vec<u8> = text.chars().map(|c| u8::try_from(c).unwrap()).collect();
            let read = read(&file, RowFormat::Csv, Some(("id", None))).await;
            assert!(read.starts_with("error: ") && read.contains(why), "{text:?}: {read}");
        }
    }

    #[tokio::test]
    async fn suspicious_rows_are_read_with_a_warning() {
        for (format, text, warning) in [
            (RowFormat::Csv, "key,value\na,\n", None),
            (RowFormat::Csv, "key,value\na,\"two\nlines\"\n", None),
            (RowFormat::Csv, "key,value\nkey,value\n", Some(RowWarning::Header)),
            (RowFormat::Csv, "key,value,note\nNorth Europe,,\n", Some(RowWarning::Title)),
            (RowFormat::Csv, "key,value\na,\"Open\nb,two\nc,5\"\n", Some(RowWarning::JoinedRows)),
        ] {
            let source = Source::open(text.as_bytes(), None).await.unwrap();
            let layout = Layout::plain(format, None);
            let (mut parser, mut pieces) = Parser::open(source, layout).await.unwrap();
            assert!(parser.read(&pieces.next().await.unwrap().unwrap()).unwrap().is_some());
            assert_eq!(parser.warning(), warning, "{text:?}");
        }
    }

    #[test]
    fn a_duplicate_is_found_after_millions_of_keys() {
        let lines = (0..3_700_000).map(|line| (line, line)).collect();
        let mut seen = SeenKeys { lines, hash: RandomState::new() };
        assert!(seen.check(b"late", 3_700_000).is_ok());
        assert!(seen.check(b"late", 3_700_001).is_err());
    }

    #[tokio::test]
    async fn an_unclosed_array_is_reported_as_truncated() {
        let read = read(b"[{\"key\":\"a\",\"value\":\"b\"},\n", RowFormat::Jsonl, None).await;
        assert!(read.starts_with("error: 2 LINE_CUT_OFF"), "{read}");
    }
}
