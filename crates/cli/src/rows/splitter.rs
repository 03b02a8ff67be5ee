//! Finds the boundaries between rows.
//!
//! ```text
//!   lines   one row per line
//!   table   one row per line, except for newlines in quoted cells
//!   items   JSON objects, in an array or in sequence, each over any number of lines
//!   members the members of JSON objects
//! ```

use super::envelope::{Envelope, Found};
use super::members;

/// Finds the ends of rows in text that arrives in chunks.
#[derive(Clone, Debug)]
pub(crate) struct Splitter {
    kind: Kind,
    /// The byte that ends a line: `\n`, or `\r` in classic Mac OS files.
    line_end: u8,
    /// The first byte of the lines to skip. Inside a row, as in a quoted cell, such a line is data.
    comment: Option<u8>,
    place: Place,
}

/// The scanner's state relative to rows and comments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    LineStart,
    Comment,
    Row,
}

#[derive(Clone, Debug)]
enum Kind {
    Lines,
    Table { separators: Separators, cell: Cell },
    Items { item: Item, in_array: bool, envelope: Option<Envelope> },
    Members(members::Scanner),
}

/// The cell separator of a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Separators {
    /// An ASCII byte.
    pub separator: u8,
    /// Whether spaces after the separator are skipped, as in hand-written files.
    pub is_spaced: bool,
    /// Whether a backslash escapes a quote or a backslash.
    pub has_escapes: bool,
}

/// The scanner's state within a cell. As in the `csv` crate, a quote is special only at the start of a cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cell {
    Begins,
    Plain,
    Quoted,
    /// After a quote in a quoted cell. It closes the cell unless another quote follows.
    Quote,
    /// After an escaping backslash in a quoted cell.
    Escape,
}

impl Cell {
    fn is_quoted(self) -> bool {
        matches!(self, Self::Quoted | Self::Escape)
    }

    /// The state after `byte`, which must not be an unquoted line ending.
    pub(super) fn after(self, byte: u8, separators: Separators) -> Self {
        match (self, byte) {
            (Self::Begins | Self::Quote, b'"') => Self::Quoted,
            (Self::Quoted, b'"') => Self::Quote,
            (Self::Quoted, b'\\') if separators.has_escapes => Self::Escape,
            (Self::Quoted | Self::Escape, _) => Self::Quoted,
            (_, byte) if byte == separators.separator => Self::Begins,
            (Self::Begins, b' ') if separators.is_spaced => Self::Begins,
            _ => Self::Plain,
        }
    }
}

/// The scanner's state within JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Item {
    Between,
    /// Inside an object or an array, at this depth.
    Inside {
        depth: u32,
        text: Text,
    },
    /// Inside any other value, which cannot be a row.
    Other,
}

/// The scanner's state relative to a JSON string, in which brackets do not count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Text {
    Outside,
    Inside,
    /// After a backslash.
    Escape,
}

impl Text {
    pub(super) fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::Outside, b'"') | (Self::Escape, _) => Self::Inside,
            (Self::Inside, b'\\') => Self::Escape,
            (Self::Inside, b'"') => Self::Outside,
            (state, _) => state,
        }
    }
}

/// The result of scanning one chunk for the current row.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Step {
    /// The bytes skipped before the row, and the line endings among them.
    pub(super) skipped: usize,
    pub(super) skipped_lines: u64,
    /// The bytes that belong to the row, and the line endings among them.
    pub(super) taken: usize,
    pub(super) taken_lines: u64,
    /// Set if the row ends in this chunk. A terminating line ending follows the row, and is not part of it.
    pub(super) ends: Option<EndedBy>,
}

/// The terminator of a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EndedBy {
    Itself,
    LineEnd,
}

impl Splitter {
    fn new(kind: Kind, line_end: u8) -> Self {
        Self { kind, line_end, comment: None, place: Place::LineStart }
    }

    /// One row per line.
    pub(crate) fn lines(line_end: u8) -> Self {
        Self::new(Kind::Lines, line_end)
    }

    /// Rows of cells, which may be quoted.
    pub(crate) fn table(separators: Separators, line_end: u8) -> Self {
        Self::new(Kind::Table { separators, cell: Cell::Begins }, line_end)
    }

    /// JSON values that may span lines. With a `path`, they are in that field of each document, and a document
    /// without the field gives an empty row.
    pub(crate) fn items(line_end: u8, path: Option<&str>) -> Self {
        let envelope = path.map(Envelope::new);
        Self::new(Kind::Items { item: Item::Between, in_array: false, envelope }, line_end)
    }

    /// The members of JSON objects. `path` is as in [`Self::items`].
    pub(super) fn members(line_end: u8, path: Option<&str>) -> Self {
        Self::new(Kind::Members(members::Scanner::new(path)), line_end)
    }

    /// Skips the lines that start with `comment`, in constant memory.
    #[must_use]
    pub(super) fn skipping(self, comment: Option<u8>) -> Self {
        Self { comment, ..self }
    }

    /// Scans a chunk, and stops at the end of the current row.
    pub(super) fn step(&mut self, text: &[u8]) -> Step {
        let (skipped, lines) = self.skip_comments(text);
        let mut step = self.step_in_row(&text[skipped..]);
        if step.ends.is_some() {
            self.place = Place::LineStart;
        }
        step.skipped += skipped;
        step.skipped_lines += lines;
        step
    }

    /// Returns the number of bytes and of line endings in the comments at the start of a chunk.
    pub(super) fn skip_comments(&mut self, text: &[u8]) -> (usize, u64) {
        let mut lines = 0;
        for (at, byte) in text.iter().enumerate() {
            self.place = match self.place {
                Place::Comment if *byte == self.line_end => Place::LineStart,
                Place::Comment => Place::Comment,
                Place::LineStart if Some(*byte) == self.comment => Place::Comment,
                Place::LineStart | Place::Row => Place::Row,
            };
            if self.place == Place::Row {
                return (at, lines);
            }
            lines += u64::from(*byte == self.line_end);
        }
        (text.len(), lines)
    }

    fn step_in_row(&mut self, text: &[u8]) -> Step {
        let line_end = self.line_end;
        match &mut self.kind {
            Kind::Lines => match text.iter().position(|byte| *byte == line_end) {
                Some(taken) => Step { taken, ends: Some(EndedBy::LineEnd), ..Step::default() },
                None => Step { taken: text.len(), ..Step::default() },
            },
            Kind::Table { separators, cell } => table(cell, *separators, line_end, text),
            Kind::Items { item, in_array, envelope } => {
                items(item, in_array, envelope.as_mut(), line_end, text)
            }
            Kind::Members(scanner) => scanner.step(line_end, text),
        }
    }

    /// Whether the last document says that more rows exist.
    pub(super) fn is_partial(&self) -> bool {
        let envelope = match &self.kind {
            Kind::Items { envelope, .. } => envelope.as_ref(),
            Kind::Members(scanner) => scanner.envelope.as_ref(),
            Kind::Lines | Kind::Table { .. } => None,
        };
        envelope.is_some_and(|envelope| envelope.is_partial)
    }

    /// At the end of the input, returns whether a quote or a bracket is still open, and resets that state.
    pub(super) fn ends_open(&mut self) -> bool {
        match &mut self.kind {
            Kind::Lines => false,
            Kind::Members(scanner) => scanner.ends_open(),
            Kind::Table { cell, .. } => std::mem::replace(cell, Cell::Begins).is_quoted(),
            Kind::Items { item, in_array, envelope } => {
                let in_envelope = envelope.take_if(|envelope| envelope.is_open()).is_some();
                let inside = matches!(item, Item::Inside { .. });
                *item = Item::Between;
                std::mem::take(in_array) || inside || in_envelope
            }
        }
    }
}

fn table(cell: &mut Cell, separators: Separators, line_end: u8, text: &[u8]) -> Step {
    let mut step = Step { taken: text.len(), ..Step::default() };
    for (at, byte) in text.iter().enumerate() {
        if *byte == line_end && !cell.is_quoted() {
            *cell = Cell::Begins;
            return Step { taken: at, ends: Some(EndedBy::LineEnd), ..step };
        }
        step.taken_lines += u64::from(*byte == line_end);
        *cell = cell.after(*byte, separators);
    }
    step
}

fn items(
    item: &mut Item,
    in_array: &mut bool,
    mut envelope: Option<&mut Envelope>,
    line_end: u8,
    text: &[u8],
) -> Step {
    let mut step = Step::default();
    for (at, byte) in text.iter().enumerate() {
        let is_line_end = *byte == line_end;
        match item {
            Item::Between => {
                let found = match &mut envelope {
                    Some(envelope) if !*in_array => envelope.scan(*byte),
                    _ => Found::Rows,
                };
                match byte {
                    _ if found == Found::NoRows => {
                        step.skipped += usize::from(!is_line_end);
                        let ends = if is_line_end { EndedBy::LineEnd } else { EndedBy::Itself };
                        return Step { ends: Some(ends), ..step };
                    }
                    _ if found != Found::Rows => {}
                    b' ' | b'\t' | b'\r' | b'\n' | b',' => {}
                    b'[' if !*in_array => *in_array = true,
                    b']' if *in_array => *in_array = false,
                    b'{' | b'[' => *item = Item::Inside { depth: 1, text: Text::Outside },
                    _ => *item = Item::Other,
                }
                if *item == Item::Between {
                    step.skipped += 1;
                    step.skipped_lines += u64::from(is_line_end);
                    continue;
                }
            }
            Item::Inside { depth, text: quoted } => {
                *quoted = quoted.after(*byte);
                match byte {
                    b'{' | b'[' if *quoted == Text::Outside => *depth += 1,
                    b'}' | b']' if *quoted == Text::Outside => *depth -= 1,
                    _ => {}
                }
                if *depth == 0 {
                    *item = Item::Between;
                    step.taken = at + 1 - step.skipped;
                    step.ends = Some(EndedBy::Itself);
                    return step;
                }
            }
            Item::Other => {
                if is_line_end || matches!(byte, b',' | b']') {
                    *item = Item::Between;
                    step.taken = at - step.skipped;
                    step.ends = Some(EndedBy::Itself);
                    return step;
                }
            }
        }
        step.taken_lines += u64::from(is_line_end);
    }
    step.taken = text.len() - step.skipped;
    step
}
