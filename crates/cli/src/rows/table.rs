//! Parses tables as spreadsheets save them: a header, then one row per line, with quoted cells where
//! necessary. The separator is detected from the header.

use std::borrow::Cow;

use bytes::Bytes;
use serde_json::{Map, Value as Json};

use super::formula::Apostrophes;
use super::source::HEAD_BYTES;
use super::splitter::{Cell, Separators, Splitter};
use super::{
    Cells, Columns, Dump, EXPIRES_AT, KEY_JOINER, RowError, RowFormat, RowWarning, Value,
    ValueType, postgres,
};
use crate::message::excerpt;

/// The separators to try if none is given.
pub(super) const SEPARATORS: [u8; 4] = *b",;\t|";

/// The number of lines that are searched for the header. A title, an author or a date may precede it.
pub(super) const HEADER_SEARCH_LINES: usize = 20;

/// The number of rows that select the separator with `--columns` and `--short-rows`. The first one may have none.
const SHORT_ROWS_COMPARED: usize = 20;

/// The layout of a table, as detected from its header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Table {
    /// The column names in order; empty for an unnamed column.
    names: Vec<String>,
    /// The columns that form the key.
    key: Vec<usize>,
    /// `None`: the whole row is the value.
    value: Option<usize>,
    expiry: Option<usize>,
    separators: Separators,
    /// Whether the header is spelled as `export` writes it, or as 0.6.0 did.
    is_export: bool,
    apostrophes: Apostrophes,
    /// Whether to reject a row that has another meaning in the text format of PostgreSQL.
    may_be_postgres: bool,
    /// PostgreSQL's text format never has such a header.
    has_quoted_header: bool,
    /// Whether missing cells at the end of a row are empty.
    allows_short_rows: bool,
}

/// A row of a table.
pub(super) struct Row {
    pub(super) cells: Cells,
    pub(super) warning: Option<RowWarning>,
}

/// The header of a table, and its position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) table: Table,
    /// The byte offsets of the header and of the first row.
    pub(super) begins: usize,
    pub(super) ends: usize,
    /// The number of the line after the header, from 1.
    pub(super) next_line: u64,
}

/// The reason why a table has no usable header.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum HeaderError {
    /// The file is empty.
    #[error("the file is empty: a table must start with a header")]
    Empty,
    /// A required column is missing.
    #[error("line {line}: no column is named {wanted:?}; the columns are: {}", listed(.names.iter().map(String::as_str)))]
    Missing {
        line: u64,
        wanted: String,
        /// The columns of the table; empty for an unnamed column.
        names: Vec<String>,
    },
    /// The required columns are below a line that could also be a header.
    #[error(
        "line {line} looks like a title, and line {header} like the header: remove the lines above the header"
    )]
    Title {
        /// The line of the title.
        line: u64,
        /// The line that has the required columns.
        header: u64,
    },
    /// A TSV file begins with `key`, `value`, which an export of 0.6.0 can have as a row.
    #[error(
        "the row key<TAB>value is either a header or data: for a header, pass --key-column key --value value; for \
         a key, write it as \\x6bey"
    )]
    RowOrHeader,
    /// A TSV file without the columns `key` and `value` begins with a line that may be a title.
    #[error(
        "line {line} looks like a title: if line {next} is a header, select the key column with --key-column; \
         otherwise remove the title and the blank lines, and write each row as KEY<TAB>VALUE"
    )]
    TitleOrRow { line: u64, next: u64 },
    /// The header does not end in the part of the file that is searched for it.
    #[error(
        "line {line} does not end within the first {HEAD_BYTES} bytes, so it is not a header: check that the file is \
         a table, or name its columns with --columns"
    )]
    TooLong { line: u64 },
    /// A required name belongs to two columns.
    #[error("line {line}: two columns are named {}: rename one of them", quoted(.name))]
    Duplicate { line: u64, name: String },
    /// The file has more than the rows of one table.
    #[error(
        "it looks like a script or an archive of pg_dump: save one table with psql's `\\copy TABLE to FILE`, or keep \
         only the lines between its COPY and \\., and name the columns with --columns"
    )]
    PgDump,
    /// A line is malformed.
    #[error("line {line}: {error}")]
    Malformed { line: u64, error: RowError },
}

impl Header {
    /// Finds the header at the start of a file. Returns `None` if it needs more input; `is_all` means that
    /// there is no more. `head` starts at the line `first_line`.
    pub(super) fn find(
        head: &[u8],
        is_all: bool,
        columns: &Columns,
        separator: Option<u8>,
        dump: &Dump,
        line_end: u8,
        first_line: u64,
    ) -> Option<Result<Self, HeaderError>> {
        if dump.postgres_text {
            let separator = separator.unwrap_or(b'\t');
            return (is_all || head.contains(&line_end))
                .then(|| postgres::header(head, columns, &dump.columns, separator, line_end));
        }
        if !dump.columns.is_empty() {
            let count =
                if dump.short_rows && separator.is_none() { SHORT_ROWS_COMPARED } else { 1 };
            let lines = || Splitter::lines(line_end).skipping(dump.comment);
            let has_rows = is_all || complete_rows(head, lines()).nth(count - 1).is_some();
            return has_rows.then(|| {
                // The last line may lack its ending.
                let head = [head, &[line_end]].concat();
                let rows: Vec<_> = complete_rows(&head, lines()).take(count).collect();
                Self::given(&rows, columns, separator, dump, first_line)
            });
        }
        // Spreadsheets accept a first line `sep=X` that names the separator.
        let given =
            head.strip_prefix(b"sep=").filter(|rest| matches!(rest, [_, b'\r' | b'\n', ..]));
        let given = separator.or(given.map(|rest| rest[0]));
        let mut best = None;
        for separator in given.map_or(SEPARATORS.to_vec(), |separator| vec![separator]) {
            let plain = Separators { separator, is_spaced: false, has_escapes: false };
            let splitter = Splitter::table(plain, line_end).skipping(dump.comment);
            match Self::separated(head, is_all, columns, separator, splitter, first_line)? {
                Ok(mut header) => {
                    header.table.follow(dump);
                    return Some(Ok(header));
                }
                Err((width, failure)) => {
                    // The separator that gives the most columns is the most likely one.
                    if best.as_ref().is_none_or(|(most, _)| width > *most) {
                        best = Some((width, failure));
                    }
                }
            }
        }
        best.map(|(_, failure)| Err(failure))
    }

    /// The header of `--columns`. The separator is the one that gives the first `rows` the nearest number of cells.
    fn given(
        rows: &[&[u8]],
        columns: &Columns,
        separator: Option<u8>,
        dump: &Dump,
        first_line: u64,
    ) -> Result<Self, HeaderError> {
        let has_escapes = dump.backslash_escapes;
        let separators = |separator| Separators { separator, is_spaced: false, has_escapes };
        let misfit = |separator: &u8| {
            let found = rows.iter().map(|row| cells(row, separators(*separator)));
            found
                .map(|found| {
                    found.map_or(usize::MAX, |cells| cells.len().abs_diff(dump.columns.len()))
                })
                .fold(0, usize::saturating_add)
        };
        let separator = separator.or_else(|| SEPARATORS.into_iter().min_by_key(misfit));
        let names = dump.columns.iter().map(|name| name.trim().to_string()).collect();
        let mut table = Table::new(b"", names, separators(separator.unwrap_or(b',')), columns, 1)?;
        table.follow(dump);
        Ok(Self { table, begins: 0, ends: 0, next_line: first_line })
    }

    /// Finds the header for one separator. An error comes with the apparent number of columns.
    fn separated(
        head: &[u8],
        is_all: bool,
        columns: &Columns,
        separator: u8,
        mut splitter: Splitter,
        first_line: u64,
    ) -> Option<Result<Self, (usize, HeaderError)>> {
        let (mut begins, mut line) = (0, first_line);
        let (mut failure, mut follows_blank) = ((0, HeaderError::Empty), false);
        for _ in 0..HEADER_SEARCH_LINES {
            let step = splitter.step(&head[begins..]);
            if step.ends.is_none() && !is_all {
                return None;
            }
            (begins, line) = (begins + step.skipped, line + step.skipped_lines);
            let row = &head[begins..begins + step.taken];
            if row.is_empty() && step.ends.is_none() {
                break;
            }
            // A line of several cells is the header, unless a wider line with the wanted columns follows. After a
            // blank line, either of the two suffices.
            let has_header = failure.0 > 1;
            let fail =
                |failure, width, why| Some(Err(if has_header { failure } else { (width, why) }));
            if step.ends.is_none() && splitter.ends_open() {
                // A quote is recognized only at the start of a cell, so this separator is probably right.
                return fail(
                    failure,
                    2,
                    HeaderError::Malformed { line, error: RowError::QuoteOpen },
                );
            }
            if step.ends.is_none() && head.len() >= HEAD_BYTES {
                return fail(failure, 0, HeaderError::TooLong { line });
            }
            let ends = begins + step.taken + usize::from(step.ends.is_some());
            let next_line = line + step.taken_lines + 1;
            let (names, separators) = match names(row, separator) {
                Ok(names) => names,
                Err(error) => return fail(failure, 0, HeaderError::Malformed { line, error }),
            };
            let width = names.iter().filter(|name| !name.is_empty()).count();
            match (Table::new(row, names, separators, columns, line), &failure) {
                (Ok(_), (most, HeaderError::Missing { line: title, .. }))
                    if has_header && width <= *most && !follows_blank =>
                {
                    return Some(Err((*most, HeaderError::Title { line: *title, header: line })));
                }
                (Ok(table), _) if table.has_stray_quote(row) => {
                    let error = RowError::StrayQuote { last: None };
                    return fail(failure, width, HeaderError::Malformed { line, error });
                }
                (Ok(table), _) => return Some(Ok(Self { table, begins, ends, next_line })),
                (Err(twice @ HeaderError::Duplicate { .. }), _) => {
                    return fail(failure, width, twice);
                }
                (Err(missing), _) if (!has_header || follows_blank) && width > failure.0 => {
                    failure = (width, missing)
                }
                (Err(_), _) => {}
            }
            (begins, line, follows_blank) = (ends, next_line, width == 0);
        }
        Some(Err(failure))
    }
}

impl Table {
    pub(super) fn new(
        header: &[u8],
        names: Vec<String>,
        separators: Separators,
        columns: &Columns,
        line: u64,
    ) -> Result<Self, HeaderError> {
        let key = match find(&names, &columns.key, line) {
            Err(HeaderError::Missing { .. }) => columns
                .key
                .split(',')
                .map(|name| find(&names, name, line))
                .collect::<Result<_, _>>()?,
            found => vec![found?],
        };
        let value = columns.value.as_ref().map(|name| find(&names, name, line)).transpose()?;
        if value.is_none() {
            names
                .iter()
                .filter(|name| !name.is_empty())
                .try_for_each(|name| find(&names, name, line).map(drop))?;
        }
        // A header that someone has tidied to "Expires at" must not lose the expiries.
        let spelled: Vec<String> = names.iter().map(|name| name.replace([' ', '-'], "_")).collect();
        let expiry = match columns.have_expiry().then(|| find(&spelled, EXPIRES_AT, line)) {
            None | Some(Err(HeaderError::Missing { .. })) => None,
            found => found.transpose()?,
        };
        let apostrophes = Apostrophes::of_header(header);
        Ok(Self {
            names,
            key,
            value,
            expiry,
            separators,
            is_export: apostrophes != Apostrophes::Data,
            apostrophes,
            may_be_postgres: apostrophes == Apostrophes::Data,
            has_quoted_header: header.starts_with(b"\""),
            allows_short_rows: false,
        })
    }

    fn follow(&mut self, dump: &Dump) {
        self.allows_short_rows = dump.short_rows;
        self.separators.has_escapes = dump.backslash_escapes;
        self.may_be_postgres &= !dump.no_postgres_text;
        if dump.keep_apostrophes {
            self.apostrophes = Apostrophes::Data;
        }
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    pub(super) fn separator(&self) -> u8 {
        self.separators.separator
    }

    /// A splitter for the rows of this table.
    pub(super) fn splitter(&self, line_end: u8) -> Splitter {
        Splitter::table(self.separators, line_end)
    }

    /// Searches the first rows for one that decides the meaning of apostrophes. Returns `None` if it finds none.
    pub(super) fn decide_apostrophes(
        &mut self,
        head: &[u8],
        is_all: bool,
        comment: Option<u8>,
        line_end: u8,
    ) -> Option<()> {
        let mut head = head[..head.len().min(HEAD_BYTES)].to_vec();
        if is_all && head.len() < HEAD_BYTES {
            // The last line may lack its ending.
            head.push(line_end);
        }
        let mut rows = complete_rows(&head, self.splitter(line_end).skipping(comment));
        while self.apostrophes == Apostrophes::Undecided {
            let row = rows.next()?;
            let found = cells(row, self.separators).unwrap_or_default();
            self.apostrophes = self.apostrophes.after(row, &found.iter().collect::<Vec<_>>());
        }
        Some(())
    }

    /// Whether text follows the closing quote of a cell. The `csv` crate accepts that and drops the quotes, so an
    /// unclosed quote would swallow all rows up to the next one.
    pub(super) fn has_stray_quote(&self, line: &[u8]) -> bool {
        let (mut cell, mut is_closed) = (Cell::Begins, false);
        line.iter().any(|byte| {
            let next = cell.after(*byte, self.separators);
            is_closed = next == Cell::Plain && (is_closed || cell == Cell::Quote);
            cell = next;
            is_closed && !byte.is_ascii_whitespace()
        })
    }

    /// Whether an unquoted cell has a backslash before a quote.
    fn has_escaped_quote(&self, line: &[u8]) -> bool {
        let mut cell = Cell::Begins;
        line.windows(2).any(|pair| {
            cell = cell.after(pair[0], self.separators);
            cell == Cell::Plain && pair == b"\\\""
        })
    }

    /// Rejects a row that looks like the text format of PostgreSQL, in which it would have other values.
    fn check_format(&self, line: &[u8]) -> Result<(), RowError> {
        if !self.may_be_postgres {
            return Ok(());
        }
        let separator = self.separator();
        // With another separator, a backslash is usually data.
        let has_tabs =
            separator == b'\t' && !self.separators.has_escapes && !self.has_quoted_header;
        if postgres::has_escapes(line, separator)
            && (has_tabs || postgres::has_null(line, separator))
        {
            return Err(if has_tabs { RowError::TextOrEscape } else { RowError::TextOrNull });
        }
        if has_tabs && has_needless_quotes(line) {
            return Err(RowError::TextOrQuotes);
        }
        Ok(())
    }

    /// Counts the cells before they are stored, because a bad line can have millions. No header has that many.
    fn check_width(&self, line: &[u8]) -> Result<(), RowError> {
        if line.len() <= HEAD_BYTES {
            return Ok(());
        }
        let mut cell = Cell::Begins;
        let ends_cell = |byte: &&u8| {
            cell = cell.after(**byte, self.separators);
            cell == Cell::Begins && **byte == self.separator()
        };
        match 1 + line.iter().filter(ends_cell).count() {
            found if found > HEAD_BYTES => {
                Err(RowError::Cells { found, columns: self.names.len() })
            }
            _ => Ok(()),
        }
    }

    /// Parses a row. Returns `None` if all cells are blank; quoted spaces are not blank. `ends_in_cr`: the
    /// line ended in CR LF, and the header did not.
    pub(super) fn read(
        &mut self,
        line: &[u8],
        ends_in_cr: bool,
        value_type: ValueType,
    ) -> Result<Option<Row>, RowError> {
        super::text(line, RowFormat::Csv)?;
        self.check_width(line)?;
        let cells = cells(line, self.separators)?;
        let is_quoted = line.contains(&b'"');
        let is_blank = |cell: &[u8]| cell.is_empty() || !is_quoted && cell.trim_ascii().is_empty();
        if cells.iter().all(is_blank) {
            return Ok(None);
        }
        let surplus = cells.iter().skip(self.names.len()).any(|cell| !cell.is_empty());
        if (cells.len() < self.names.len() && !self.allows_short_rows) || surplus {
            return Err(RowError::Cells { found: cells.len(), columns: self.names.len() });
        }
        if let Some(column) = self.key.iter().find(|column| **column >= cells.len()) {
            return Err(RowError::NoKeyCell { name: quoted(&self.names[*column]) });
        }
        let mut cells: Vec<&[u8]> = cells.iter().take(self.names.len()).collect();
        cells.resize(self.names.len(), b"");
        let warning = self.warning(line, &cells);
        // An export can have the row `key,value`, but never with the quotes of its header.
        if warning == Some(RowWarning::Header)
            && (!self.is_export || Apostrophes::of_header(line) == Apostrophes::Escapes)
        {
            return Err(RowError::RepeatedHeader);
        }
        self.check_format(line)?;
        let warning = self.apostrophes.unmark(line, ends_in_cr, &mut cells)?.or(warning);
        let texts: Vec<_> = cells.into_iter().map(|cell| self.apostrophes.unescape(cell)).collect();
        let cells = self.select(|column| Some(&texts[column][..]), value_type)?;
        Ok(Some(Row { cells, warning }))
    }

    /// Selects the key, the value and the expiry of a row. `cell` returns the text in a column, or `None` for NULL.
    pub(super) fn select<'a>(
        &self,
        cell: impl Fn(usize) -> Option<&'a [u8]>,
        value_type: ValueType,
    ) -> Result<Cells, RowError> {
        let required = |column: usize| {
            cell(column).ok_or_else(|| RowError::Null { name: quoted(&self.names[column]) })
        };
        let key = self.key.iter().map(|column| required(*column)).collect::<Result<Vec<_>, _>>()?;
        let value = match self.value {
            Some(column) => {
                Value::from_cell(value_type, Bytes::copy_from_slice(required(column)?))?
            }
            None => {
                let named = self.names.iter().enumerate().filter(|(_, name)| !name.is_empty());
                whole(named.map(|(column, name)| (name.as_str(), cell(column))), value_type)
            }
        };
        let expiry = self.expiry.and_then(cell).map(Bytes::copy_from_slice);
        Ok((key.join(&KEY_JOINER).into(), value, expiry))
    }

    /// The warning for a row that looks like a mistake. `cells` has one cell per column.
    fn warning(&self, line: &[u8], cells: &[&[u8]]) -> Option<RowWarning> {
        if cells.iter().zip(&self.names).all(|(cell, name)| cell.trim_ascii() == name.as_bytes()) {
            return Some(RowWarning::Header);
        }
        let separator = self.separator();
        if cells.iter().any(|cell| cell.contains(&b'\\')) {
            if self.separators.has_escapes {
                return Some(RowWarning::Backslash);
            }
            if self.has_escaped_quote(line) {
                return Some(RowWarning::EscapedQuote);
            }
        }
        let (first, others) = cells.split_first()?;
        let is_words = first.contains(&b' ') || !first.iter().any(u8::is_ascii_digit);
        // An export can have an empty value without an expiry.
        if !self.is_export
            && others.len() > 1
            && others.iter().all(|cell| cell.is_empty())
            && is_words
        {
            return Some(RowWarning::Title);
        }
        let is_row =
            |part: &[u8]| part.iter().filter(|byte| **byte == separator).count() == others.len();
        let is_joined = line.contains(&b'\n') && line.split(|byte| *byte == b'\n').all(is_row);
        (is_joined && !others.is_empty()).then_some(RowWarning::JoinedRows)
    }
}

/// Whether a cell between tabs has quotes that it does not need, while another cell has none. Excel also quotes a
/// cell that has the list separator of its locale.
fn has_needless_quotes(line: &[u8]) -> bool {
    let cells = || line.split(|byte| *byte == b'\t');
    let is_plain = |text: &[u8]| !text.iter().any(|byte| b"\"\r\n".contains(byte));
    let needs_none = |text: &[u8]| is_plain(text) && !text.iter().any(|byte| b",;".contains(byte));
    cells().any(|cell| matches!(cell, [b'"', text @ .., b'"'] if needs_none(text)))
        && cells().any(is_plain)
}

/// Converts a whole row to a value: the fields of a map, or a JSON object of strings for a register. NULL becomes
/// `null` in the object, and no field in the map.
fn whole<'a, 'b>(
    cells: impl Iterator<Item = (&'a str, Option<&'b [u8]>)>,
    value_type: ValueType,
) -> Value {
    if value_type == ValueType::Map {
        let copy = Bytes::copy_from_slice;
        return Value::Map(
            cells.filter_map(|(name, cell)| Some((copy(name.as_bytes()), copy(cell?)))).collect(),
        );
    }
    let text = |cell: &[u8]| Json::String(String::from_utf8_lossy(cell).into_owned());
    let object: Map<String, Json> =
        cells.map(|(name, cell)| (name.to_string(), cell.map_or(Json::Null, text))).collect();
    Value::Register(Json::Object(object).to_string().into())
}

/// Finds a column by its exact name, or else ignoring case.
fn find(names: &[String], wanted: &str, line: u64) -> Result<usize, HeaderError> {
    let same = |name: &&String| **name == wanted;
    let alike = |name: &&String| name.to_lowercase() == wanted.to_lowercase();
    let found: Vec<&String> = match names.iter().any(|name| name == wanted) {
        true => names.iter().filter(same).collect(),
        false => names.iter().filter(alike).collect(),
    };
    match found[..] {
        [one] => Ok(names.iter().position(|name| name == one).unwrap_or_default()),
        [] => Err(HeaderError::Missing { line, wanted: wanted.to_string(), names: names.to_vec() }),
        [first, ..] => Err(HeaderError::Duplicate { line, name: first.clone() }),
    }
}

/// Formats the first 30 names for an error message.
pub(super) fn listed<'a>(names: impl Iterator<Item = &'a str>) -> String {
    names.filter(|name| !name.is_empty()).take(30).map(quoted).collect::<Vec<_>>().join(", ")
}

pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", excerpt(name.as_bytes()))
}

/// Parses the trimmed column names, and detects whether a space follows each separator.
fn names(line: &[u8], separator: u8) -> Result<(Vec<String>, Separators), RowError> {
    super::text(line, RowFormat::Csv)?;
    let plain = Separators { separator, is_spaced: false, has_escapes: false };
    let mut found = cells(line, plain)?;
    let is_spaced = found.len() > 1 && found.iter().skip(1).all(|cell| cell.starts_with(b" "));
    let separators = Separators { is_spaced, ..plain };
    if is_spaced {
        found = cells(line, separators)?;
    }
    let name = |cell: &[u8]| String::from_utf8_lossy(cell).trim().to_string();
    Ok((found.iter().map(name).collect(), separators))
}

/// The rows that end within `head`, except blank ones.
pub(super) fn complete_rows(
    mut head: &[u8],
    mut splitter: Splitter,
) -> impl Iterator<Item = &[u8]> {
    let rows = std::iter::from_fn(move || {
        let step = splitter.step(head);
        step.ends?;
        let (row, rest) = head[step.skipped..].split_at(step.taken);
        head = &rest[1..];
        Some(row)
    });
    rows.filter(|row| !row.trim_ascii().is_empty())
}

/// Splits a line into cells.
pub(super) fn cells(line: &[u8], separators: Separators) -> Result<csv::ByteRecord, RowError> {
    let line = if separators.is_spaced { unspaced(line, separators) } else { Cow::Borrowed(line) };
    if separators.has_escapes {
        return Ok(unescaped_cells(&line, separators));
    }
    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(separators.separator)
        .buffer_capacity(line.len().clamp(64, 8 << 10))
        .from_reader(&*line);
    let (mut cells, mut rest) = (csv::ByteRecord::new(), csv::ByteRecord::new());
    // This cannot fail: the input is a slice, and rows may have any number of cells.
    let mut read = |record: &mut csv::ByteRecord| reader.read_byte_record(record).unwrap_or(false);
    read(&mut cells);
    // The reader treats a carriage return as the end of a row.
    if read(&mut rest) {
        return Err(RowError::CarriageReturn);
    }
    Ok(cells)
}

/// Splits a line with backslash escapes into cells. The `csv` crate knows escapes only in quoted cells.
pub(super) fn unescaped_cells(line: &[u8], separators: Separators) -> csv::ByteRecord {
    let (mut cells, mut text) = (csv::ByteRecord::new(), Vec::new());
    let mut cell = Cell::Begins;
    let mut bytes = line.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        let before = cell;
        cell = cell.after(byte, separators);
        if let Some(escaped) = bytes.next_if(|next| byte == b'\\' && matches!(next, b'"' | b'\\')) {
            cell = cell.after(escaped, separators);
            text.push(escaped);
            continue;
        }
        match (before, cell) {
            (_, Cell::Begins) => cells.push_field(&std::mem::take(&mut text)),
            (Cell::Begins, Cell::Quoted) | (_, Cell::Quote) => {}
            _ => text.push(byte),
        }
    }
    cells.push_field(&text);
    cells
}

/// Removes the spaces that follow separators.
fn unspaced(line: &[u8], separators: Separators) -> Cow<'_, [u8]> {
    let mut cell = Cell::Begins;
    let keeps = |byte: &u8| {
        let before = cell;
        cell = cell.after(*byte, separators);
        !(before == Cell::Begins && cell == Cell::Begins && *byte == b' ')
    };
    line.iter().copied().filter(keeps).collect::<Vec<u8>>().into()
}
