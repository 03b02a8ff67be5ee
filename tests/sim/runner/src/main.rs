//! `latitude-sim` runs seeds and reports violations.
//!
//! ```text
//!   --seeds 0..200            one line per seed, then a summary
//!   --seeds 0.. --minutes 90  as many seeds as fit into 90 minutes
//!   --long --seeds 0..20      about 15 minutes each, so that ids and tombstones expire
//!   --seed 17 --trace t.txt   replay one seed, and write every event
//! ```
//!
//! A seed runs on one thread, and seeds are independent, so `--jobs` runs several in parallel, each in its
//! own process.
//!
//! Exit status: 0 if all checks passed, 1 if one failed, 2 if the arguments are invalid.

mod tally;

use std::fs::File;
use std::io::{self, BufWriter};
use std::ops::RangeFrom;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use std::{env, thread};

use anyhow::{Context, Result, bail};
use clap::Parser;
use latitude_probe::{InjectedBug, PLANTED};
use latitude_sim::scenario::{self, Length, Relays, RunResult, STANDARD};
use latitude_sim::{Check, Trace};
use tally::{Report, Tally};
use tracing_subscriber::EnvFilter;

/// How long a nightly run lasts.
const NIGHTLY_MINUTES: f64 = 240.0;

/// Simulate a cluster for each seed and report violations
#[derive(Parser, Debug)]
#[command(name = "latitude-sim")]
struct Arguments {
    /// The seeds to run: `A..B` (B excluded), or `A..` together with `--minutes`
    #[arg(long, value_name = "A..B", default_value = "0..64", conflicts_with = "seed")]
    seeds: Seeds,
    /// Run only this seed
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Print every event of the seed, or write the events to FILE
    #[arg(long, value_name = "FILE", num_args = 0..=1, requires = "seed")]
    trace: Option<Option<PathBuf>>,
    /// Simulate about 15 minutes per seed instead of 30 seconds, at a lower rate of operations
    #[arg(long)]
    long: bool,
    /// The nodes' setting: any, same-regions or off [default: drawn from the seed; off with `PLANT`]
    #[arg(long, value_name = "MODE")]
    detours: Option<Relays>,
    /// Start no new seed after this many minutes
    #[arg(long, value_name = "M")]
    minutes: Option<f64>,
    /// Run new seeds, derived from the current time, for four hours or for `--minutes`, and print the first
    /// seed
    #[arg(long, conflicts_with_all = ["seed", "seeds"])]
    nightly: bool,
    /// The number of seeds that run in parallel
    #[arg(long, value_name = "N", default_value_t = 1)]
    jobs: u32,
    /// Run each seed twice, and require identical traces
    #[arg(long)]
    twice: bool,
    /// Start no new seed after a failure
    #[arg(long)]
    stop: bool,
    /// Print the report of the seed as JSON
    #[arg(long, requires = "seed")]
    json: bool,
    /// List the bugs that `PLANT` can inject in this build, one per line
    #[arg(long, exclusive = true)]
    plants: bool,
    /// Print the logs of nodes and clients, with a filter such as `latitude_node=debug,openraft=info`
    #[arg(long, value_name = "FILTER", requires = "seed")]
    log: Option<String>,
}

impl Arguments {
    fn length(&self) -> Length {
        if self.long { Length::Long } else { Length::Short }
    }

    /// Detours would mask the partial cuts that expose some injected bugs.
    fn relays(&self, seed: u64) -> Relays {
        self.detours.unwrap_or(if has_bug() { Relays::Off } else { scenario::relays_of(seed) })
    }
}

/// Consecutive seeds; without an end, as many as there is time for.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Seeds {
    from: u64,
    until: Option<u64>,
}

impl std::str::FromStr for Seeds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| {
            text.trim().parse::<u64>().map_err(|error| format!("{text:?} is not a seed: {error}"))
        };
        let (from, until) = text.split_once("..").ok_or("expected A..B, or A.. with --minutes")?;
        let until = (!until.is_empty()).then(|| number(until)).transpose()?;
        Ok(Self { from: number(from)?, until })
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(filter) = &arguments.log {
        let filter = EnvFilter::new(filter);
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(io::stderr)
            .without_time()
            .init();
    }
    if arguments.plants {
        let plants = InjectedBug::ALL.iter().filter(|_| PLANTED);
        plants.for_each(|plant| println!("{}", plant.name()));
        return ExitCode::SUCCESS;
    }
    if env::var_os("PLANT").is_some() && !has_bug() {
        eprintln!("latitude-sim: PLANT names no bug of this build; --plants lists the bugs");
        return ExitCode::from(2);
    }
    let found = match arguments.seed {
        Some(seed) => one(seed, &arguments),
        None => many(&arguments),
    };
    match found {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("latitude-sim: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn has_bug() -> bool {
    InjectedBug::ALL.iter().any(|bug| bug.is_on())
}

/// Runs one seed. Returns whether it passed.
fn one(seed: u64, arguments: &Arguments) -> Result<bool> {
    let ran = run(seed, arguments.length(), arguments.relays(seed), arguments.twice);
    if let Some(file) = &arguments.trace {
        write_trace(ran.trace.as_ref(), file.as_ref())?;
    }
    let report = Report::new(seed, arguments.length(), arguments.relays(seed), &ran);
    if arguments.json {
        println!("{}", serde_json::to_string(&report).context("cannot encode the report as JSON")?);
    } else {
        println!("{report}");
    }
    Ok(report.passed())
}

fn write_trace(trace: Option<&Trace>, file: Option<&PathBuf>) -> Result<()> {
    let trace = trace.context("the run did not start, so there is no trace")?;
    match file {
        Some(path) => {
            let shown = || format!("cannot write {}", path.display());
            trace.write(BufWriter::new(File::create(path).with_context(shown)?)).with_context(shown)
        }
        None => trace.write(io::stdout().lock()).context("cannot write the trace"),
    }
}

/// Runs many seeds, each in its own process. Returns whether all passed.
///
/// Tokio's task ids are global to the process, so two concurrent runs in one process would not be
/// deterministic.
fn many(arguments: &Arguments) -> Result<bool> {
    let Seeds { from, until } = match arguments.nightly {
        true => nightly(),
        false => arguments.seeds.clone(),
    };
    if until.is_none() && arguments.minutes.is_none() && !arguments.nightly {
        bail!("an open range of seeds needs --minutes");
    }
    let program = env::current_exe().context("cannot find the path of this program")?;
    let begun = now();
    let minutes = arguments.minutes.or(arguments.nightly.then_some(NIGHTLY_MINUTES));
    let limit = minutes.map(|minutes| Duration::from_secs_f64(minutes.max(0.0) * 60.0));
    let is_over = |next: u64, tally: &Tally| {
        until.is_some_and(|until| next >= until)
            || limit.is_some_and(|limit| begun.elapsed() >= limit)
            || (arguments.stop && tally.wrong() > 0)
    };
    let state: Mutex<(RangeFrom<u64>, Tally)> = Mutex::new((from.., Tally::default()));
    let lock = || state.lock().unwrap_or_else(PoisonError::into_inner);
    let work = || -> Result<()> {
        loop {
            let seed = {
                let (seeds, tally) = &mut *lock();
                if is_over(seeds.start, tally) {
                    return Ok(());
                }
                seeds.next().context("no seeds are left")?
            };
            let report = run_in_process(&program, seed, arguments)?;
            let (_, tally) = &mut *lock();
            tally.count(&report, if arguments.twice { 2 } else { 1 });
            println!("{report}");
        }
    };
    let worked: Vec<Result<()>> = thread::scope(|scope| {
        let workers: Vec<_> = (0..arguments.jobs.max(1)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|worker| worker.join().expect("a worker does not panic")).collect()
    });
    worked.into_iter().collect::<Result<()>>()?;
    let (_, tally) = state.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!("{}", tally.summary(begun.elapsed()));
    // Only the standard seeds must hit every mark, and an injected bug may prevent some hits.
    let needs_all_marks = !arguments.long
        && arguments.detours.is_none()
        && from == STANDARD.start
        && until.is_none_or(|until| until >= STANDARD.end);
    let misses = needs_all_marks && !has_bug() && tally.wrong() == 0 && !tally.missed().is_empty();
    Ok(tally.wrong() == 0 && !misses)
}

/// Seeds derived from the current time, far above the seeds that people choose.
#[expect(clippy::disallowed_methods, reason = "chooses the seeds, outside of any simulation")]
fn nightly() -> Seeds {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let from = now.as_secs() << 20;
    println!("seeds from {from}");
    Seeds { from, until: None }
}

/// Runs a seed in its own process.
fn run_in_process(program: &Path, seed: u64, arguments: &Arguments) -> Result<Report> {
    let mut command = Command::new(program);
    command
        .args(["--json", "--seed", &seed.to_string()])
        .args(["--detours", &arguments.relays(seed).to_string()])
        .args(arguments.twice.then_some("--twice"))
        .args(arguments.long.then_some("--long"));
    let output = command.stderr(Stdio::piped()).output().context("cannot start a run")?;
    let report = serde_json::from_slice(&output.stdout);
    Ok(report.unwrap_or_else(|_| {
        let last = String::from_utf8_lossy(&output.stderr);
        let last = last.trim_end().rsplit('\n').next().unwrap_or_default();
        let message = format!("the process of the run died ({}): {last}", output.status);
        let result = Err(Check::Panic.found(message));
        let ran = RunResult { result, trace: None, marks: Vec::new() };
        Report::new(seed, arguments.length(), arguments.relays(seed), &ran)
    }))
}

/// Runs a seed, and with `twice` runs it again and compares the traces.
fn run(seed: u64, length: Length, relays: Relays, twice: bool) -> RunResult {
    let mut ran = scenario::run_traced(seed, length, relays);
    if twice {
        let again = scenario::run_traced(seed, length, relays);
        let difference = match (&ran.trace, &again.trace) {
            (Some(one), Some(other)) => one.first_difference(other),
            // Both results already have the reason why the run did not start.
            (None, None) => None,
            (..) => Some("one of the two runs did not start".into()),
        };
        if let Some(difference) = difference {
            ran.result = Err(Check::Determinism.found(difference));
        }
    }
    ran
}

#[expect(clippy::disallowed_methods, reason = "reports the real time that the seeds took")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_a_range_with_or_without_an_end() {
        assert_eq!("3..9".parse(), Ok(Seeds { from: 3, until: Some(9) }));
        assert_eq!("3..".parse(), Ok(Seeds { from: 3, until: None }));
        assert!("3".parse::<Seeds>().is_err());
        assert!("a..b".parse::<Seeds>().is_err());
    }

    #[test]
    fn the_arguments_fit_together() {
        use clap::CommandFactory;
        Arguments::command().debug_assert();
        assert!(Arguments::try_parse_from(["sim", "--trace"]).is_err(), "--trace needs --seed");
        let one = Arguments::try_parse_from(["sim", "--seed", "7", "--trace"]).unwrap();
        assert_eq!((one.seed, one.trace), (Some(7), Some(None)));
    }
}
