//! The results as text and as JSON lines.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::about::About;
use super::outcome::{Moment, Outcome, Row};
use super::run::Report;
use crate::report::{Style, table};

impl Report {
    /// Renders the report, without a final newline.
    pub fn render(&self, style: Style) -> String {
        let parts: Vec<String> = match style {
            Style::Table => {
                let about = self.about.fields().map(|(name, value)| format!("{name:<9}{value}"));
                self.outcomes.iter().map(text).chain([about.join("\n")]).collect()
            }
            Style::JsonLines => {
                self.outcomes.iter().map(|outcome| lines(outcome, &self.about)).collect()
            }
        };
        parts.join(if style == Style::Table { "\n\n" } else { "\n" })
    }
}

fn text(outcome: &Outcome) -> String {
    let (header, rows) = cells(outcome);
    let mut parts = vec![outcome.title(), table(&header, rows.into_iter())];
    parts.extend(remarks(outcome));
    parts.join("\n")
}

/// The header and the rows of an outcome's table: one for each operation, and one for all if there are several.
pub(crate) fn cells(outcome: &Outcome) -> (Vec<&'static str>, Vec<Vec<String>>) {
    let [by_level, by_region] = outcome.varied();
    let mut header = vec!["OPERATION"];
    header.extend(by_level.then_some("LEVEL"));
    header.extend(by_region.then_some("REGION"));
    header.extend(["COUNT", "OPS/S", "MEAN", "P50", "P95", "P99", "P99.9", "MAX ms", "FAILED"]);
    let all = (outcome.rows.len() > 1).then_some(&outcome.all);
    let rows = outcome.rows.iter().chain(all).map(|row| {
        let (kind, level, region) = match &row.class {
            Some((kind, level, region)) => (kind.name(), level.name(), region.as_str()),
            None => ("all", "", ""),
        };
        let mut cells = vec![kind.to_string()];
        cells.extend(by_level.then(|| level.to_string()));
        cells.extend(by_region.then(|| region.to_string()));
        cells.extend([row.count.to_string(), format!("{:.0}", row.per_second)]);
        cells.push(format!("{:.2}", row.mean_ms));
        cells.extend(row.latency_ms.map(|ms| format!("{ms:.2}")));
        cells.push(row.failed().to_string());
        cells
    });
    (header, rows.collect())
}

/// Returns the notes below the table: CPU cost, failures, missing records and unsent requests.
pub(crate) fn remarks(outcome: &Outcome) -> Vec<String> {
    let mut remarks = Vec::new();
    let cost = &outcome.cost;
    if let (Some(server), Some(client)) = (cost.server_us, cost.client_us) {
        let others =
            cost.other_cores.map(|cores| format!("; other processes kept {cores:.1} cores busy"));
        remarks.push(format!(
            "CPU time per operation: {server:.0} us on all nodes, {client:.0} us in this process{}",
            others.unwrap_or_default()
        ));
    }
    if !outcome.all.errors.is_empty() {
        let reasons = outcome.all.errors.iter().map(|(reason, count)| format!("{reason} {count}"));
        remarks.push(format!("failed: {}", reasons.collect::<Vec<_>>().join(", ")));
    }
    if outcome.all.absent > 0 {
        remarks.push(format!(
            "{} reads found no record: it was not loaded (see --phase), or was not yet visible at a level below strict",
            outcome.all.absent
        ));
    }
    if outcome.unsent > 0 {
        remarks.push(format!(
            "{} requests were due but never sent, because all clients were busy: raise --clients or lower --rate",
            outcome.unsent
        ));
    }
    remarks
}

/// Returns a JSON line for each interval, then one for each class of operations, then one for the total.
fn lines(outcome: &Outcome, about: &About) -> String {
    let load = json!({
        "binary": outcome.label,
        "ranges": outcome.ranges,
        "workload": outcome.mix.name,
        "level": outcome.levels.to_string(),
        "clients": outcome.clients,
        "rate": outcome.rate,
    });
    let line = |kind: &str, more: Json| {
        let mut line = json!({ "kind": kind });
        for part in [&load, &more] {
            for (name, value) in part.as_object().into_iter().flatten() {
                line[name] = value.clone();
            }
        }
        line.to_string()
    };
    let moments = outcome.moments.iter().map(|moment| line("moment", of_moment(moment)));
    let rows = outcome.rows.iter().map(|row| line("operation", of_row(row)));
    let mut total = of_row(&outcome.all);
    total["run"] = about.json();
    total["seconds"] = json!(outcome.seconds);
    total["unsent"] = json!(outcome.unsent);
    total["server_cpu_us_per_operation"] = json!(outcome.cost.server_us);
    total["client_cpu_us_per_operation"] = json!(outcome.cost.client_us);
    total["other_cores_busy"] = json!(outcome.cost.other_cores);
    let total = std::iter::once(line("total", total));
    moments.chain(rows).chain(total).collect::<Vec<_>>().join("\n")
}

fn of_moment(moment: &Moment) -> Json {
    let latency = moment.latency_ms;
    json!({
        "second": moment.at,
        "operations_per_second": moment.per_second,
        "latency_ms": latency.map(|[p50, p99, p999]| json!({ "p50": p50, "p99": p99, "p99.9": p999 })),
        "failed": moment.errors,
    })
}

fn of_row(row: &Row) -> Json {
    let [p50, p95, p99, p999, max] = row.latency_ms;
    let errors: &BTreeMap<_, _> = &row.errors;
    let mut json = json!({
        "operations": row.count,
        "operations_per_second": row.per_second,
        "latency_ms": {
            "mean": row.mean_ms, "p50": p50, "p95": p95, "p99": p99, "p99.9": p999, "max": max,
        },
        "absent": row.absent,
        "errors": errors,
    });
    if let Some((kind, level, region)) = &row.class {
        json["operation"] = json!(kind.name());
        json["operation_level"] = json!(level.name());
        json["region"] = json!(region);
    }
    json
}

#[cfg(test)]
mod tests {
    use super::super::about::tests::about;
    use super::super::outcome::tests::outcome;
    use super::*;

    #[test]
    fn a_table_has_a_row_for_each_operation_and_one_for_all() {
        let report = Report { about: about(), outcomes: vec![outcome()] };
        let text = report.render(Style::Table);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "workload a, 500 requests/s, 64 clients, causal");
        assert!(lines[1].contains("OPERATION") && !lines[1].contains("REGION"), "{text}");
        assert_eq!(lines.iter().filter(|line| line.trim_start().starts_with("all ")).count(), 1);
        assert!(text.contains("failed: NO_QUORUM 1"), "{text}");
        assert!(text.contains("date     2024-02-29") && text.contains("all 10 fields"), "{text}");
        assert!(text.contains("7 requests were due"), "{text}");
    }

    #[test]
    fn each_json_line_names_its_load() {
        let report = Report { about: about(), outcomes: vec![outcome(), outcome()] };
        let text = report.render(Style::JsonLines);
        let lines: Vec<Json> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert!(lines.iter().all(|line| line["workload"] == "a" && line["clients"] == 64));
        let totals: Vec<_> = lines.iter().filter(|line| line["kind"] == "total").collect();
        assert_eq!(totals.len(), 2);
        assert_eq!(totals[0]["run"]["records"], 500);
        assert_eq!((&totals[0]["unsent"], &totals[0]["operations"]), (&json!(7), &json!(2)));
    }
}
