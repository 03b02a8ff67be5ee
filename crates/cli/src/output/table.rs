//! Tables without borders, which wrap to the width of the terminal.

use comfy_table::{ContentArrangement, Table, presets};
use serde_json::Value as Json;

use super::{Format, Output};
use crate::failure::Failure;

pub(crate) fn table<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    // On a terminal, cells wrap to its width. The two margins are removed below, so they take no space.
    if let Some(width) = table.width().filter(|_| !cfg!(test)) {
        table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(width.saturating_add(2));
    }
    rows.for_each(|row| {
        table.add_row(row);
    });
    // Without borders, the padding at the margins is only noise.
    let lines: Vec<String> = table
        .lines()
        .map(|line| line.strip_prefix(' ').unwrap_or(&line).trim_end().into())
        .collect();
    lines.join("\n")
}

/// Prints a table, or one JSON object per line.
pub(crate) fn print_all<T>(
    items: &[T],
    text: fn(&[T]) -> String,
    json: fn(&T) -> Json,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match output.format() {
        Format::Text => output.line(&text(items))?,
        Format::Json => items.iter().try_for_each(|item| output.json(&json(item)))?,
    }
    Ok(())
}

pub(crate) fn yes(flag: bool) -> String {
    if flag { "yes" } else { "no" }.to_string()
}

pub(crate) fn or_dash(text: String) -> String {
    if text.is_empty() { "-".to_string() } else { text }
}
