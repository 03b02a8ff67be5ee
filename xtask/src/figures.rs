//! Measures the figures of the manual on one build.
//!
//! ```text
//!   part ─▶ latitude bench ─▶ target/figures/PART.jsonl ─┬─▶ tables ─▶ docs/performance.md, benches/README.md
//!                                                        ├─▶ chart ──▶ docs/images/regions.svg
//!                                                        └─▶ floors ─▶ benches/floors.toml
//! ```
//!
//! A part that has a file is not measured again, so an interrupted run resumes. After a fix, `--only` repeats the
//! parts that it can affect, and `benches/README.md` names the commit of each part.

mod chart;
mod floors;
mod tables;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;
use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use crate::cargo::{output, root};
use crate::compare::{FLOORS, WATCH_RATE};
use crate::rows::{self, Rows};
use crate::run::build;

const PAGE: &str = "docs/performance.md";
/// The text of [`PAGE`], with a pair of markers for each table.
const TEMPLATE: &str = include_str!("figures/page.template");
/// The page with the table of commands. Only that table is generated; the rest of the page is written by hand.
const COMMANDS: &str = "benches/README.md";
const CHART: &str = "docs/images/regions.svg";

/// Each part's name, and its arguments for `latitude bench`. [`Arguments::expand`] replaces the words in capitals.
const PARTS: [(&str, &str); 24] = [
    ("regions", "--wide-area BOTH"),
    ("queries", "--wide-area --parts queries,orders PHASE"),
    ("failover", "failover TRIALS BOTH"),
    // Each level has a new cluster with the machine alone, so that its compactions slow no other. etcd runs in the
    // middle, because the machine's speed drifts.
    ("long-strict-1", "--level strict --ranges 1 LONG"),
    ("long-causal-1", "--level causal --ranges 1 LONG"),
    ("long-etcd", "--level strict LONG --binary PATH/etcd"),
    ("long-strict-64", "--level strict --ranges 64 LONG"),
    ("long-causal-64", "--level causal --ranges 64 LONG"),
    ("strict", "--workload put,get --ranges 1,64 --clients 64 LOAD TURNS BOTH"),
    ("crowd", "--workload put --ranges 1,64 --clients 512 LOAD TURNS BOTH"),
    ("causal", "--workload put --level causal --ranges 1,64 --clients 64 LOAD TURNS BOTH"),
    ("single", "--workload put --clients 1 LOAD TURNS BOTH"),
    ("ycsb", "ycsb WORKLOADS --ranges 1,64 LOAD BOTH"),
    ("ranges", "--workload put --ranges 1,64,1024 --keys 2000 --clients 64 LOAD TURNS"),
    ("transactions", "transactions TURNS BOTH"),
    ("http", "http TURNS BOTH"),
    ("watch", "watch --cases leader,follower --bare TURNS BOTH"),
    ("watch-many", "watch --cases many --bare --rate EVENTS TURNS BOTH"),
    ("watch-sdk", "watch --cases many --rate EVENTS TURNS BOTH"),
    ("locks", "locks TURNS BOTH"),
    ("overload", "overload --node-cpus 0 --ranges 64 PHASE"),
    ("neighbours", "neighbours PHASE"),
    ("distant-neighbours", "neighbours --wide-area PHASE"),
    ("large", "large ROWS --phases gets,restart,strict,causal,backup PHASE"),
];

/// These stand for the programs, so that the page shows no path of the machine.
const ETCD: &str = "PATH/etcd";
const PROGRAMS: &str = "latitude,PATH/etcd";

/// Measures the missing parts, and then writes everything for which it has figures.
pub(crate) fn figures(args: &[String]) -> Result<()> {
    let args = Arguments::parse(args)?;
    let latitude = match &args.latitude {
        Some(latitude) => latitude.clone(),
        None => build(&["-p", "latitude-server", "--bin", "latitude"])?.join("latitude"),
    };
    let conditions = conditions(&latitude, &args.etcd)?;
    let commit = commit(&latitude)?;
    claim(&args.dir, &(digest(&latitude)? + &conditions), !args.only.is_empty())?;

    let mut outcomes = Vec::new();
    for (name, template) in PARTS {
        let file = rows::file(&args.dir, name);
        let is_due = if args.only.is_empty() { !file.exists() } else { args.only.contains(&name) };
        if is_due {
            let line = args.expand(template);
            println!("{name}: latitude bench {line}");
            outcomes.push(measure(&latitude, &commit, &args.etcd, &line, &file).context(name));
        }
    }

    let rows = Rows::load(&args.dir, &PARTS.map(|(name, _)| name))?;
    rewrite(PAGE, |_| fill(TEMPLATE, "conditions", &conditions))?;
    let fill_page = |name: &str, text: &str| rewrite(page_of(name), |page| fill(page, name, text));
    for (name, render) in tables::ALL {
        // The table of another build must not remain on the page.
        let table = render(&rows).with_context(|| format!("the table `{name}`"));
        outcomes.push(fill_page(name, table.as_deref().unwrap_or("Not measured.\n")));
        outcomes.push(table.map(drop));
    }
    let write_chart = || -> Result<()> { Ok(fs::write(root().join(CHART), chart::draw(&rows)?)?) };
    outcomes.push(write_chart().context(CHART));
    outcomes.push(rewrite(FLOORS, |text| floors::derive(text, &rows)));

    let errors = outcomes.into_iter().filter_map(Result::err);
    let errors: Vec<_> = errors.map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "the figures are incomplete:\n  {}", errors.join("\n  "));
    println!(
        "Wrote {PAGE}, {COMMANDS}, {CHART} and {FLOORS}. Check that the page's text and the README still hold."
    );
    Ok(())
}

fn page_of(table: &str) -> &'static str {
    if table == "commands" { COMMANDS } else { PAGE }
}

#[derive(Debug)]
struct Arguments {
    /// Built from this source tree if `None`.
    latitude: Option<PathBuf>,
    etcd: PathBuf,
    /// Holds the output of each part.
    dir: PathBuf,
    /// The parts to measure, even if they have a file; the missing ones if empty.
    only: Vec<&'static str>,
    rounds: usize,
    seconds: usize,
    rows: usize,
}

impl Arguments {
    fn parse(args: &[String]) -> Result<Self> {
        let mut parsed = Self {
            latitude: None,
            etcd: PathBuf::from("etcd"),
            dir: root().join("target/figures"),
            only: Vec::new(),
            rounds: 3,
            seconds: 2,
            rows: 1_000_000,
        };
        for pair in args.chunks(2) {
            let flag = pair[0].as_str();
            let value = || pair.get(1).with_context(|| format!("{flag} needs a value"));
            let count = || -> Result<usize> {
                let count = value()?.parse::<usize>().ok().filter(|count| *count > 0);
                count.with_context(|| format!("{flag} needs a number above 0"))
            };
            match flag {
                "--latitude" => parsed.latitude = Some(value()?.into()),
                "--etcd" => parsed.etcd = value()?.into(),
                "--dir" => parsed.dir = value()?.into(),
                "--only" => {
                    parsed.only = value()?.split(',').map(part_name).collect::<Result<_>>()?
                }
                "--rounds" => parsed.rounds = count()?,
                "--seconds" => parsed.seconds = count()?,
                "--rows" => parsed.rows = count()?,
                _ => bail!("`{flag}` is unknown; `cargo xtask help` lists the arguments"),
            }
        }
        // `latitude bench` recognizes a peer by its file name.
        ensure!(parsed.etcd.ends_with("etcd"), "--etcd: the program must be named etcd");
        Ok(parsed)
    }

    fn expand(&self, template: &str) -> String {
        let Self { rounds, seconds, rows, .. } = *self;
        let workloads = vec!["a,b,c,d,e,f"; rounds].join(",");
        let (long_keys, long_seconds) = (rows.min(1_000_000), 10 * rounds * seconds);
        template
            .replace("LONG", "--workload put,get --clients 64 --connections 4 --rounds 1 SIZE")
            .replace("SIZE", &format!("--keys {long_keys} --seconds {long_seconds}"))
            .replace("TRIALS", &format!("--rounds {} --seconds 10", 2 * rounds - 1))
            .replace("WORKLOADS", &format!("--workload {workloads} --time {seconds}"))
            .replace("LOAD", &format!("--connections 4 --warm-up {}ms", seconds * 250))
            .replace("EVENTS", WATCH_RATE)
            .replace("TURNS", &format!("--rounds {rounds} --seconds {seconds}"))
            .replace("PHASE", &format!("--seconds {}", rounds * seconds))
            .replace("ROWS", &format!("--rows {rows} --load-seconds 7200 --wait-seconds 900"))
            .replace("BOTH", &format!("--binary {PROGRAMS}"))
    }
}

fn part_name(text: &str) -> Result<&'static str> {
    let names = PARTS.map(|(name, _)| name);
    let found = names.into_iter().find(|name| *name == text);
    found.with_context(|| format!("--only {text}: expected one of {}", names.join(", ")))
}

fn conditions(latitude: &Path, etcd: &Path) -> Result<String> {
    let version = |program: &Path| -> Result<String> {
        let text = output(Command::new(program).arg("--version"))?;
        Ok(text.lines().next().unwrap_or_default().replace(" Version:", ""))
    };
    let latitude = version(latitude)?;
    let etcd = version(etcd).context("install etcd, or pass --etcd PATH")?;
    let cores = thread::available_parallelism()?;
    Ok(format!("`{latitude}` and {etcd} shared a machine with {cores} cores.\n"))
}

fn commit(latitude: &Path) -> Result<String> {
    let printed = output(Command::new(latitude).arg("version"))?;
    let commit = printed.lines().find_map(|line| line.strip_prefix("commit"));
    Ok(commit.unwrap_or_default().trim().chars().take(8).collect())
}

fn digest(program: &Path) -> Result<String> {
    let file =
        fs::File::open(program).with_context(|| format!("cannot read {}", program.display()))?;
    output(Command::new("sha256sum").stdin(file))
}

/// Ties `dir` to one build, so that a resumed run cannot mix the figures of two by accident.
fn claim(dir: &Path, build: &str, may_mix: bool) -> Result<()> {
    let file = dir.join("build.txt");
    ensure!(
        may_mix || fs::read_to_string(&file).ok().is_none_or(|earlier| earlier == build),
        "{} has the figures of another build: remove it, pass another --dir, or name the parts to repeat with --only",
        dir.display()
    );
    let written = fs::create_dir_all(dir).and_then(|()| fs::write(&file, build));
    written.with_context(|| format!("cannot write {}", file.display()))
}

/// Writes the command and its output to `file`. After a failure they stay beside it, in `PART.failed`.
#[expect(clippy::disallowed_methods, reason = "reports the duration of a part")]
fn measure(latitude: &Path, commit: &str, etcd: &Path, line: &str, file: &Path) -> Result<()> {
    let with_paths = |word: &str| match word {
        PROGRAMS => format!("{},{}", latitude.display(), etcd.display()),
        ETCD => etcd.display().to_string(),
        _ => word.to_owned(),
    };
    let mut bench = Command::new(latitude);
    bench.arg("bench").args(line.split(' ').map(with_paths));
    let started = Instant::now();
    let ran = bench.args(["--output", "json"]).stderr(Stdio::inherit()).output()?;
    let seconds = started.elapsed().as_secs();
    let header =
        json!({ "kind": "command", "arguments": line, "seconds": seconds, "commit": commit });
    let failed = file.with_extension("failed");
    fs::write(&failed, format!("{header}\n{}", String::from_utf8_lossy(&ran.stdout)))?;
    ensure!(
        ran.status.success(),
        "latitude bench failed ({}); see {}",
        ran.status,
        failed.display()
    );
    Ok(fs::rename(failed, file)?)
}

fn rewrite(name: &'static str, change: impl FnOnce(&str) -> Result<String>) -> Result<()> {
    let path = root().join(name);
    let text = fs::read_to_string(&path).context(name)?;
    fs::write(path, change(&text).context(name)?).context(name)
}

/// Replaces the lines between `<!-- NAME -->` and `<!-- /NAME -->`.
fn fill(page: &str, name: &str, text: &str) -> Result<String> {
    let (open, close) = (format!("<!-- {name} -->"), format!("<!-- /{name} -->"));
    let (before, rest) = page.split_once(&open).with_context(|| format!("`{open}` is missing"))?;
    let (_, after) = rest.split_once(&close).with_context(|| format!("`{close}` is missing"))?;
    Ok(format!("{before}{open}\n\n{text}\n{close}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_table_has_a_place_on_its_page() {
        let commands = fs::read_to_string(root().join(COMMANDS)).unwrap();
        for (name, _) in tables::ALL {
            let page = if page_of(name) == PAGE { TEMPLATE } else { commands.as_str() };
            assert!(fill(page, name, "a new table").unwrap().contains("a new table"));
        }
    }

    #[test]
    fn the_error_names_the_invalid_argument() {
        for line in ["--rounds", "--rows 0", "--seconds x", "--etcd redis", "--only put", "--fast"]
        {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            let error = Arguments::parse(&words).unwrap_err().to_string();
            assert!(error.contains(&words[0]), "{line}: {error}");
        }
    }

    #[test]
    fn another_build_must_name_the_parts_that_it_repeats() {
        let dir = tempfile::tempdir().unwrap();
        claim(dir.path(), "old", false).unwrap();
        claim(dir.path(), "new", false).unwrap_err();
        claim(dir.path(), "old", false).unwrap();
        claim(dir.path(), "new", true).unwrap();
        claim(dir.path(), "old", false).unwrap_err();
    }

    #[test]
    fn only_the_text_between_both_markers_changes() {
        let page = "old\n<!-- a -->\n\n1\n\n<!-- /a -->\nold\n<!-- b -->\n";
        assert_eq!(fill(page, "a", "2\n").unwrap(), page.replace('1', "2"));
        fill(page, "b", "2\n").unwrap_err();
    }
}
