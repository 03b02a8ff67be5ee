//! Compares Latitude with etcd and Redis on this machine.
//!
//! ```text
//!   workload ─▶ latitude bench --binary latitude,PEER ─▶ rounds  L P L P … ─▶ ratios ─▶ table
//!               (starts both, loads both)                                       └─▶ benches/floors.toml
//! ```
//!
//! The machine's load varies, so each ratio compares two rounds that ran back to back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::cargo::{output, root};
use crate::pgo;
use crate::run::build_with;

const FLOORS: &str = "benches/floors.toml";

/// One workload on Latitude and on a peer. `name` identifies it in the table and in [`FLOORS`].
#[derive(Debug)]
struct Comparison {
    name: &'static str,
    peer: &'static str,
    workload: &'static str,
    level: &'static str,
    clients: &'static str,
}

const COMPARISONS: [Comparison; 5] = [
    Comparison {
        name: "strict-put",
        peer: "etcd",
        workload: "put",
        level: "strict",
        clients: "64",
    },
    Comparison {
        name: "causal-put",
        peer: "etcd",
        workload: "put",
        level: "causal",
        clients: "64",
    },
    Comparison { name: "single-put", peer: "etcd", workload: "put", level: "strict", clients: "1" },
    Comparison {
        name: "strict-get",
        peer: "etcd",
        workload: "get",
        level: "strict",
        clients: "64",
    },
    Comparison {
        name: "local-get",
        peer: "redis",
        workload: "get",
        level: "causal",
        clients: "64",
    },
];

#[derive(Debug, Default, PartialEq, Eq)]
struct Arguments {
    check: bool,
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
                "--etcd" => parsed.etcd = Some(program(name, value()?)?),
                "--redis" => parsed.redis = Some(program(name, value()?)?),
                "--latitude" => parsed.latitude = Some(program(name, value()?)?),
                "--rounds" => parsed.rounds = count(value()?)?,
                "--seconds" => parsed.seconds = count(value()?)?,
                "--connections" => parsed.connections = count(value()?)?,
                _ => bail!(
                    "takes --check, --etcd PATH, --redis PATH, --latitude PATH, --rounds N, --seconds N and \
                     --connections N, got `{name}`"
                ),
            }
        }
        Ok(parsed)
    }
}

/// Checks the path of a program. `latitude bench` recognizes a peer by its file name, so that name must be
/// the usual one.
fn program(flag: &str, path: &str) -> Result<PathBuf> {
    let (path, expected) =
        (PathBuf::from(path), if flag == "--redis" { "redis-server" } else { &flag[2..] });
    ensure!(path.is_file(), "{flag} {}: no such file", path.display());
    let has_expected_name = path.file_name().is_some_and(|name| name == expected);
    ensure!(has_expected_name, "{flag} {}: the program must be named {expected}", path.display());
    Ok(path)
}

fn on_path(name: &str) -> Option<PathBuf> {
    let dirs = env::var_os("PATH")?;
    env::split_paths(&dirs).map(|dir| dir.join(name)).find(|path| path.is_file())
}

/// Latitude's figure divided by the peer's, or the inverse for times. A ratio above 1 means that Latitude is
/// better.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Ratio {
    median: f64,
    min: f64,
    max: f64,
}

impl Ratio {
    fn of(mut ratios: Vec<f64>) -> Option<Self> {
        ratios.sort_by(f64::total_cmp);
        let median = *ratios.get(ratios.len() / 2)?;
        Some(Self { median, min: *ratios.first()?, max: *ratios.last()? })
    }

    fn text(self) -> String {
        format!("{:.2} ({:.2}-{:.2})", self.median, self.min, self.max)
    }
}

/// The results of a comparison: the medians of Latitude and of the peer, and their ratios.
#[derive(Debug)]
struct Outcome {
    per_second: [f64; 2],
    server_us: [f64; 2],
    throughput: Ratio,
    cpu: Ratio,
    /// The ratio of the median latencies.
    p50: Ratio,
}

impl Outcome {
    /// Reads the output of `latitude bench`.
    fn parse(lines: &str, peer: &str) -> Result<Self> {
        // For each round, the figures of Latitude and of the peer.
        let mut rounds: BTreeMap<u64, [Option<[f64; 3]>; 2]> = BTreeMap::new();
        for line in lines.lines() {
            let line: Value =
                serde_json::from_str(line).context("cannot parse the output of latitude bench")?;
            if line["kind"] != "round" {
                continue;
            }
            let errors = line["errors"].as_object().is_some_and(|errors| !errors.is_empty());
            ensure!(
                !errors,
                "the comparison is invalid because operations failed: {}",
                line["errors"]
            );
            let figure = |name: &str| {
                let figure = line
                    .pointer(&format!("/{name}"))
                    .and_then(Value::as_f64)
                    .filter(|figure| *figure > 0.0);
                figure.with_context(|| format!("a round has no {name}"))
            };
            let figures = [
                figure("operations_per_second")?,
                figure("server_cpu_us_per_operation")?,
                figure("latency_us/p50")?,
            ];
            let side = usize::from(line["binary"] == peer);
            rounds.entry(line["round"].as_u64().unwrap_or_default()).or_default()[side] =
                Some(figures);
        }
        let pairs: Vec<[[f64; 3]; 2]> =
            rounds.into_values().filter_map(|[ours, theirs]| Some([ours?, theirs?])).collect();
        let median = |side: usize, figure: usize| {
            Ratio::of(pairs.iter().map(|pair| pair[side][figure]).collect())
                .map(|ratio| ratio.median)
        };
        let both = |figure| Some([median(0, figure)?, median(1, figure)?]);
        let throughput = pairs.iter().map(|[ours, theirs]| ours[0] / theirs[0]).collect();
        let time = |figure: usize| {
            Ratio::of(pairs.iter().map(|[ours, theirs]| theirs[figure] / ours[figure]).collect())
        };
        let outcome = || {
            Some(Self {
                per_second: both(0)?,
                server_us: both(1)?,
                throughput: Ratio::of(throughput)?,
                cpu: time(1)?,
                p50: time(2)?,
            })
        };
        outcome().context("latitude bench completed no round on both systems")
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
    let peers = BTreeMap::from([
        ("etcd", args.etcd.clone().or_else(|| on_path("etcd"))),
        ("redis", args.redis.clone().or_else(|| on_path("redis-server"))),
    ]);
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
    for comparison in &COMPARISONS {
        let Some(Some(peer)) = peers.get(comparison.peer) else { continue };
        println!("{}: Latitude and {}", comparison.name, comparison.peer);
        let outcome = run(comparison, &latitude, peer, &args)?;
        let floor = floors.get(comparison.name).copied().unwrap_or_default();
        for (metric, ratio, floor) in [
            ("throughput", outcome.throughput, floor.throughput),
            ("cpu", outcome.cpu, floor.cpu),
            ("p50", outcome.p50, floor.p50),
        ] {
            if ratio.median < floor {
                low.push(format!(
                    "{} {metric}: {:.2} is below {floor}",
                    comparison.name, ratio.median
                ));
            }
        }
        table.push(row(comparison, &outcome, floor));
    }
    println!("\n{}", table.join("\n"));
    for name in missing {
        println!("{name} is not installed, so its comparisons were skipped");
    }
    ensure!(!args.check || low.is_empty(), "below the floors: {}", low.join("; "));
    Ok(())
}

/// Builds with profile-guided optimization if `llvm-profdata` is installed, and without it otherwise.
fn fastest() -> Result<PathBuf> {
    let Err(missing) = pgo::profdata() else { return pgo::build() };
    println!(
        "{missing}. This build has no profile-guided optimization, so it may miss the floors."
    );
    Ok(build_with("production", &["-p", "latitude-server", "--bin", "latitude"])?.join("latitude"))
}

fn run(comparison: &Comparison, latitude: &Path, peer: &Path, args: &Arguments) -> Result<Outcome> {
    let number = |number: Option<u32>, default: u32| number.unwrap_or(default).to_string();
    let mut bench = Command::new(latitude);
    bench.arg("bench").arg("--binary").arg(format!("{},{}", latitude.display(), peer.display()));
    bench.args([
        "--workload",
        comparison.workload,
        "--level",
        comparison.level,
        "--clients",
        comparison.clients,
    ]);
    bench.args(["--value-size", "1000", "--warm-up", "1s", "--output", "json"]);
    bench.args(["--connections", &number(args.connections, 4)]);
    bench.args(["--rounds", &number(args.rounds, 5), "--seconds", &number(args.seconds, 4)]);
    Outcome::parse(&output(&mut bench)?, comparison.peer)
}

fn header() -> String {
    format!(
        "{:<12}{:>12}{:>18}{:>20}{:>8}{:>8}{:>16}{:>20}{:>8}{:>20}{:>8}",
        "",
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

fn row(comparison: &Comparison, outcome: &Outcome, floor: Floor) -> String {
    let ([ours, theirs], [our_cpu, their_cpu]) = (outcome.per_second, outcome.server_us);
    format!(
        "{:<12}{ours:>12.0}{:>18}{:>20}{:>8}{:>8}{:>16}{:>20}{:>8}{:>20}{:>8}",
        comparison.name,
        format!("{} {theirs:.0}", comparison.peer),
        outcome.throughput.text(),
        floor.throughput,
        floor.goal,
        format!("{our_cpu:.0} : {their_cpu:.0}"),
        outcome.cpu.text(),
        floor.cpu,
        outcome.p50.text(),
        floor.p50
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn the_error_names_the_invalid_argument() {
        for line in ["--rounds", "--rounds 0", "--seconds x", "--etcd /nowhere/etcd", "--fast"] {
            let error = format!("{:#}", Arguments::parse(&words(line)).unwrap_err());
            assert!(error.contains(line.split(' ').next().unwrap()), "{line}: {error}");
        }
        assert!(Arguments::parse(&words("--check --rounds 3")).unwrap().check);
    }

    #[test]
    fn ratios_compare_figures_of_the_same_round() {
        let round = |binary: &str, round: u32, rate: f64, cpu: f64| {
            format!(
                r#"{{"kind":"round","binary":"{binary}","round":{round},"errors":{{}},"latency_us":{{"p50":{rate}}},"operations_per_second":{rate},"server_cpu_us_per_operation":{cpu}}}"#
            )
        };
        let lines = [
            round("#1", 1, 100.0, 10.0),
            round("etcd", 1, 50.0, 30.0),
            round("#1", 2, 40.0, 10.0),
            round("etcd", 2, 10.0, 10.0),
            round("#1", 3, 90.0, 10.0),
        ];
        let outcome = Outcome::parse(&lines.join("\n"), "etcd").unwrap();
        assert_eq!(outcome.throughput, Ratio { median: 4.0, min: 2.0, max: 4.0 });
        assert_eq!(outcome.cpu, Ratio { median: 3.0, min: 1.0, max: 3.0 });
        assert_eq!(outcome.p50, Ratio { median: 0.5, min: 0.25, max: 0.5 });
        Outcome::parse(&lines[0], "etcd").unwrap_err();
        Outcome::parse(&lines[0].replace("{}", r#"{"NO_QUORUM":1}"#), "etcd").unwrap_err();
    }

    #[test]
    fn each_comparison_has_floors() {
        let text = fs::read_to_string(root().join(FLOORS)).unwrap();
        let floors = floors(&text).unwrap();
        assert_eq!(floors.len(), COMPARISONS.len());
        assert!(COMPARISONS.iter().all(|comparison| floors[comparison.name].goal > 0.0));
    }

    #[test]
    fn a_malformed_floor_is_an_error() {
        for text in ["[a]\nthroughput", "[a]\ngaol = 1", "[a]\ncpu = low"] {
            floors(text).unwrap_err();
        }
    }
}
