//! Compares Latitude with etcd and Redis on this machine.
//!
//! ```text
//!   workload ─▶ latitude bench --binary latitude,PEER ─▶ rounds  1 64 P 1 64 P … ─▶ ratios ─▶ table
//!               (Latitude with 1 and with 64 ranges)                                  └─▶ benches/floors.toml
//! ```
//!
//! The machine's load varies, so each ratio compares two rounds of the same turn.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};

use crate::cargo::{output, root};
use crate::release::pgo;
use crate::rows::{CPU, RATE, Rows, Spread};
use crate::run::build_with;

pub(crate) const FLOORS: &str = "benches/floors.toml";

/// The name of the comparison that runs `latitude bench ycsb`.
const YCSB: &str = "ycsb";
/// The names of the comparisons that run the subcommand of the same name.
const WATCH: &str = "watch";
const LOCKS: &str = "locks";
/// The puts a second for 1,000 watchers. With Latitude or etcd, they must leave half of two cores idle.
pub(crate) const WATCH_RATE: &str = "20";

/// One run of `latitude bench`, on Latitude and on a peer. It has a row for each workload and number of ranges.
#[derive(Debug)]
struct Comparison {
    name: &'static str,
    peer: &'static str,
    workloads: &'static [&'static str],
    level: &'static str,
    clients: &'static str,
    ranges: &'static [u32],
}

const STRICT_PUT: Comparison = Comparison {
    name: "strict-put",
    peer: "etcd",
    workloads: &["put"],
    level: "strict",
    clients: "64",
    ranges: &[1, 64],
};

const COMPARISONS: [Comparison; 8] = [
    STRICT_PUT,
    Comparison { name: "causal-put", level: "causal", ..STRICT_PUT },
    Comparison { name: "single-put", clients: "1", ranges: &[1], ..STRICT_PUT },
    Comparison { name: "strict-get", workloads: &["get"], ..STRICT_PUT },
    Comparison {
        name: "local-get",
        peer: "redis",
        workloads: &["get"],
        level: "causal",
        ranges: &[1],
        ..STRICT_PUT
    },
    Comparison { name: YCSB, workloads: &["a", "b", "c", "d", "e", "f"], ..STRICT_PUT },
    Comparison {
        name: WATCH,
        workloads: &["leader", "follower", "many"],
        ranges: &[1],
        ..STRICT_PUT
    },
    Comparison { name: LOCKS, workloads: &["hand-over"], ranges: &[1], ..STRICT_PUT },
];

impl Comparison {
    /// The name, workload and number of ranges of each row. The name identifies the row in [`FLOORS`].
    fn rows(&self) -> Vec<(String, &'static str, u32)> {
        let mut rows = Vec::new();
        for workload in self.workloads {
            for ranges in self.ranges {
                let case =
                    if self.workloads.len() > 1 { format!("-{workload}") } else { String::new() };
                let count = if *ranges > 1 { format!("-{ranges}") } else { String::new() };
                rows.push((format!("{}{case}{count}", self.name), *workload, *ranges));
            }
        }
        rows
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Arguments {
    check: bool,
    /// The names of the comparisons to run; all if empty.
    only: Vec<&'static str>,
    etcd: Option<PathBuf>,
    redis: Option<PathBuf>,
    /// The program to compare; built from this source tree if `None`.
    latitude: Option<PathBuf>,
    rounds: Option<u32>,
    seconds: Option<u32>,
    connections: Option<u32>,
}

impl Arguments {
    fn parse(args: &[String]) -> Result<Self> {
        let (mut parsed, mut args) = (Self::default(), args.iter());
        while let Some(name) = args.next() {
            if name == "--check" {
                parsed.check = true;
                continue;
            }
            let mut value = || args.next().with_context(|| format!("{name} needs a value"));
            let count = |text: &String| {
                let count = text.parse().ok().filter(|count| *count > 0);
                count.with_context(|| format!("{name} {text}: expected a number above 0")).map(Some)
            };
            match name.as_str() {
                "--etcd" => parsed.etcd = Some(program(name, value()?, Some("etcd"))?),
                "--redis" => parsed.redis = Some(program(name, value()?, Some("redis-server"))?),
                "--latitude" => parsed.latitude = Some(program(name, value()?, None)?),
                "--only" => {
                    parsed.only = value()?.split(',').map(comparison_name).collect::<Result<_>>()?
                }
                "--rounds" => parsed.rounds = count(value()?)?,
                "--seconds" => parsed.seconds = count(value()?)?,
                "--connections" => parsed.connections = count(value()?)?,
                _ => bail!(
                    "takes --check, --only NAMES, --etcd PATH, --redis PATH, --latitude PATH, --rounds N, \
                     --seconds N and --connections N, got `{name}`"
                ),
            }
        }
        Ok(parsed)
    }
}

fn comparison_name(text: &str) -> Result<&'static str> {
    let names = COMPARISONS.map(|comparison| comparison.name);
    let found = names.into_iter().find(|name| *name == text);
    found.with_context(|| format!("--only {text}: expected one of {}", names.join(", ")))
}

/// Checks the path of a program. `latitude bench` recognizes a peer by its file name, which must be `expected`.
fn program(flag: &str, path: &str, expected: Option<&str>) -> Result<PathBuf> {
    let path = PathBuf::from(path);
    ensure!(path.is_file(), "{flag} {}: no such file", path.display());
    if let Some(expected) = expected {
        ensure!(
            path.ends_with(expected),
            "{flag} {}: the program must be named {expected}",
            path.display()
        );
    }
    Ok(path)
}

fn on_path(name: &str) -> Option<PathBuf> {
    let dirs = env::var_os("PATH")?;
    env::split_paths(&dirs).map(|dir| dir.join(name)).find(|path| path.is_file())
}

/// The results of a comparison: the medians of Latitude and of the peer, and their ratios.
#[derive(Debug)]
struct Outcome {
    per_second: [f64; 2],
    server_us: [f64; 2],
    throughput: Spread,
    cpu: Spread,
    /// The ratio of the median latencies.
    p50: Spread,
    p50_ms: [f64; 2],
    p99: Spread,
    p99_ms: [f64; 2],
}

impl Outcome {
    /// Reads the rounds of one workload from the output of `latitude bench`: those of Latitude with `ranges`
    /// ranges, and those of the peer.
    fn parse(lines: &str, part: &str, workload: &str, ranges: u32) -> Result<Self> {
        let rows = Rows::parse(lines, part).context("cannot parse the output of latitude bench")?;
        let pair = rows.pair(part, workload, ranges)?;
        let is_in_us = pair.peer.0.iter().any(|row| row["kind"] == "round");
        let (unit, per_ms) = if is_in_us { ("us", 1000.0) } else { ("ms", 1.0) };
        let [p50, p99] = ["p50", "p99"].map(|name| format!("/latency_{unit}/{name}"));
        Ok(Self {
            per_second: pair.medians(RATE)?,
            server_us: pair.medians(CPU)?,
            throughput: pair.advantage(RATE)?,
            cpu: pair.advantage(CPU)?,
            p50: pair.advantage(&p50)?,
            p50_ms: pair.medians(&p50)?.map(|time| time / per_ms),
            p99: pair.advantage(&p99)?,
            p99_ms: pair.medians(&p99)?.map(|time| time / per_ms),
        })
    }
}

/// The minimum ratios of a comparison, and the target ratio of its throughput.
#[derive(Debug, Default, PartialEq, Clone, Copy)]
struct Floor {
    throughput: f64,
    cpu: f64,
    p50: f64,
    goal: f64,
}

/// Parses the floors. Supports only sections and numbers, because the file needs no other part of TOML.
fn floors(text: &str) -> Result<BTreeMap<String, Floor>> {
    let (mut floors, mut section) = (BTreeMap::<String, Floor>::new(), String::new());
    for line in text.lines() {
        let line = line.split('#').next().unwrap_or_default().trim();
        if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            section = name.to_owned();
        } else if !line.is_empty() {
            let (key, value) = line.split_once('=').with_context(|| format!("`{line}`"))?;
            let value = value.trim().parse().with_context(|| format!("`{line}`"))?;
            let floor = floors.entry(section.clone()).or_default();
            match key.trim() {
                "throughput" => floor.throughput = value,
                "cpu" => floor.cpu = value,
                "p50" => floor.p50 = value,
                "goal" => floor.goal = value,
                key => bail!("`{key}` is unknown: expected throughput, cpu, p50 or goal"),
            }
        }
    }
    Ok(floors)
}

/// Runs all comparisons whose peer is installed, and prints a table.
pub(crate) fn compare(args: &[String]) -> Result<()> {
    let args = Arguments::parse(args)?;
    let floors_text = fs::read_to_string(root().join(FLOORS)).context(FLOORS)?;
    let floors = floors(&floors_text).context(FLOORS)?;
    let chosen =
        |comparison: &&Comparison| args.only.is_empty() || args.only.contains(&comparison.name);
    let comparisons: Vec<_> = COMPARISONS.iter().filter(chosen).collect();
    let mut peers = BTreeMap::from([
        ("etcd", args.etcd.clone().or_else(|| on_path("etcd"))),
        ("redis", args.redis.clone().or_else(|| on_path("redis-server"))),
    ]);
    peers.retain(|peer, _| comparisons.iter().any(|comparison| comparison.peer == *peer));
    let missing: Vec<_> =
        peers.iter().filter(|(_, path)| path.is_none()).map(|(name, _)| *name).collect();
    let enough = if args.check { missing.is_empty() } else { missing.len() < peers.len() };
    ensure!(
        enough,
        "not found on PATH: {}. Install them (docs/performance.md), or pass \
             --etcd PATH and --redis PATH",
        missing.join(", ")
    );
    let latitude = match &args.latitude {
        Some(latitude) => latitude.clone(),
        None => fastest()?,
    };
    let (mut table, mut low) = (vec![header()], Vec::new());
    let mut latencies = vec![latency_line(["", "P50 ms", "P99 ms", "P99 RATIO"])];
    for comparison in comparisons {
        let Some(Some(peer)) = peers.get(comparison.peer) else { continue };
        println!("{}: Latitude and {}", comparison.name, comparison.peer);
        let lines = output(&mut command(comparison, &latitude, peer, &args))?;
        for (name, workload, ranges) in comparison.rows() {
            let outcome =
                Outcome::parse(&lines, comparison.name, workload, ranges).context(name.clone())?;
            let floor = floors.get(&name).copied().unwrap_or_default();
            for (metric, ratio, floor) in [
                ("throughput", outcome.throughput, floor.throughput),
                ("cpu", outcome.cpu, floor.cpu),
                ("p50", outcome.p50, floor.p50),
            ] {
                if ratio.median < floor {
                    low.push(format!("{name} {metric}: {:.2} is below {floor}", ratio.median));
                }
            }
            table.push(row(&name, ranges, comparison.peer, &outcome, floor));
            let [p50, p99] = [outcome.p50_ms, outcome.p99_ms]
                .map(|[ours, theirs]| format!("{ours:.2} : {theirs:.2}"));
            latencies.push(latency_line([&name, &p50, &p99, &ratio_text(outcome.p99)]));
        }
    }
    println!("\n{}\n\n{}", table.join("\n"), latencies.join("\n"));
    for name in missing {
        println!("{name} is not installed, so its comparisons were skipped");
    }
    ensure!(!args.check || low.is_empty(), "below the floors: {}", low.join("; "));
    Ok(())
}

/// Builds with profile-guided optimization if `llvm-profdata` is available, and without it otherwise.
fn fastest() -> Result<PathBuf> {
    let Err(missing) = pgo::profdata() else { return pgo::build("unknown") };
    println!(
        "{missing:#}. This build has no profile-guided optimization, so it may miss the floors."
    );
    Ok(build_with("production", &["-p", "latitude-server", "--bin", "latitude"])?.join("latitude"))
}

fn command(comparison: &Comparison, latitude: &Path, peer: &Path, args: &Arguments) -> Command {
    let (rounds, seconds) = (args.rounds.unwrap_or(5), args.seconds.unwrap_or(4));
    let workloads = comparison.workloads.join(",");
    let ranges: Vec<_> = comparison.ranges.iter().map(u32::to_string).collect();
    let mut bench = Command::new(latitude);
    bench.arg("bench");
    let binaries = format!("{},{}", latitude.display(), peer.display());
    if matches!(comparison.name, WATCH | LOCKS) {
        bench.args([comparison.name, "--binary", &binaries, "--output", "json"]);
        bench.args(["--rounds", &rounds.to_string(), "--seconds", &seconds.to_string()]);
        if comparison.name == WATCH {
            bench.args(["--bare", "--rate", WATCH_RATE]);
        }
        return bench;
    }
    if comparison.name == YCSB {
        let workloads = vec![workloads; rounds as usize].join(",");
        bench.args(["ycsb", "--workload", &workloads, "--time", &seconds.to_string()]);
    } else {
        bench.args(["--workload", &workloads, "--value-size", "1000"]);
        bench.args(["--rounds", &rounds.to_string(), "--seconds", &seconds.to_string()]);
    }
    bench.args(["--binary", &binaries]);
    bench.args(["--level", comparison.level, "--clients", comparison.clients]);
    bench.args(["--ranges", &ranges.join(","), "--output", "json"]);
    bench.args(["--warm-up", &format!("{}ms", seconds.min(4) * 250)]);
    bench.args(["--connections", &args.connections.unwrap_or(4).to_string()]);
    bench
}

fn header() -> String {
    format!(
        "{:<14}{:>7}{:>12}{:>14}{:>20}{:>7}{:>6}{:>14}{:>20}{:>7}{:>20}{:>7}",
        "",
        "RANGES",
        "LATITUDE/s",
        "PEER/s",
        "RATIO",
        "FLOOR",
        "GOAL",
        "SERVER us/op",
        "RATIO",
        "FLOOR",
        "P50 RATIO",
        "FLOOR"
    )
}

fn row(name: &str, ranges: u32, peer: &str, outcome: &Outcome, floor: Floor) -> String {
    let ([ours, theirs], [our_cpu, their_cpu]) = (outcome.per_second, outcome.server_us);
    let if_set = |ratio: f64| if ratio > 0.0 { ratio.to_string() } else { "-".to_string() };
    format!(
        "{name:<14}{ranges:>7}{ours:>12.0}{:>14}{:>20}{:>7}{:>6}{:>14}{:>20}{:>7}{:>20}{:>7}",
        format!("{peer} {theirs:.0}"),
        ratio_text(outcome.throughput),
        if_set(floor.throughput),
        if_set(floor.goal),
        format!("{our_cpu:.0} : {their_cpu:.0}"),
        ratio_text(outcome.cpu),
        if_set(floor.cpu),
        ratio_text(outcome.p50),
        if_set(floor.p50)
    )
}

fn ratio_text(Spread { min, median, max }: Spread) -> String {
    format!("{median:.2} ({min:.2}-{max:.2})")
}

fn latency_line([name, p50, p99, ratio]: [&str; 4]) -> String {
    format!("{name:<14}{p50:>20}{p99:>20}{ratio:>20}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn the_error_names_the_invalid_argument() {
        for line in [
            "--rounds",
            "--rounds 0",
            "--seconds x",
            "--etcd /nowhere/etcd",
            "--only put",
            "--fast",
        ] {
            let error = format!("{:#}", Arguments::parse(&words(line)).unwrap_err());
            assert!(error.contains(line.split(' ').next().unwrap()), "{line}: {error}");
        }
        assert!(Arguments::parse(&words("--check --rounds 3")).unwrap().check);
        assert_eq!(Arguments::parse(&words("--only watch,locks")).unwrap().only, [WATCH, LOCKS]);
    }

    #[test]
    fn ratios_compare_figures_of_the_same_round_workload_and_ranges() {
        for (kind, latency, per_ms) in [
            ("round", "latency_us", 1000.0),
            ("total", "latency_ms", 1.0),
            (WATCH, "latency_ms", 1.0),
        ] {
            let round = |binary: &str, ranges: &str, workload: &str, rate: f64, cpu: f64| {
                format!(
                    r#"{{"kind":"{kind}","binary":"{binary}","ranges":{ranges},"workload":"{workload}","errors":{{}},"{latency}":{{"p50":{rate},"p99":{cpu}}},"operations_per_second":{rate},"server_cpu_us_per_operation":{cpu}}}"#
                )
            };
            let lines = [
                round("#1", "1", "a", 100.0, 10.0),
                round("#1", "64", "a", 25.0, 60.0),
                round("etcd", "null", "a", 50.0, 30.0),
                round("etcd", "null", "b", 1.0, 1.0),
                round("#1", "1", "a", 40.0, 10.0),
                round("etcd", "null", "a", 10.0, 10.0),
                round("#1", "1", "a", 90.0, 10.0),
            ]
            .join("\n");
            let outcome = Outcome::parse(&lines, YCSB, "a", 1).unwrap();
            assert_eq!(outcome.throughput, Spread { median: 4.0, min: 2.0, max: 4.0 });
            assert_eq!(outcome.cpu, Spread { median: 3.0, min: 1.0, max: 3.0 });
            assert_eq!(outcome.p50, Spread { median: 0.5, min: 0.25, max: 0.5 });
            assert_eq!(
                (outcome.p99, outcome.p99_ms),
                (outcome.cpu, [10.0 / per_ms, 30.0 / per_ms])
            );
            let many = Outcome::parse(&lines, YCSB, "a", 64).unwrap();
            assert_eq!(many.throughput, Spread { median: 0.5, min: 0.5, max: 0.5 });
            Outcome::parse(&lines.replace(":60", ":0"), YCSB, "a", 64).unwrap_err();
            Outcome::parse(&lines, YCSB, "b", 1).unwrap_err();
            Outcome::parse(&lines.replace("{}", r#"{"NO_QUORUM":1}"#), YCSB, "a", 1).unwrap_err();
        }
    }

    #[test]
    fn each_row_of_puts_or_gets_has_a_goal() {
        let text = fs::read_to_string(root().join(FLOORS)).unwrap();
        let floors = floors(&text).unwrap();
        let compared = COMPARISONS
            .iter()
            .filter(|comparison| !matches!(comparison.name, YCSB | WATCH | LOCKS));
        let rows: Vec<_> = compared.flat_map(Comparison::rows).collect();
        assert_eq!(floors.len(), rows.len());
        assert!(rows.iter().all(|(name, ..)| floors[name].goal > 0.0));
    }

    #[test]
    fn a_malformed_floor_is_an_error() {
        for text in ["[a]\nthroughput", "[a]\ngaol = 1", "[a]\ncpu = low"] {
            floors(text).unwrap_err();
        }
    }
}
