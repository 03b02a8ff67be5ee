//! Renders the results of a scenario as a table or as JSON lines.

use serde_json::Value as Json;

use super::{Style, optional, table};

/// A column's header, the JSON pointer to its figure, and the number of decimal places.
pub(crate) type Column = (&'static str, &'static str, usize);

/// The results of a scenario.
#[derive(Clone, PartialEq, Debug)]
pub struct Figures {
    pub(crate) columns: &'static [Column],
    pub(crate) rows: Vec<Json>,
}

impl Figures {
    /// Whether a part of the scenario failed. The figures of the other parts are valid.
    pub fn has_failure(&self) -> bool {
        self.rows.iter().any(|row| row.get("failure").is_some())
    }

    /// Renders every row, without a final newline.
    pub fn render(&self, style: Style) -> String {
        if style == Style::JsonLines {
            return self.rows.iter().map(Json::to_string).collect::<Vec<_>>().join("\n");
        }
        let cell = |row: &Json, (_, pointer, digits): &Column| match row.pointer(pointer) {
            Some(Json::String(text)) => text.clone(),
            Some(Json::Object(counts)) if !counts.is_empty() => {
                let counts = counts.iter().map(|(name, count)| format!("{count} {name}"));
                counts.collect::<Vec<_>>().join(", ")
            }
            figure => optional(figure.and_then(Json::as_f64), *digits),
        };
        let cells = |row| self.columns.iter().map(|column| cell(row, column)).collect();
        let header: Vec<_> = self.columns.iter().map(|(header, ..)| *header).collect();
        table(&header, self.rows.iter().map(cells))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cell_lists_counts_by_name() {
        let rows = vec![json!({ "errors": { "A": 2, "B": 1 } })];
        let text = Figures { columns: &[("FAILED", "/errors", 0)], rows }.render(Style::Table);
        assert!(text.contains("2 A, 1 B"), "{text}");
    }

    #[test]
    fn a_table_shows_text_rounded_figures_and_a_dash_for_a_missing_one() {
        let columns = &[("A", "/name", 0), ("B", "/ms/p50", 1), ("C", "/quiet", 0)];
        let rows = vec![json!({ "name": "etcd", "ms": { "p50": 1.26 }, "quiet": null })];
        let text = Figures { columns, rows }.render(Style::Table);
        assert_eq!(
            text.split_whitespace().collect::<Vec<_>>(),
            ["A", "B", "C", "etcd", "1.3", "-"]
        );
    }
}
