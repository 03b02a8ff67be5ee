//! A table with one line per row that fits a given width: it truncates long cells, then drops columns.

use console::{Alignment, Term, measure_text_width, pad_str, truncate_str};

const GAP: &str = "  ";
/// Text is truncated to the first width before any column is dropped, and to the second if that is not
/// enough.
const CUTS: (usize, usize) = (24, 8);

/// A column, with its header.
#[derive(Clone, Copy)]
pub(crate) enum Column {
    Text(&'static str),
    Number(&'static str),
    /// A text column that is dropped if space is short, starting with the last one.
    Extra(&'static str),
}

pub(crate) struct Grid {
    columns: Vec<Column>,
    /// The header, then the rows.
    rows: Vec<Vec<String>>,
}

impl Grid {
    pub(crate) fn new<const N: usize>(
        columns: [Column; N],
        rows: impl Iterator<Item = [String; N]>,
    ) -> Self {
        let header = columns
            .map(|(Column::Text(name) | Column::Number(name) | Column::Extra(name))| name.into());
        Self {
            columns: columns.into(),
            rows: [header].into_iter().chain(rows).map(Vec::from).collect(),
        }
    }

    /// The header and the rows; empty if there are no rows.
    pub(crate) fn lines(&self, width: usize) -> Vec<String> {
        let widths = self.widths(width);
        let line = |row: &Vec<String>| {
            let cells = widths.iter().map(|&(at, width)| {
                let is_number = matches!(self.columns[at], Column::Number(_));
                let side = if is_number { Alignment::Right } else { Alignment::Left };
                pad_str(&cut(&row[at], width), width, side, None).into_owned()
            });
            cut(cells.collect::<Vec<_>>().join(GAP).trim_end(), width)
        };
        self.rows.iter().filter(|_| self.rows.len() > 1).map(line).collect()
    }

    /// The columns that are shown, each with its width.
    fn widths(&self, room: usize) -> Vec<(usize, usize)> {
        let widest = |at: usize| self.rows.iter().map(|row| measure_text_width(&row[at])).max();
        let mut shown: Vec<_> =
            (0..self.columns.len()).map(|at| (at, widest(at).unwrap_or(0))).collect();
        let capped = |&(at, width): &(usize, usize), most: usize| match self.columns[at] {
            Column::Number(_) => (at, width),
            _ => (at, width.min(most)),
        };
        let fits = |shown: &[(usize, usize)], most| {
            shown.iter().map(|column| capped(column, most).1 + GAP.len()).sum::<usize>() - GAP.len()
                <= room
        };
        while !fits(&shown, CUTS.0)
            && let Some(last) =
                shown.iter().rposition(|(at, _)| matches!(self.columns[*at], Column::Extra(_)))
        {
            shown.remove(last);
        }
        let longest = shown.iter().map(|(_, width)| *width).max().unwrap_or(0);
        let most = (CUTS.1..=longest).rfind(|most| fits(&shown, *most)).unwrap_or(CUTS.1);
        shown.iter().map(|column| capped(column, most)).collect()
    }
}

/// The width of the terminal. Output to a pipe or a file is never truncated.
pub(crate) fn terminal_width() -> usize {
    let size = Term::stdout().size_checked().filter(|_| !cfg!(test));
    size.map_or(usize::MAX, |(_, columns)| columns.into())
}

/// Truncates text to `width` terminal columns.
pub(crate) fn cut(text: &str, width: usize) -> String {
    if measure_text_width(text) <= width {
        text.into()
    } else {
        truncate_str(text, width, "…").into()
    }
}
