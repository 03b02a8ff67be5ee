//! Renders the tables of the page. A figure in which Latitude loses to etcd is bold.

use anyhow::Result;
use serde_json::{Value, json};

use crate::rows::{CPU, Pair, RATE, REGIONS, Rows, Spread};

type Render = fn(&Rows) -> Result<String>;

/// Each table with the name of its markers.
pub(super) const ALL: [(&str, Render); 15] = [
    ("regions", regions),
    ("queries", queries),
    ("failover", failover),
    ("long", long),
    ("throughput", throughput),
    ("ranges", ranges),
    ("transactions", transactions),
    ("http", http),
    ("coordination", coordination),
    ("large", large),
    ("outages", outages),
    ("overload", overload),
    ("neighbours", |rows| neighbours(rows, "neighbours")),
    ("distant-neighbours", |rows| neighbours(rows, "distant-neighbours")),
    ("commands", commands),
];

const P50: &str = "/latency_ms/p50";
const P99: &str = "/latency_ms/p99";

/// A line's title, and the part, workload and number of ranges of its rounds.
type Case = (&'static str, &'static str, &'static str, u32);

fn regions(rows: &Rows) -> Result<String> {
    let mut lines = Vec::new();
    for first in rows.select(json!({ "kind": "wide_area_cost", "region": REGIONS[0] }))?.0 {
        let costs =
            rows.select(json!({ "kind": "wide_area_cost", "operation": first["operation"] }))?;
        let latitude = by_region(&costs, cost);
        let etcd = if first["etcd"].is_null() {
            String::new()
        } else {
            by_region(&costs, |row| cell(row, "/etcd"))
        };
        lines.push(format!("{} | {latitude} | {etcd}", cells(&first, &["/operation", "/unit"])));
    }
    let local = rows.select(json!({ "kind": "wide_area" }))?;
    for (index, near) in local.0[0]["near"].as_array().into_iter().flatten().enumerate() {
        let medians = by_region(&local, |row| cell(&row["near"][index], "/far_apart_ms/p50"));
        lines.push(format!("{}, median | ms | {medians} | ", cell(near, "/operation")));
    }
    Ok(table("from eu / us / ap | unit | Latitude | etcd", lines))
}

/// Latitude's cost, in bold if it is higher than etcd's after rounding.
fn cost(row: &Value) -> String {
    let is_higher = row["etcd"].is_number() && row["latitude"].as_f64() > row["etcd"].as_f64();
    let printed = cell(row, "/latitude");
    bold_if(is_higher && printed != cell(row, "/etcd"), printed)
}

fn by_region(rows: &Rows, figure: impl Fn(&Value) -> String) -> String {
    rows.0.iter().map(figure).collect::<Vec<_>>().join(" / ")
}

fn queries(rows: &Rows) -> Result<String> {
    let Rows(loads) = rows.select(json!({ "kind": "wide_area_transactions" }))?;
    let pointers = ["/operation", "/ranges", P50, P99, "/sent", "/wrong", "/errors"];
    let header = "operation | ranges | median, ms | 99th percentile, ms | sent | wrong | failed";
    Ok(table(header, loads.iter().map(|load| cells(load, &pointers))))
}

fn failover(rows: &Rows) -> Result<String> {
    let mut lines = Vec::new();
    for first in rows.select(json!({ "kind": "failover", "binary": "etcd", "round": 1 }))?.0 {
        let trials = rows.select(json!({ "fault": first["fault"], "region": first["region"] }))?;
        let (ours, latitude) = outage(&trials.select(json!({ "binary": "#1" }))?)?;
        let (theirs, etcd) = outage(&trials.select(json!({ "binary": "etcd" }))?)?;
        let case = cells(&first, &["/fault", "/region"]);
        lines.push(format!("{case} | {} | {etcd}", bold_if(ours > theirs, latitude)));
    }
    Ok(table("fault | client | Latitude, s | etcd, s", lines))
}

/// The median outage of some trials, and their cell.
fn outage(trials: &Rows) -> Result<(f64, String)> {
    let Spread { min, median, max } = trials.spread("/outage_seconds")?;
    let spread = format!("{median:.2} ({min:.2} to {max:.2})");
    let text = match trials.0.iter().filter(|trial| trial["result"] == "down").count() {
        0 => spread,
        down if down == trials.0.len() => "no recovery".to_owned(),
        down => format!("{spread}, no recovery in {down}"),
    };
    Ok((median, text))
}

/// Failed operations are listed, because they are a result of a long load.
fn long(rows: &Rows) -> Result<String> {
    let mut lines = Vec::new();
    for (level, workload) in
        [("strict", "put"), ("causal", "put"), ("strict", "get"), ("causal", "get")]
    {
        let rounds = rows.select(json!({ "kind": "round", "workload": workload }))?;
        // A causal get needs no quorum, so it is not compared with a linearizable one.
        let is_compared = (level, workload) != ("causal", "get");
        let etcd = rounds.select(json!({ "part": "long-etcd" }))?;
        if level == "strict" {
            lines.push(format!("etcd's {workload} |  | {}", long_cells(&etcd, None)?));
        }
        for ranges in [1, 64] {
            let round = rounds.select(json!({ "part": format!("long-{level}-{ranges}") }))?;
            let figures = long_cells(&round, is_compared.then_some(&etcd))?;
            lines.push(format!("{level} {workload} | {ranges} | {figures}"));
        }
    }
    Ok(table(
        "operation | ranges | per second | ratio | median, ms | 99th percentile, ms | failed",
        lines,
    ))
}

fn long_cells(round: &Rows, etcd: Option<&Rows>) -> Result<String> {
    let ratio = |pointer: &str| -> Result<Option<f64>> {
        etcd.map(|etcd| Ok(round.ratio(etcd, pointer)?.median)).transpose()
    };
    let rate = ratio(RATE)?.map(|ratio| bold_if(ratio < 1.0, format!("{ratio:.2}")));
    let mut cells = vec![number(round.median(RATE)?), rate.unwrap_or_default()];
    for pointer in ["/latency_us/p50", "/latency_us/p99"] {
        cells.push(bold_if(ratio(pointer)? > Some(1.0), number(round.median(pointer)? / 1e3)));
    }
    cells.push(cell(&round.0[0], "/errors"));
    Ok(cells.join(" | "))
}

fn throughput(rows: &Rows) -> Result<String> {
    let mut lines = Vec::new();
    for (title, part, workload) in [
        ("strict put", "strict", "put"),
        ("strict put, 512 clients", "crowd", "put"),
        ("causal put", "causal", "put"),
        ("strict get", "strict", "get"),
        ("strict put, one client", "single", "put"),
        ("YCSB A: half are updates", "ycsb", "a"),
        ("YCSB B: 95 % reads", "ycsb", "b"),
        ("YCSB C: only reads", "ycsb", "c"),
        ("YCSB D: reads of new records", "ycsb", "d"),
        ("YCSB E: short scans", "ycsb", "e"),
        ("YCSB F: read, modify, write", "ycsb", "f"),
    ] {
        let one = rows.pair(part, workload, 1)?;
        let many = if part == "single" {
            String::new()
        } else {
            rate_ratio(&rows.pair(part, workload, 64)?)?
        };
        lines.push(format!(
            "{title} | {} | {} | {many}",
            number(one.peer.median(RATE)?),
            rate_ratio(&one)?
        ));
    }
    Ok(table("workload | etcd, per second | ratio, 1 range | ratio, 64 ranges", lines))
}

fn ranges(rows: &Rows) -> Result<String> {
    let (one, mut lines) = (rows.rounds("ranges", "put", Some(1))?, Vec::new());
    for count in [1, 64, 1024] {
        let rounds = rows.rounds("ranges", "put", Some(count))?;
        let (cpu, relative) = (rounds.median(CPU)?, rounds.ratio(&one, CPU)?.median);
        let figures = [cpu, relative, rounds.median("/operations_per_entry")?].map(number);
        lines.push(format!("{} | {}", grouped(count.into()), figures.join(" | ")));
    }
    Ok(table(
        "ranges | CPU time of a strict put, µs | relative to one range | puts in a log entry",
        lines,
    ))
}

fn transactions(rows: &Rows) -> Result<String> {
    let cases = [
        ("transfer within a range", "transactions", "transfer", 1),
        ("transfer across two ranges", "transactions", "transfer", 2),
        ("contended, within a range", "transactions", "contended transfer", 1),
        ("contended, across two ranges", "transactions", "contended transfer", 2),
        ("order on one counter", "transactions", "order on one counter", 2),
    ];
    beside_etcd(rows, &cases)
}

fn http(rows: &Rows) -> Result<String> {
    beside_etcd(rows, &[("put", "http", "put", 1), ("get", "http", "get", 1)])
}

fn coordination(rows: &Rows) -> Result<String> {
    let cases = [
        ("event at the leader", "watch", "leader", 1),
        ("event at a follower", "watch", "follower", 1),
        ("event at 1,000 watchers", "watch-many", "many", 1),
        ("the same through Latitude's SDK", "watch-sdk", "many", 1),
        ("hand-over of a lock", "locks", "hand-over", 1),
    ];
    Ok(format!("{}\n{}", beside_etcd(rows, &cases)?, watch_load(rows)?))
}

/// States the load of the many watchers. On a busy machine, their latency would measure the queues for its cores.
fn watch_load(rows: &Rows) -> Result<String> {
    let Pair { latitude, peer } = rows.pair("watch-many", "many", 1)?;
    let (ours, theirs) = (latitude.spread("/busy_cores")?.max, peer.spread("/busy_cores")?.max);
    let cores = latitude.median("/cores")?;
    let verdict = match ours.max(theirs) > cores / 2.0 {
        true => " That is more than half, so these latencies include waits for a core.",
        false => "",
    };
    Ok(format!(
        "With 1,000 bare streams, Latitude and its clients used at most {ours:.2} of {cores} cores, and etcd {theirs:.2}.{verdict}\n"
    ))
}

fn beside_etcd(rows: &Rows, cases: &[Case]) -> Result<String> {
    let mut lines = Vec::new();
    for &(title, part, workload, ranges) in cases {
        let pair = rows.pair(part, workload, ranges)?;
        let both = |pointer: &str| -> Result<String> {
            let [ours, theirs] = pair.medians(pointer)?;
            let loses = pointer != RATE && ours > theirs;
            Ok(format!("{} / {}", bold_if(loses, number(ours)), number(theirs)))
        };
        // The writer sets the rate of events.
        let ratio = if part.starts_with("watch") { String::new() } else { rate_ratio(&pair)? };
        lines.push(format!(
            "{title} | {} | {ratio} | {} | {}",
            both(RATE)?,
            both(P50)?,
            both(P99)?
        ));
    }
    Ok(table("Latitude / etcd | per second | ratio | median, ms | 99th percentile, ms", lines))
}

fn large(rows: &Rows) -> Result<String> {
    let Rows(steps) = rows.select(json!({ "kind": "large" }))?;
    let pointers = [
        "/step",
        "/seconds",
        RATE,
        P99,
        "/debt_mb",
        "/resident_mb",
        "/disk_mb",
        "/stalls",
        "/errors",
    ];
    let header = "step | seconds | per second | 99th percentile, ms | compaction debt, MB | memory, MB | disk, MB | write stalls | failed";
    let lines = steps.iter().map(|step| cells(step, &pointers) + &cell(step, "/failure"));
    Ok(format!(
        "The load wrote {} rows.\n\n{}",
        cell(&steps[0], "/operations"),
        table(header, lines)
    ))
}

fn outages(rows: &Rows) -> Result<String> {
    let mut lines = Vec::new();
    for level in ["strict", "causal"] {
        let details = |step: &str, pointers: &[&str]| -> Result<String> {
            let Rows(steps) = rows.select(json!({ "step": format!("{level}-{step}") }))?;
            Ok(cells(&steps[0]["details"], pointers))
        };
        let outage = details("outage", &["/get_p99_ms", "/failed_gets", "/missed_mb"])?;
        lines.push(format!(
            "{level} | {outage} | {}",
            details("return", &["/received_mb", "/snapshots"])?
        ));
    }
    let header = "overwrites | other gets: 99th percentile, ms | failed gets | missed by the node, MB | received, MB | snapshots";
    Ok(table(header, lines))
}

fn overload(rows: &Rows) -> Result<String> {
    let Rows(phases) = rows.select(json!({ "kind": "overload" }))?;
    let pointers = [
        "/phase",
        "/offered_to_capacity",
        RATE,
        P99,
        "/node_latency_ms/p99",
        "/longest_renewal_ms",
        "/idle_longest_renewal_ms",
        "/locks_lost",
        "/idle_locks_lost",
        "/elections",
        "/errors",
    ];
    let header = "phase | offered, times the first rate | successful per second | 99th percentile, ms | in the nodes, ms | longest renewal, ms | longest idle renewal, ms | locks lost | idle locks lost | elections | failed";
    let table = table(header, phases.iter().map(|phase| cells(phase, &pointers)));
    // More requests in flight can give a higher rate, so the benchmark's name for this phase would mislead.
    let table = table.replace("| capacity |", "| 512 in flight |");
    Ok(match phases.last().and_then(|phase| phase["normal_after_seconds"].as_u64()) {
        Some(seconds) => format!("{table}\nLatency was normal {seconds} s after the overload.\n"),
        None => format!("{table}\nLatency did not return to normal within the last phase.\n"),
    })
}

fn neighbours(rows: &Rows, part: &str) -> Result<String> {
    let Rows(floods) = rows.select(json!({ "part": part, "kind": "neighbours" }))?;
    let pointers = [
        "/flood",
        RATE,
        "/node_cores/flood",
        "/light/idle_ms/p50",
        "/light/flood_ms/p50",
        "/light/delay_ms",
        "/light/failed",
        "/locks_lost",
        "/elections",
        "/promise",
    ];
    let header = "flood | per second | cores of the nodes | idle median, ms | median, ms | longest delay, ms | failed | locks lost | elections | promise";
    Ok(table(header, floods.iter().map(|flood| cells(flood, &pointers))))
}

fn commands(rows: &Rows) -> Result<String> {
    let Rows(commands) = rows.select(json!({ "kind": "command" }))?;
    let line = |row: &Value| {
        format!(
            "{} | `latitude bench {}`",
            cells(row, &["/part", "/commit", "/seconds"]),
            cell(row, "/arguments")
        )
    };
    Ok(table("part | commit | seconds | command", commands.iter().map(line)))
}

fn table(header: &str, lines: impl IntoIterator<Item = String>) -> String {
    let rule = "| --- ".repeat(header.split('|').count());
    let mut table = format!("| {header} |\n{rule}|\n");
    table.extend(lines.into_iter().map(|line| format!("| {line} |\n")));
    table
}

fn cells(row: &Value, pointers: &[&str]) -> String {
    pointers.iter().map(|pointer| cell(row, pointer)).collect::<Vec<_>>().join(" | ")
}

/// Empty if the row lacks the figure.
fn cell(row: &Value, pointer: &str) -> String {
    match row.pointer(pointer).unwrap_or(&Value::Null) {
        Value::String(text) => text.clone(),
        Value::Object(counts) => {
            let counts = counts.iter().map(|(name, count)| format!("{} `{name}`", cell(count, "")));
            counts.collect::<Vec<_>>().join(", ")
        }
        figure => {
            figure.as_u64().map(grouped).or_else(|| figure.as_f64().map(number)).unwrap_or_default()
        }
    }
}

fn rate_ratio(pair: &Pair) -> Result<String> {
    let Spread { min, median, max } = pair.advantage(RATE)?;
    Ok(format!("{} ({min:.2} to {max:.2})", bold_if(median < 1.0, format!("{median:.2}"))))
}

fn bold_if(loses: bool, text: String) -> String {
    if loses { format!("**{text}**") } else { text }
}

pub(super) fn number(figure: f64) -> String {
    if figure < 9.95 { format!("{figure:.1}") } else { grouped(figure.round() as u64) }
}

fn grouped(count: u64) -> String {
    match count / 1000 {
        0 => count.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), count % 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_round_shows_its_losses_and_its_failures() {
        let round = |rate: u32, p50: u32, p99: u32| {
            let latency = json!({ "p50": p50, "p99": p99 });
            Rows(vec![
                json!({ "operations_per_second": rate, "latency_us": latency, "errors": { "A": 2 } }),
            ])
        };
        let (ours, etcd) = (round(50, 1_000, 30_000), round(100, 2_000, 9_000));
        assert_eq!(long_cells(&ours, Some(&etcd)).unwrap(), "50 | **0.50** | 1.0 | **30** | 2 `A`");
        assert_eq!(long_cells(&ours, None).unwrap(), "50 |  | 1.0 | 30 | 2 `A`");
    }

    #[test]
    fn a_cost_is_bold_only_if_the_printed_figures_differ() {
        let costs = [83.4, 83.6].map(|ms| cost(&json!({ "latitude": ms, "etcd": 83.1 })));
        assert_eq!(costs, ["83", "**84**"]);
    }

    #[test]
    fn an_outage_without_an_end_is_marked() {
        let up = json!({ "outage_seconds": 1, "result": "up" });
        let down = json!({ "outage_seconds": 9, "result": "down" });
        let text = |trials: [&Value; 3]| outage(&Rows(trials.map(Value::clone).into())).unwrap().1;
        assert_eq!(text([&up; 3]), "1.00 (1.00 to 1.00)");
        assert_eq!(text([&up, &down, &up]), "1.00 (1.00 to 9.00), no recovery in 1");
        assert_eq!(text([&down; 3]), "no recovery");
    }

    #[test]
    fn watchers_that_use_more_than_half_of_the_cores_are_marked() {
        let load = |etcd: f64| {
            let round = |ranges: Option<u32>, busy: f64| {
                json!({
                    "part": "watch-many", "kind": "watch", "workload": "many", "ranges": ranges,
                    "busy_cores": busy, "cores": 2,
                })
            };
            watch_load(&Rows(vec![round(Some(1), 0.5), round(None, etcd)])).unwrap()
        };
        assert!(load(1.0).ends_with("at most 0.50 of 2 cores, and etcd 1.00.\n"));
        assert!(load(1.1).contains("more than half"));
    }

    #[test]
    fn a_lower_rate_and_a_higher_latency_than_those_of_etcd_are_bold() {
        let round = |ranges: Option<u32>, rate: u32, p50: f64, p99: f64| {
            json!({
                "part": "http", "kind": "http", "workload": "put", "ranges": ranges,
                "operations_per_second": rate, "latency_ms": { "p50": p50, "p99": p99 },
            })
        };
        let rows = Rows(vec![round(Some(1), 502, 1.26, 30.4), round(None, 1004, 2.0, 9.96)]);
        let table = beside_etcd(&rows, &[("put", "http", "put", 1)]).unwrap();
        let line = "| put | 502 / 1,004 | **0.50** (0.50 to 0.50) | 1.3 / 2.0 | **30** / 10 |";
        assert_eq!(table.lines().last(), Some(line));
    }
}
