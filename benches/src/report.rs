//! Renders the results as tables or as JSON lines.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};
use serde_json::{Value as Json, json};

mod figures;
mod relative;
mod wide_area;

pub(crate) use self::figures::Column;
pub use self::figures::Figures;
use self::relative::{Baseline, Relative};
use crate::keys::Distribution;
use crate::request_options::RequestOptions;
use crate::target::title_prefix;
use crate::wide_area::WideAreaRow;
use crate::workload::Workload;

/// The results of a run.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Report {
    pub(crate) rounds: Vec<Round>,
    pub(crate) idle: Vec<IdleRow>,
    pub(crate) wide_area: Vec<WideAreaRow>,
    pub(crate) wide_area_tables: Vec<Figures>,
}

/// The format of a report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Style {
    /// Tables of medians.
    Table,
    /// One JSON object per line: every round, then the medians.
    JsonLines,
}

/// The parameters that repeated rounds share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Case {
    pub(crate) label: String,
    /// `None` for a peer, and for a cluster that was already running.
    pub(crate) ranges: Option<u32>,
    pub(crate) workload: Workload,
    pub(crate) request_options: RequestOptions,
    pub(crate) distribution: Distribution,
    pub(crate) clients: u32,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { label, ranges, workload, request_options, clients, .. } = self;
        let cluster = title_prefix(label, *ranges);
        write!(f, "{cluster}{} with {clients} clients, {request_options}", workload.name())
    }
}

/// One round, or the median of several, computed separately for each figure.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Round {
    pub(crate) case: Case,
    /// Counted from 1. For a median, the number of rounds.
    pub(crate) round: u32,
    pub(crate) seconds: f64,
    pub(crate) operations: u64,
    pub(crate) per_second: f64,
    /// p50, p95, p99, p99.9.
    pub(crate) latency_us: [f64; 4],
    pub(crate) latency_max_us: f64,
    /// p50 and p99 of reads, if there were any.
    pub(crate) read_latency_us: Option<[f64; 2]>,
    /// The share of reads served by a follower, among those with a receipt.
    pub(crate) by_followers: Option<f64>,
    /// The share of reads that waited until their replica had the data.
    pub(crate) waited: Option<f64>,
    /// CPU time of all nodes per operation.
    pub(crate) server_us: Option<f64>,
    /// CPU time of this process per operation.
    pub(crate) client_us: Option<f64>,
    /// One figure per node; empty if nothing was written.
    pub(crate) syncs_per_1000_writes: Vec<f64>,
    pub(crate) operations_per_entry: Option<f64>,
    /// Requests and frames between nodes, per operation.
    pub(crate) peer_requests: Option<f64>,
    pub(crate) peer_frames: Option<f64>,
    /// The number of cores used by other processes.
    pub(crate) other_cores: Option<f64>,
    /// Failures by reason. For a median, the sum over its rounds.
    pub(crate) errors: BTreeMap<&'static str, u64>,
}

/// The results for an idle cluster. Each list has one figure per node.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct IdleRow {
    /// The number of ranges created for the measurement.
    pub(crate) ranges: u32,
    /// The total number of ranges in the cluster.
    pub(crate) total_ranges: usize,
    /// The rate of puts to one further range.
    pub(crate) puts_per_second: f64,
    pub(crate) seconds: f64,
    /// In percent of one core.
    pub(crate) cpu_percent: Vec<f64>,
    pub(crate) resident: Vec<u64>,
    /// Bytes sent to other nodes.
    pub(crate) sent_per_second: Vec<f64>,
    /// The time from killing a node until every range had a leader again.
    pub(crate) failover: Option<Duration>,
}

impl Report {
    /// Renders the report, without a final newline.
    pub fn render(&self, style: Style) -> String {
        match style {
            Style::Table => {
                let parts = [
                    self.speed_table(),
                    self.cost_table(),
                    self.traffic_table(),
                    self.relative_table(),
                    self.read_table(),
                    self.errors(),
                    self.idle_table(),
                    wide_area::near_table(&self.wide_area),
                    wide_area::session_table(&self.wide_area),
                ];
                let tables = self.wide_area_tables.iter().map(|table| table.render(Style::Table));
                parts.into_iter().flatten().chain(tables).collect::<Vec<_>>().join("\n\n")
            }
            Style::JsonLines => {
                let rounds = self.rounds.iter().map(|round| round.to_json("round"));
                let medians = self.medians();
                let medians = medians.iter().map(|median| self.median_json(median));
                let idle = self.idle.iter().map(IdleRow::to_json);
                let wide_area = self.wide_area.iter().map(wide_area::to_json);
                let tables = self.wide_area_tables.iter().flat_map(|table| table.rows.clone());
                let lines = rounds.chain(medians).chain(idle).chain(wide_area).chain(tables);
                lines.map(|line| line.to_string()).collect::<Vec<_>>().join("\n")
            }
        }
    }

    /// The medians of the rounds of each case, in the order of their first rounds.
    pub(crate) fn medians(&self) -> Vec<Round> {
        let mut cases: Vec<&Case> = Vec::new();
        for round in &self.rounds {
            if !cases.contains(&&round.case) {
                cases.push(&round.case);
            }
        }
        let median_of = |case: &Case| {
            let rounds: Vec<_> = self.rounds.iter().filter(|round| round.case == *case).collect();
            Round::median(&rounds)
        };
        cases.into_iter().map(median_of).collect()
    }

    fn median_json(&self, median: &Round) -> Json {
        let relative =
            |baseline| Relative::of(&self.rounds, &median.case, baseline).map(Relative::json);
        let mut line = median.to_json("median");
        line["server_cpu_to_first_ranges"] = json!(relative(Baseline::FirstRanges));
        line["server_cpu_to_first_binary"] = json!(relative(Baseline::FirstBinary));
        line
    }

    fn speed_table(&self) -> Option<String> {
        let header = ["OPS/S", "MIN-MAX", "P50", "P95", "P99", "P99.9", "MAX ms"];
        self.table_of_cases(&header, |median| {
            let same = self.rounds.iter().filter(|round| round.case == median.case);
            let (least, most) = same.fold((f64::INFINITY, 0.0_f64), |(least, most), round| {
                (least.min(round.per_second), most.max(round.per_second))
            });
            let mut row =
                vec![format!("{:.0}", median.per_second), format!("{least:.0}-{most:.0}")];
            row.extend(median.latency_us.map(|us| format!("{:.2}", us / 1000.0)));
            row.push(format!("{:.0}", median.latency_max_us / 1000.0));
            Some(row)
        })
    }

    fn cost_table(&self) -> Option<String> {
        let header = ["SERVER", "CLIENT us/op", "SYNCS/1000 W", "OPS/ENTRY", "OTHERS"];
        self.table_of_cases(&header, |median| {
            Some(vec![
                optional(median.server_us, 0),
                optional(median.client_us, 0),
                list(&median.syncs_per_1000_writes, 0),
                optional(median.operations_per_entry, 1),
                optional(median.other_cores, 2),
            ])
        })
    }

    fn traffic_table(&self) -> Option<String> {
        self.table_of_cases(&["REQUESTS/OP", "FRAMES/OP"], |median| {
            Some(vec![optional(median.peer_requests, 2), optional(median.peer_frames, 2)])
        })
    }

    fn relative_table(&self) -> Option<String> {
        self.table_of_cases(&["CPU/1ST RANGES", "CPU/1ST BINARY"], |median| {
            let cells = [Baseline::FirstRanges, Baseline::FirstBinary]
                .map(|baseline| Relative::of(&self.rounds, &median.case, baseline));
            let text = |cell: Option<Relative>| cell.map_or_else(|| "-".into(), Relative::text);
            cells.iter().any(Option::is_some).then(|| cells.map(text).into())
        })
    }

    fn read_table(&self) -> Option<String> {
        self.table_of_cases(&["READ P50", "READ P99 ms", "FOLLOWERS %", "WAITS %"], |median| {
            let mut row =
                Vec::from(median.read_latency_us?.map(|us| format!("{:.2}", us / 1000.0)));
            row.push(optional(median.by_followers.map(|share| share * 100.0), 0));
            row.push(optional(median.waited.map(|share| share * 100.0), 1));
            Some(row)
        })
    }

    /// Builds a table with a row for each case for which `figures` returns cells. `None` if there is no such
    /// case.
    fn table_of_cases(
        &self,
        header: &[&str],
        figures: impl Fn(&Round) -> Option<Vec<String>>,
    ) -> Option<String> {
        let labelled = self.rounds.iter().any(|round| !round.case.label.is_empty());
        let counts = || self.rounds.iter().filter_map(|round| round.case.ranges);
        let shown = [labelled, counts().min() != counts().max(), true, true, true];
        let row_of = |median: &Round| {
            let Case { label, ranges, workload, request_options, clients, .. } = &median.case;
            let case = [
                label.clone(),
                optional(ranges.map(f64::from), 0),
                workload.name().into(),
                request_options.to_string(),
                clients.to_string(),
            ];
            let case =
                case.into_iter().zip(shown).filter_map(|(cell, shown)| shown.then_some(cell));
            Some(case.chain(figures(median)?).collect())
        };
        let rows: Vec<Vec<String>> = self.medians().iter().filter_map(row_of).collect();
        let names = ["BINARY", "RANGES", "WORKLOAD", "LEVEL", "CLIENTS"].into_iter().zip(shown);
        let names = names.filter_map(|(name, shown)| shown.then_some(name));
        let header: Vec<&str> = names.chain(header.iter().copied()).collect();
        (!rows.is_empty()).then(|| table(&header, rows.into_iter()))
    }

    fn errors(&self) -> Option<String> {
        let lines: Vec<String> = self
            .medians()
            .iter()
            .filter(|median| !median.errors.is_empty())
            .map(|median| {
                let of = median.errors.iter().map(|(reason, count)| format!("{reason} {count}"));
                format!("errors: {}: {}", median.case, of.collect::<Vec<_>>().join(", "))
            })
            .collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    fn idle_table(&self) -> Option<String> {
        if self.idle.is_empty() {
            return None;
        }
        let header = [
            "IDLE RANGES",
            "TOTAL",
            "PUTS/S",
            "CPU % OF A CORE",
            "RSS MiB",
            "SENT KiB/s",
            "FAILOVER s",
        ];
        let rows = self.idle.iter().map(|row| {
            let resident: Vec<f64> =
                row.resident.iter().map(|bytes| *bytes as f64 / 1_048_576.0).collect();
            let sent: Vec<f64> = row.sent_per_second.iter().map(|bytes| bytes / 1024.0).collect();
            vec![
                row.ranges.to_string(),
                row.total_ranges.to_string(),
                format!("{:.0}", row.puts_per_second),
                list(&row.cpu_percent, 1),
                list(&resident, 0),
                list(&sent, 1),
                list(row.failover.map(|after| after.as_secs_f64()).as_slice(), 1),
            ]
        });
        Some(table(&header, rows))
    }
}

impl Round {
    /// The median of each figure. There must be at least one round.
    fn median(rounds: &[&Self]) -> Self {
        let first = rounds.first().expect("a case has at least one round");
        let of = |figure: &dyn Fn(&Self) -> f64| {
            median(rounds.iter().map(|round| figure(round)).collect()).unwrap_or_default()
        };
        let of_known = |figure: &dyn Fn(&Self) -> Option<f64>| {
            median(rounds.iter().filter_map(|round| figure(round)).collect())
        };
        let nodes = rounds.iter().map(|round| round.syncs_per_1000_writes.len()).max();
        let syncs = |node: usize| {
            of_known(&|round| round.syncs_per_1000_writes.get(node).copied()).unwrap_or_default()
        };
        let read = |at: usize| of_known(&|round| round.read_latency_us.map(|read| read[at]));
        let mut errors = BTreeMap::new();
        for (reason, count) in rounds.iter().flat_map(|round| &round.errors) {
            *errors.entry(*reason).or_default() += count;
        }
        Self {
            case: first.case.clone(),
            round: rounds.len() as u32,
            seconds: of(&|round| round.seconds),
            operations: of(&|round| round.operations as f64) as u64,
            per_second: of(&|round| round.per_second),
            latency_us: std::array::from_fn(|at| of(&|round| round.latency_us[at])),
            latency_max_us: of(&|round| round.latency_max_us),
            read_latency_us: read(0).zip(read(1)).map(|(p50, p99)| [p50, p99]),
            by_followers: of_known(&|round| round.by_followers),
            waited: of_known(&|round| round.waited),
            server_us: of_known(&|round| round.server_us),
            client_us: of_known(&|round| round.client_us),
            syncs_per_1000_writes: (0..nodes.unwrap_or(0)).map(syncs).collect(),
            operations_per_entry: of_known(&|round| round.operations_per_entry),
            peer_requests: of_known(&|round| round.peer_requests),
            peer_frames: of_known(&|round| round.peer_frames),
            other_cores: of_known(&|round| round.other_cores),
            errors,
        }
    }

    fn to_json(&self, kind: &str) -> Json {
        let [p50, p95, p99, p999] = self.latency_us;
        let of = if kind == "median" { "rounds" } else { "round" };
        let mut line = json!({
            "kind": kind,
            "binary": self.case.label,
            "ranges": self.case.ranges,
            "workload": self.case.workload.name(),
            "level": self.case.request_options.level.name(),
            "in_sessions": self.case.request_options.in_session,
            "receipts": self.case.request_options.receipt_name(),
            "distribution": self.case.distribution.name(),
            "clients": self.case.clients,
            "seconds": self.seconds,
            "operations": self.operations,
            "operations_per_second": self.per_second,
            "latency_us": {
                "p50": p50, "p95": p95, "p99": p99, "p99.9": p999, "max": self.latency_max_us,
            },
            "read_latency_us": self.read_latency_us.map(|[p50, p99]| json!({ "p50": p50, "p99": p99 })),
            "reads_by_followers": self.by_followers,
            "reads_that_waited": self.waited,
            "server_cpu_us_per_operation": self.server_us,
            "client_cpu_us_per_operation": self.client_us,
            "syncs_per_1000_writes_by_node": self.syncs_per_1000_writes,
            "operations_per_entry": self.operations_per_entry,
            "peer_requests_per_operation": self.peer_requests,
            "peer_frames_per_operation": self.peer_frames,
            "other_cores_busy": self.other_cores,
            "errors": self.errors,
        });
        line[of] = json!(self.round);
        line
    }
}

impl IdleRow {
    fn to_json(&self) -> Json {
        json!({
            "kind": "idle",
            "idle_ranges": self.ranges,
            "ranges": self.total_ranges,
            "puts_per_second": self.puts_per_second,
            "seconds": self.seconds,
            "cpu_percent_by_node": self.cpu_percent,
            "resident_bytes_by_node": self.resident,
            "sent_bytes_per_second_by_node": self.sent_per_second,
            "led_after_kill_seconds": self.failover.map(|after| after.as_secs_f64()),
        })
    }
}

/// For an even number of figures, the upper of the two in the middle. `None` if empty.
fn median(mut figures: Vec<f64>) -> Option<f64> {
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied()
}

fn optional(figure: Option<f64>, digits: usize) -> String {
    list(figure.as_slice(), digits)
}

/// One figure per node: `12 11 13`.
fn list(figures: &[f64], digits: usize) -> String {
    if figures.is_empty() {
        return "-".to_string();
    }
    figures.iter().map(|figure| format!("{figure:.digits$}")).collect::<Vec<_>>().join(" ")
}

pub(crate) fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    rows.for_each(|row| {
        table.add_row(row);
    });
    table.column_iter_mut().for_each(|column| {
        column.set_cell_alignment(CellAlignment::Right);
    });
    let lines: Vec<String> = table.lines().map(|line| line.trim_end().to_string()).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use latitude_client::{Level, ReceiptDetail};

    use super::*;

    fn round(round: u32, clients: u32, per_second: f64) -> Round {
        Round {
            case: Case {
                label: String::new(),
                ranges: Some(1),
                workload: Workload::Put,
                request_options: RequestOptions {
                    level: Level::Sequential,
                    in_session: true,
                    receipt: ReceiptDetail::Short,
                },
                distribution: Distribution::Uniform,
                clients,
            },
            round,
            seconds: 10.0,
            operations: 1,
            per_second,
            latency_us: [100.0, 200.0, 300.0, 4000.0],
            latency_max_us: 5000.0,
            read_latency_us: None,
            by_followers: Some(per_second / 1000.0),
            waited: None,
            server_us: Some(per_second / 100.0),
            client_us: None,
            syncs_per_1000_writes: vec![per_second, 7.0],
            operations_per_entry: None,
            peer_requests: Some(1.75),
            peer_frames: None,
            other_cores: None,
            errors: BTreeMap::from([("NO_QUORUM", 1)]),
        }
    }

    fn report() -> Report {
        let rounds = [(1, 64, 500.0), (1, 1, 9.0), (2, 64, 900.0), (2, 1, 7.0), (3, 64, 800.0)];
        Report {
            rounds: rounds.map(|(at, clients, rate)| round(at, clients, rate)).into(),
            wide_area: Vec::new(),
            wide_area_tables: Vec::new(),
            idle: vec![IdleRow {
                ranges: 64,
                total_ranges: 66,
                puts_per_second: 0.0,
                seconds: 20.0,
                cpu_percent: vec![1.25, 2.0],
                resident: vec![100 << 20, 1 << 20],
                sent_per_second: vec![2048.0, 0.0],
                failover: None,
            }],
        }
    }

    #[test]
    fn each_case_has_one_median_in_run_order() {
        let medians = report().medians();
        let found: Vec<_> = medians
            .iter()
            .map(|median| (median.case.clients, median.round, median.per_second))
            .collect();
        assert_eq!(found, [(64, 3, 800.0), (1, 2, 9.0)]);
        assert_eq!(medians[0].syncs_per_1000_writes, [800.0, 7.0]);
        assert_eq!(medians[0].server_us, Some(8.0));
        assert_eq!((medians[0].by_followers, medians[0].waited), (Some(0.8), None));
        assert_eq!(medians[0].errors, BTreeMap::from([("NO_QUORUM", 3)]));
    }

    #[test]
    fn a_table_shows_medians_errors_and_idle_nodes() {
        let text = report().render(Style::Table);
        for part in [
            "sequential in sessions",
            "500-900",
            "800 7",
            "errors: put with 64 clients, sequential in sessions: NO_QUORUM 3",
            "1.2 2.0",
            "100 1",
        ] {
            assert!(text.contains(part), "{part} is missing:\n{text}");
        }
    }

    #[test]
    fn tables_fit_a_terminal_and_only_cases_with_reads_show_read_latency() {
        let mut report = report();
        assert!(!report.render(Style::Table).contains("READ P50"));
        report.rounds[1].read_latency_us = Some([250.0, 750.0]);
        let reads = report.read_table().unwrap();
        assert_eq!(reads.lines().count(), 2, "{reads}");
        assert!(reads.contains("0.75"), "{reads}");
        let text = report.render(Style::Table);
        assert!(text.lines().all(|line| line.len() <= 100), "{text}");
    }

    #[test]
    fn a_count_that_the_nodes_lack_is_a_dash() {
        let table = report().traffic_table().unwrap();
        let last: Vec<_> = table.split_whitespace().rev().take(2).collect();
        assert_eq!(last, ["-", "1.75"], "{table}");
        assert!(!table.contains("RANGES") && report().relative_table().is_none(), "{table}");
    }

    #[test]
    fn cpu_time_is_compared_with_the_first_ranges_and_the_first_binary_of_the_same_round() {
        let clusters = [
            ("#1", Some(1), [10.0, 40.0]),
            ("#1", Some(64), [20.0, 320.0]),
            ("#2", Some(1), [5.0, 20.0]),
            ("#2", Some(64), [15.0, 240.0]),
            ("etcd", None, [30.0, 120.0]),
        ];
        let rounds = [0, 1].into_iter().flat_map(|at| {
            clusters.map(|(label, ranges, cpu)| {
                let round = round(at as u32 + 1, 64, 1.0);
                let case = Case { label: label.into(), ranges, ..round.case.clone() };
                Round { case, server_us: Some(cpu[at]), ..round }
            })
        });
        let report = Report { rounds: rounds.collect(), ..Report::default() };
        let table = report.relative_table().unwrap();
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let rows =
            table.lines().map(|line| words(line).replace(" put sequential in sessions 64", ":"));
        let expected = [
            "#1 64: 4.00 ±69% -",
            "#2 1: - 0.50 ±0%",
            "#2 64: 6.00 ±69% 0.75 ±0%",
            "etcd -: - 3.00 ±0%",
        ];
        assert_eq!(rows.skip(1).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn json_has_a_line_for_every_round_and_every_median() {
        let text = report().render(Style::JsonLines);
        let lines: Vec<Json> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let kinds: Vec<_> = lines.iter().map(|line| line["kind"].as_str().unwrap()).collect();
        assert_eq!(kinds, [["round"; 5].as_slice(), &["median"; 2], &["idle"]].concat());
        assert_eq!(lines[0]["round"], 1);
        assert_eq!(lines[5]["rounds"], 3);
        assert_eq!(lines[5]["latency_us"]["p99.9"], 4000.0);
        assert_eq!(lines[5]["client_cpu_us_per_operation"], Json::Null);
    }
}
