//! Tables as spreadsheets save them: a line of column names, then a row to a line, with quotes around cells
//! that need them. What separates the cells shows in the names.

use std::borrow::Cow;

use bytes::Bytes;
use serde_json::{Map, Value as Json};

use super::cut::{Cell, Cut, Separators};
use super::source::HEAD_BYTES;
use super::{Columns, Damage, Doubt, RowFormat, Value, ValueType, formula};
use crate::message::excerpt;

/// What may separate cells where it is not said.
const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// At most so many lines stand above the names: a title, who made the table and when.
const LINES_ABOVE: usize = 20;

/// How a table is to be read, as its names say it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Table {
    /// Of all columns in their order; empty for one that has none.
    names: Vec<String>,
    key: usize,
    /// `None`: all columns together are the value.
    value: Option<usize>,
    separators: Separators,
    /// Whether the header is spelled as `export` writes it. Only such a table can have escaped formulas.
    is_export: bool,
}

/// A row of a table.
pub(super) struct Row {
    pub(super) key: Bytes,
    pub(super) value: Value,
    pub(super) doubt: Option<Doubt>,
}

/// The line of column names, and where it is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) table: Table,
    /// Where it begins in the file, and where the rows begin.
    pub(super) begins: usize,
    pub(super) ends: usize,
    /// The line after it, from 1.
    pub(super) next_line: u64,
}

/// Why a table cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum NoTable {
    /// There is nothing.
    #[error("it is empty: a table begins with the names of its columns")]
    Empty,
    /// No column has a name that is wanted.
    #[error("line {line}: no column is named {wanted:?}; there are: {}", listed(.names))]
    Missing {
        /// The line.
        line: u64,
        /// The name.
        wanted: String,
        /// The names there are.
        names: Vec<String>,
    },
    /// The wanted columns are below a line that could be a header too.
    #[error(
        "line {line} looks like a title, and line {header} like the header: remove the lines above the header"
    )]
    Title {
        /// The line of the title.
        line: u64,
        /// The line that has the wanted columns.
        header: u64,
    },
    /// The header does not end in the part of the file that is searched for it.
    #[error(
        "line {line} does not end within the first {HEAD_BYTES} bytes, so it is not a header: is this a table?"
    )]
    TooLong {
        /// The line.
        line: u64,
    },
    /// Two columns have a name that must be one's.
    #[error("line {line}: two columns are named {}: rename one of them", quoted(.name))]
    Twice {
        /// The line.
        line: u64,
        /// The name.
        name: String,
    },
    /// A line cannot be read.
    #[error("line {line}: {damage}")]
    Damaged {
        /// The line.
        line: u64,
        /// What is wrong with it.
        damage: Damage,
    },
}

impl Header {
    /// Finds the names in the beginning of a file. `None`: more of it is needed; there is no more if
    /// `is_all`.
    pub(super) fn find(
        head: &[u8],
        is_all: bool,
        columns: &Columns,
        separator: Option<u8>,
        line_end: u8,
    ) -> Option<Result<Self, NoTable>> {
        // Tells a spreadsheet what separates the cells.
        let said = head.strip_prefix(b"sep=").filter(|rest| matches!(rest, [_, b'\r' | b'\n', ..]));
        let said = separator.or(said.map(|rest| rest[0]));
        let mut best = None;
        for separator in said.map_or(SEPARATORS.to_vec(), |separator| vec![separator]) {
            match Self::separated(head, is_all, columns, separator, line_end)? {
                Ok(header) => return Some(Ok(header)),
                Err((width, failure)) => {
                    // What separates the most names is most likely it.
                    if best.as_ref().is_none_or(|(most, _)| width > *most) {
                        best = Some((width, failure));
                    }
                }
            }
        }
        best.map(|(_, failure)| Err(failure))
    }

    /// The same for one separator. A failure comes with how many columns there seem to be.
    fn separated(
        head: &[u8],
        is_all: bool,
        columns: &Columns,
        separator: u8,
        line_end: u8,
    ) -> Option<Result<Self, (usize, NoTable)>> {
        let mut cut = Cut::table(Separators { separator, is_spaced: false }, line_end);
        let (mut begins, mut line) = (0, 1);
        let mut failure = (0, NoTable::Empty);
        for _ in 0..LINES_ABOVE {
            let step = cut.step(&head[begins..]);
            if step.ends.is_none() && !is_all {
                return None;
            }
            let row = &head[begins..begins + step.taken];
            if row.is_empty() && step.ends.is_none() {
                break;
            }
            // A line of several cells is the header, unless a wider line with the wanted columns follows.
            let has_header = failure.0 > 1;
            let fail =
                |failure, width, why| Some(Err(if has_header { failure } else { (width, why) }));
            if step.ends.is_none() && cut.ends_open() {
                // A quote is seen as one only if what is before it separates cells.
                return fail(failure, 2, NoTable::Damaged { line, damage: Damage::QuoteOpen });
            }
            if step.ends.is_none() && head.len() >= HEAD_BYTES {
                return fail(failure, 0, NoTable::TooLong { line });
            }
            let ends = begins + step.taken + usize::from(step.ends.is_some());
            let next_line = line + step.taken_lines + 1;
            let (names, separators) = match names(row, separator) {
                Ok(names) => names,
                Err(damage) => return fail(failure, 0, NoTable::Damaged { line, damage }),
            };
            let width = names.iter().filter(|name| !name.is_empty()).count();
            match (Table::new(row, names, separators, columns, line), &failure) {
                (Ok(_), (most, NoTable::Missing { line: title, .. }))
                    if has_header && width <= *most =>
                {
                    return Some(Err((*most, NoTable::Title { line: *title, header: line })));
                }
                (Ok(table), _) if table.has_stray_quote(row) => {
                    let damage = Damage::StrayQuote { last: None };
                    return fail(failure, width, NoTable::Damaged { line, damage });
                }
                (Ok(table), _) => return Some(Ok(Self { table, begins, ends, next_line })),
                (Err(twice @ NoTable::Twice { .. }), _) => return fail(failure, width, twice),
                (Err(missing), _) if !has_header && width > failure.0 => failure = (width, missing),
                (Err(_), _) => {}
            }
            (begins, line) = (ends, next_line);
        }
        Some(Err(failure))
    }
}

impl Table {
    fn new(
        header: &[u8],
        names: Vec<String>,
        separators: Separators,
        columns: &Columns,
        line: u64,
    ) -> Result<Self, NoTable> {
        let key = find(&names, &columns.key, line)?;
        let value = columns.value.as_ref().map(|name| find(&names, name, line)).transpose()?;
        if value.is_none() {
            names
                .iter()
                .filter(|name| !name.is_empty())
                .try_for_each(|name| find(&names, name, line).map(drop))?;
        }
        let is_export = header.trim_ascii_end() == RowFormat::Csv.above().trim_ascii_end();
        Ok(Self { names, key, value, separators, is_export })
    }

    /// How its rows are told apart.
    pub(super) fn cut(&self, line_end: u8) -> Cut {
        Cut::table(self.separators, line_end)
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

    /// The row on a line; `None` if nothing is in its cells. Spaces are something if they are in quotes.
    /// `ends_in_cr`: the line ended in CR LF, and the header did not.
    pub(super) fn read(
        &self,
        line: &[u8],
        ends_in_cr: bool,
        value_type: ValueType,
    ) -> Result<Option<Row>, Damage> {
        super::text(line, RowFormat::Csv)?;
        let cells = cells(line, self.separators)?;
        let is_quoted = line.contains(&b'"');
        let is_blank = |cell: &[u8]| cell.is_empty() || !is_quoted && cell.trim_ascii().is_empty();
        if cells.iter().all(is_blank) {
            return Ok(None);
        }
        let surplus = cells.iter().skip(self.names.len()).any(|cell| !cell.is_empty());
        if cells.len() < self.names.len() || surplus {
            return Err(Damage::Cells { found: cells.len(), columns: self.names.len() });
        }
        let mut cells: Vec<&[u8]> = cells.iter().take(self.names.len()).collect();
        let doubt = self.doubt(line, &cells);
        if self.is_export {
            formula::restore(line, ends_in_cr, &mut cells);
        } else if doubt == Some(Doubt::Header) {
            return Err(Damage::RepeatedHeader);
        }
        let cell = |column: usize| Bytes::copy_from_slice(cells[column]);
        let value = match self.value {
            Some(column) => Value::from_cell(value_type, cell(column))?,
            None => {
                let named = self.names.iter().enumerate().filter(|(_, name)| !name.is_empty());
                whole(named.map(|(column, name)| (name.as_str(), cell(column))), value_type)
            }
        };
        Ok(Some(Row { key: cell(self.key), value, doubt }))
    }

    /// Why a row looks like a mistake, if it does. It has a cell for each column.
    fn doubt(&self, line: &[u8], cells: &[&[u8]]) -> Option<Doubt> {
        if cells.iter().zip(&self.names).all(|(cell, name)| cell.trim_ascii() == name.as_bytes()) {
            return Some(Doubt::Header);
        }
        let (first, others) = cells.split_first()?;
        let is_words = first.contains(&b' ') || !first.iter().any(u8::is_ascii_digit);
        if others.len() > 1 && others.iter().all(|cell| cell.is_empty()) && is_words {
            return Some(Doubt::Title);
        }
        let is_row = |part: &[u8]| {
            part.iter().filter(|byte| **byte == self.separators.separator).count() == others.len()
        };
        let is_joined = line.contains(&b'\n') && line.split(|byte| *byte == b'\n').all(is_row);
        (is_joined && !others.is_empty()).then_some(Doubt::JoinedRows)
    }
}

/// A whole row as a value: a map has its fields, a register is a JSON object of texts.
fn whole<'a>(cells: impl Iterator<Item = (&'a str, Bytes)>, value_type: ValueType) -> Value {
    if value_type == ValueType::Map {
        return Value::Map(
            cells.map(|(name, cell)| (Bytes::copy_from_slice(name.as_bytes()), cell)).collect(),
        );
    }
    let text = |cell: &Bytes| Json::String(String::from_utf8_lossy(cell).into_owned());
    let object: Map<String, Json> =
        cells.map(|(name, cell)| (name.to_string(), text(&cell))).collect();
    Value::Register(Json::Object(object).to_string().into())
}

/// The column of this name; if there is none, the one whose name differs only in capitals.
fn find(names: &[String], wanted: &str, line: u64) -> Result<usize, NoTable> {
    let same = |name: &&String| **name == wanted;
    let alike = |name: &&String| name.to_lowercase() == wanted.to_lowercase();
    let found: Vec<&String> = match names.iter().any(|name| name == wanted) {
        true => names.iter().filter(same).collect(),
        false => names.iter().filter(alike).collect(),
    };
    match found[..] {
        [one] => Ok(names.iter().position(|name| name == one).unwrap_or_default()),
        [] => {
            let names = names.iter().filter(|name| !name.is_empty()).cloned().collect();
            Err(NoTable::Missing { line, wanted: wanted.to_string(), names })
        }
        [first, ..] => Err(NoTable::Twice { line, name: first.clone() }),
    }
}

/// Names in a sentence; of very many, the first.
fn listed(names: &[String]) -> String {
    names.iter().take(30).map(|name| quoted(name)).collect::<Vec<_>>().join(", ")
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", excerpt(name.as_bytes()))
}

/// The names on a line, without spaces around them, and whether a space follows each separator.
fn names(line: &[u8], separator: u8) -> Result<(Vec<String>, Separators), Damage> {
    super::text(line, RowFormat::Csv)?;
    let plain = Separators { separator, is_spaced: false };
    let mut found = cells(line, plain)?;
    let is_spaced = found.len() > 1 && found.iter().skip(1).all(|cell| cell.starts_with(b" "));
    let separators = Separators { separator, is_spaced };
    if is_spaced {
        found = cells(line, separators)?;
    }
    let name = |cell: &[u8]| String::from_utf8_lossy(cell).trim().to_string();
    Ok((found.iter().map(name).collect(), separators))
}

/// The cells on a line.
fn cells(line: &[u8], separators: Separators) -> Result<csv::ByteRecord, Damage> {
    let line = if separators.is_spaced { unspaced(line, separators) } else { Cow::Borrowed(line) };
    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(separators.separator)
        .buffer_capacity(line.len().clamp(64, 8 << 10))
        .from_reader(&*line);
    let (mut cells, mut rest) = (csv::ByteRecord::new(), csv::ByteRecord::new());
    // A slice can be read, and rows may have any number of cells.
    let mut read = |record: &mut csv::ByteRecord| reader.read_byte_record(record).unwrap_or(false);
    read(&mut cells);
    // For the reader a carriage return ends a row.
    if read(&mut rest) {
        return Err(Damage::CarriageReturn);
    }
    Ok(cells)
}

/// The line without the spaces that follow separators.
fn unspaced(line: &[u8], separators: Separators) -> Cow<'_, [u8]> {
    let mut cell = Cell::Begins;
    let keeps = |byte: &u8| {
        let before = cell;
        cell = cell.after(*byte, separators);
        !(before == Cell::Begins && cell == Cell::Begins && *byte == b' ')
    };
    line.iter().copied().filter(keeps).collect::<Vec<u8>>().into()
}
