//! Guesses from the beginning of a file which flags it lacks. The guess appears only in the hint after an error, so it
//! never decides how a file is read.

use std::collections::BTreeSet;

use csv::ByteRecord;

use super::shape::first_row;
use super::splitter::{Separators, Splitter};
use super::table::{SEPARATORS, cells, complete_rows};
use super::{Layout, RowFormat};

const USUAL_COMMENT: u8 = b'#';
const ROWS_MAX: usize = 500;

/// The flags that a file seems to need.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Sample {
    pub flags: Vec<&'static str>,
    /// The file's peculiarity, to follow "if the file".
    pub description: &'static str,
    /// Set if the table also lacks the key column.
    pub unnamed: Option<Unnamed>,
}

/// A table whose first row may be a header or data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Unnamed {
    /// The cells of the first row, filled up to the widest row.
    pub first_row: Vec<String>,
    /// The first column without duplicates, from 0.
    pub key: usize,
}

impl Sample {
    /// `None` if the file seems to be neither one JSON object, nor a table with comments or short rows.
    pub(crate) fn of(head: &[u8], layout: &Layout) -> Option<Self> {
        match layout.format {
            RowFormat::Jsonl => Self::of_json(head.trim_ascii(), layout),
            RowFormat::Csv | RowFormat::Tsv if layout.dump.postgres_text => None,
            RowFormat::Csv | RowFormat::Tsv => Self::of_table(head, layout),
        }
    }

    fn of_json(head: &[u8], layout: &Layout) -> Option<Self> {
        let is_one_object =
            head.starts_with(b"{") && first_row(head, None).is_none_or(|object| object == head);
        let may_have_members = match layout.dump.rows.as_deref() {
            Some(path) if !layout.dump.object => {
                let step = Splitter::members(b'\n', Some(path)).step(head);
                step.ends.is_some() && step.taken > 0
            }
            _ => layout.dump.is_plain(),
        };
        let names_key = layout.columns.as_ref().is_some_and(|columns| columns.key != "key");
        (is_one_object && may_have_members && !names_key).then(|| Self {
            flags: vec!["--object"],
            description: "is one JSON object of keys and values",
            unnamed: None,
        })
    }

    fn of_table(head: &[u8], layout: &Layout) -> Option<Self> {
        let dump = &layout.dump;
        let comment = dump.comment.unwrap_or(USUAL_COMMENT);
        let line_end = if head.contains(&b'\n') { b'\n' } else { b'\r' };
        let given = layout.separator.or((layout.format == RowFormat::Tsv).then_some(b'\t'));
        let separators = given.map_or(SEPARATORS.to_vec(), |separator| vec![separator]);
        let tables = separators.into_iter().map(|separator| {
            let separators =
                Separators { separator, is_spaced: false, has_escapes: dump.backslash_escapes };
            let splitter = Splitter::table(separators, line_end).skipping(Some(comment));
            let rows = complete_rows(head, splitter)
                .take(ROWS_MAX)
                .filter_map(|row| cells(row, separators).ok());
            (separators, rows.collect::<Vec<_>>())
        });
        let (separators, rows) =
            tables.max_by_key(|(_, rows)| rows.iter().map(ByteRecord::len).sum::<usize>())?;
        let (first, widest) = (rows.first()?, rows.iter().map(ByteRecord::len).max()?);

        let wanted = layout.columns.clone().unwrap_or_default().key;
        let has_header = wanted.split(',').all(|name| {
            first.iter().any(|cell| cell.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
        });
        let width = match dump.columns.len() {
            0 if has_header => first.len(),
            0 => widest,
            named => named,
        };
        // A line of the right width is rather a header or a row that starts with that character.
        let marked =
            head.split(|byte| *byte == line_end).filter(|line| line.starts_with(&[comment]));
        let has_comments = marked
            .take(ROWS_MAX)
            .any(|line| !cells(line, separators).is_ok_and(|cells| cells.len() == width));
        // A single cell is rather a title.
        let has_short_rows = rows.iter().any(|row| (2..width).contains(&row.len()));
        let is_named = match layout.is_table() {
            true => has_header || !dump.columns.is_empty(),
            false => widest <= 2,
        };
        // Without comments, or below a title, the usual hints for a missing column are better.
        if !is_named && (!has_comments || first.len() == 1) {
            return None;
        }

        let mut flags = Vec::new();
        if has_comments && dump.comment.is_none() {
            flags.extend(["--comment", "#"]);
        }
        if has_short_rows && !dump.short_rows {
            flags.push("--short-rows");
        }
        let description = match (has_comments, has_short_rows) {
            (true, true) => "has comment lines and rows without their last cells",
            (true, false) => "has comment lines",
            (false, _) => "has rows without their last cells",
        };
        let unnamed = (!is_named).then(|| Unnamed::of(&rows, widest));
        (!flags.is_empty() || !is_named).then_some(Self { flags, description, unnamed })
    }
}

impl Unnamed {
    fn of(rows: &[ByteRecord], width: usize) -> Self {
        let is_unique = |column: &usize| {
            let mut seen = BTreeSet::new();
            rows.iter().all(|row| row.get(*column).is_some_and(|cell| seen.insert(cell)))
        };
        let text = |column| {
            String::from_utf8_lossy(rows[0].get(column).unwrap_or_default()).trim().to_string()
        };
        let key = (0..width).find(is_unique).unwrap_or(0);
        Self { first_row: (0..width).map(text).collect(), key }
    }
}
