//! Where in a text one row ends and the next one begins.
//!
//! ```text
//!   lines   a row to a line
//!   table   a row to a line, but for line ends in quotes
//!   items   JSON objects, in an array or one after the other, over as many lines as they like
//! ```

/// Finds the ends of rows in a text that comes part by part.
#[derive(Clone, Debug)]
pub(crate) struct Cut {
    kind: Kind,
    /// The byte that ends a line: `\n`, or `\r` in files of old Macs.
    line_end: u8,
}

#[derive(Clone, Debug)]
enum Kind {
    Lines,
    Table { separators: Separators, cell: Cell },
    Items { item: Item, in_array: bool },
}

/// What separates the cells of a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Separators {
    /// One byte of ASCII.
    pub separator: u8,
    /// Whether spaces after it are a part of it, as people type them.
    pub is_spaced: bool,
}

/// Where in a cell of a table the text is. As the crate `csv` reads it: a quote opens a cell only at its
/// beginning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cell {
    Begins,
    Plain,
    Quoted,
    /// After a quote in quotes: it ends them, unless another one follows.
    Quote,
}

impl Cell {
    /// Where it is after this byte, which is no line end unless it is in quotes.
    pub(super) fn after(self, byte: u8, separators: Separators) -> Self {
        match (self, byte) {
            (Self::Begins | Self::Quote, b'"') => Self::Quoted,
            (Self::Quoted, b'"') => Self::Quote,
            (Self::Quoted, _) => Self::Quoted,
            (_, byte) if byte == separators.separator => Self::Begins,
            (Self::Begins, b' ') if separators.is_spaced => Self::Begins,
            _ => Self::Plain,
        }
    }
}

/// Where in JSON the text is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Item {
    Between,
    /// In an object or array, so many levels deep.
    Inside {
        depth: u32,
        text: Text,
    },
    /// In what is neither, and hence no row.
    Other,
}

/// Whether braces are part of a text in quotes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Text {
    Outside,
    Inside,
    /// After a backslash.
    Escape,
}

/// What a part of the text is to the row under way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Step {
    /// Bytes before the row, which are none of it, and line ends in them.
    pub(super) skipped: usize,
    pub(super) skipped_lines: u64,
    /// Bytes of the row after those, and line ends in them.
    pub(super) taken: usize,
    pub(super) taken_lines: u64,
    /// Whether the row ends here; if a line end does it, that follows and is no part of the row.
    pub(super) ends: Option<EndedBy>,
}

/// What ends a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EndedBy {
    Itself,
    LineEnd,
}

impl Cut {
    /// A row to a line.
    pub(crate) fn lines(line_end: u8) -> Self {
        Self { kind: Kind::Lines, line_end }
    }

    /// Rows of cells, which quotes may surround.
    pub(crate) fn table(separators: Separators, line_end: u8) -> Self {
        Self { kind: Kind::Table { separators, cell: Cell::Begins }, line_end }
    }

    /// JSON that does not keep to lines.
    pub(crate) fn items(line_end: u8) -> Self {
        Self { kind: Kind::Items { item: Item::Between, in_array: false }, line_end }
    }

    /// Goes on through the text, to the end of the row at most.
    pub(super) fn step(&mut self, text: &[u8]) -> Step {
        let line_end = self.line_end;
        match &mut self.kind {
            Kind::Lines => match text.iter().position(|byte| *byte == line_end) {
                Some(taken) => Step { taken, ends: Some(EndedBy::LineEnd), ..Step::default() },
                None => Step { taken: text.len(), ..Step::default() },
            },
            Kind::Table { separators, cell } => table(cell, *separators, line_end, text),
            Kind::Items { item, in_array } => items(item, in_array, line_end, text),
        }
    }

    /// The text has ended: whether something that was opened is not closed. Asked again, nothing is.
    pub(super) fn ends_open(&mut self) -> bool {
        match &mut self.kind {
            Kind::Lines => false,
            Kind::Table { cell, .. } => std::mem::replace(cell, Cell::Begins) == Cell::Quoted,
            Kind::Items { item, in_array } => {
                let inside = matches!(item, Item::Inside { .. });
                *item = Item::Between;
                std::mem::take(in_array) || inside
            }
        }
    }
}

fn table(cell: &mut Cell, separators: Separators, line_end: u8, text: &[u8]) -> Step {
    let mut step = Step { taken: text.len(), ..Step::default() };
    for (at, byte) in text.iter().enumerate() {
        if *byte == line_end && *cell != Cell::Quoted {
            *cell = Cell::Begins;
            return Step { taken: at, ends: Some(EndedBy::LineEnd), ..step };
        }
        step.taken_lines += u64::from(*byte == line_end);
        *cell = cell.after(*byte, separators);
    }
    step
}

fn items(item: &mut Item, in_array: &mut bool, line_end: u8, text: &[u8]) -> Step {
    let mut step = Step::default();
    for (at, byte) in text.iter().enumerate() {
        let is_line_end = *byte == line_end;
        match item {
            Item::Between => {
                match byte {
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
                *quoted = match (*quoted, byte) {
                    (Text::Outside, b'"') | (Text::Escape, _) => Text::Inside,
                    (Text::Inside, b'\\') => Text::Escape,
                    (Text::Inside, b'"') => Text::Outside,
                    (state, _) => state,
                };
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
