//! Scenarios from seeds. A failure prints the command that replays it.
//!
//! `LATITUDE_SIM_SEED=9` runs one more seed, `LATITUDE_SIM_SEEDS=100..200` a hundred instead of the usual
//! ones. Each runs in its own process, because two runs in one process disturb each other.

use std::collections::BTreeSet;
use std::env;
use std::process::Command;
use std::sync::Mutex;
use std::thread;

use latitude_probe::Mark;
use latitude_sim::{ReadPath, scenario};
use serde_json::Value;

/// Marks that few seeds hit. Tests in `local/replies.rs` and `directed/seen_writes.rs` cover them.
const RARE: [Mark; 2] = [Mark::IdRetired, Mark::CauseSurveyed];

/// These seeds run twice, and must have equal traces.
const REPEATED: [u64; 4] = [
    scenario::QUICK[0],
    scenario::QUICK[2],
    scenario::QUICK_APPLICATIONS[0],
    scenario::QUICK_MOVES[0],
];

fn seeds() -> Vec<u64> {
    let number = |text: &str| text.trim().parse::<u64>().expect("a seed is a whole number");
    if let Ok(seed) = env::var("LATITUDE_SIM_SEED") {
        return vec![number(&seed)];
    }
    match env::var("LATITUDE_SIM_SEEDS") {
        Ok(seeds) => {
            let (from, to) = seeds.split_once("..").expect("LATITUDE_SIM_SEEDS is from..to");
            (number(from)..number(to)).collect()
        }
        Err(_) => scenario::QUICK.to_vec(),
    }
}

/// The report of a seed, or the error output of its process.
fn run(seed: u64) -> Result<Value, String> {
    let mut program = Command::new(env!("CARGO_BIN_EXE_latitude-sim"));
    program.args(REPEATED.contains(&seed).then_some("--twice"));
    let ran = program.args(["--json", "--seed", &seed.to_string()]).output().expect("it starts");
    serde_json::from_slice(&ran.stdout)
        .map_err(|_| String::from_utf8_lossy(&ran.stderr).into_owned())
}

/// Runs the seeds, one for each core at a time.
fn run_all(seeds: &[u64]) -> Vec<(u64, Result<Value, String>)> {
    let (left, reports) = (Mutex::new(seeds.iter()), Mutex::default());
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                loop {
                    let next = left.lock().expect("no thread panics").next();
                    let Some(seed) = next else { return };
                    let report = run(*seed);
                    let reports: &Mutex<Vec<_>> = &reports;
                    reports.lock().expect("no thread panics").push((*seed, report));
                }
            });
        }
    });
    let mut reports = reports.into_inner().expect("no thread panics");
    reports.sort_by_key(|(seed, _)| *seed);
    reports
}

#[test]
fn the_applications_and_a_wide_workload_pass_their_checks() {
    let seeds = [&scenario::QUICK_APPLICATIONS[..], &[scenario::QUICK_WIDE]].concat();
    assert_all_pass(&seeds);
}

#[test]
fn every_read_path_holds_its_causes_while_replicas_move_under_faults() {
    let reports = assert_all_pass(&scenario::QUICK_MOVES);
    for path in ReadPath::ALL.map(|path| format!("{path:?}")) {
        let is_judged = |report: &Value| report["run"]["judged"][&path].is_u64();
        assert!(reports.iter().any(is_judged), "no reply of {path} had to show a cause");
    }
}

/// For the quick tier.
#[test]
fn three_short_seeds_pass_their_checks() {
    assert_all_pass(&[3, 12, 14]);
}

/// Returns the reports.
fn assert_all_pass(seeds: &[u64]) -> Vec<Value> {
    let mut reports = Vec::new();
    for (seed, report) in run_all(seeds) {
        let report = report.unwrap();
        let replay = format!("replay: cargo xtask sim --seed {seed} --trace");
        assert!(!report["run"].is_null(), "seed {seed} WRONG: {}\n  {replay}", report["wrong"]);
        reports.push(report);
    }
    reports
}

#[test]
fn a_seed_with_kept_logs_passes_its_checks() {
    let seed = scenario::FIRST_WITH_KEPT_LOGS;
    let report = run(seed).unwrap();
    assert!(!report["run"].is_null(), "seed {seed} WRONG: {}", report["wrong"]);
}

#[test]
fn every_seed_passes_all_checks_and_recovers() {
    let seeds = seeds();
    let (mut failed, mut hit, mut snapshots) = (0, BTreeSet::new(), 0);
    for (seed, report) in run_all(&seeds) {
        let run = report.as_ref().map(|report| &report["run"]).unwrap_or(&Value::Null);
        if run.is_null() {
            let found = report.map_or_else(|died| died, |report| report["wrong"].to_string());
            println!("seed {seed} WRONG: {found}\n  replay: cargo xtask sim --seed {seed} --trace");
            failed += 1;
            continue;
        }
        println!("seed {seed}: {run}");
        let count = |name: &str| run[name].as_u64().expect("reports count it");
        assert!(count("looked_at") > 0, "no invariant was checked");
        assert!(count("elections") > 0, "no election was observed");
        assert!(count("receipts") > 0 || scenario::has_moves(seed), "no receipt was checked");
        snapshots += count("snapshots");
        let marks = report.as_ref().ok().and_then(|report| report["marks"].as_object());
        hit.extend(marks.expect("reports have marks").keys().cloned());
    }
    assert!(failed == 0, "{failed} seeds failed");
    if env::var("LATITUDE_SIM_SEED").is_err() {
        assert!(snapshots > 0, "no run needed a snapshot, so snapshots are untested");
    }
    if seeds == scenario::QUICK {
        let expected = Mark::ALL.iter().filter(|mark| !RARE.contains(mark));
        let missed: Vec<_> =
            expected.map(|mark| mark.name()).filter(|name| !hit.contains(*name)).collect();
        assert!(missed.is_empty(), "these marks were never hit: {missed:?}");
    }
}
