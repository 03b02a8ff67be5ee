//! `latitude-jepsen`: runs clients against a real cluster, injects faults, and prints a verdict.

#![expect(clippy::print_stdout, reason = "a command-line tool prints to standard output")]

mod args;
mod machine;
mod soak;
mod verdict;

use std::fs::{self, File};
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use latitude_checker::History;
use latitude_jepsen::bed::{Bed, ClusterSpec};
use latitude_jepsen::judge::{Finding, judge, worst};
use latitude_jepsen::nemesis::Fault;
use latitude_jepsen::run::{Plan, RunResult, WorkloadResult, run};
use latitude_jepsen::{RunDir, Target, Workload, bulk, edn, report};
use latitude_testbed::enter_own_network;

use crate::args::Args;
use crate::machine::Machine;
use crate::verdict::{conclude, merged};

fn main() -> ExitCode {
    let args = Args::parse().apply_seed();
    let needs_hosts = args.to.is_empty() && args.judge.is_none() && !args.loopback;
    // This must come first, because it re-executes the program inside a new network namespace.
    let has_hosts = needs_hosts
        && enter_own_network()
            .inspect_err(|why| println!("All nodes are on loopback: {why:#}"))
            .is_ok();
    match start(&args, has_hosts) {
        Ok(Finding::Holds) => ExitCode::SUCCESS,
        Ok(Finding::Broken(_)) => ExitCode::from(1),
        Ok(Finding::Unknown(_)) => ExitCode::from(2),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn start(args: &Args, has_hosts: bool) -> Result<Finding> {
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        tokio::select! {
            done = execute(args, has_hosts) => done,
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        }
    })
}

async fn execute(args: &Args, has_hosts: bool) -> Result<Finding> {
    if let Some(file) = &args.judge {
        return judge_file(args, file);
    }
    for file in [&args.report, &args.history, &args.edn].into_iter().flatten() {
        let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
        ensure!(dir.is_none_or(Path::is_dir), "{}: there is no such directory", cannot_write(file));
    }
    if let Some(old) = &args.old {
        ensure!(old.is_file(), "there is no program {}", old.display());
    }
    let has_power = args.faults().contains(&Fault::Power);
    ensure!(has_power || !args.skip_syncs, "--skip-syncs needs --nemesis power");
    let (dir, temporary) = match &args.dir {
        Some(dir) => {
            fs::create_dir(dir).with_context(|| format!("cannot create {}", dir.display()))?;
            (dir.clone(), None)
        }
        None => {
            let temporary = RunDir::new("jepsen")?;
            (temporary.path().to_owned(), Some(temporary))
        }
    };
    let mut plan = Plan {
        workloads: args.workloads(),
        faults: args.faults(),
        first_faults: Vec::new(),
        may_overrun: false,
        ranges: args.ranges,
        probe_ranges: args.soak.then_some(bulk::RANGES),
        watched: Some(Workload::Mixed)
            .filter(|mixed| args.soak && args.workloads().contains(mixed)),
        time: args.time,
        overtime: args.overtime,
        fault_time: args.fault_time,
        quiet_time: args.quiet_time,
        served_within: args.served_within,
        watch_every: args.watch_every,
        split_every: args.split_every,
        merges: args.merges || args.soak,
        purge: args.purge || args.soak,
        rate: f64::from(args.rate),
        clients: args.clients.map(usize::from),
        seed: args.seed.unwrap_or_default(),
        dir: dir.clone(),
    };
    plan.workloads.sort_by_key(|workload| workload.name());
    plan.workloads.dedup();
    let mut bed = match args.to.is_empty() {
        true => Some(start_cluster(args, &dir, has_hosts).await?),
        false => None,
    };
    let target = match &bed {
        Some(bed) => bed.target().clone(),
        None => Target::find(&args.to).await.context("cannot reach the cluster")?,
    };
    if let Some(bed) = &bed {
        for fault in &plan.faults {
            if let Some(reason) = fault.skip_reason(bed) {
                let name = fault.name();
                ensure!(
                    args.allows_skip(*fault),
                    "cannot inject {name}, and --may-skip omits it: {reason}"
                );
                println!("skipped: {name}: {reason}");
            }
        }
        plan.faults.retain(|fault| fault.skip_reason(bed).is_none());
        if !plan.overtime.is_zero() {
            (plan.first_faults, plan.may_overrun) = (plan.faults.clone(), true);
        }
        let names = |names: Vec<String>| names.join(", ");
        println!(
            "{} nodes, seed {}, detours {}; workloads: {}; faults: {}",
            args.nodes,
            plan.seed,
            args.relays(),
            names(plan.workloads.iter().map(ToString::to_string).collect()),
            names(plan.faults.iter().map(|fault| fault.name()).collect())
        );
    }
    if let Some(mut bed) = bed.take_if(|_| args.soak) {
        let finding = Box::pin(soak::soak(args, &mut bed, &plan)).await?;
        drop(bed);
        if let Some(temporary) = temporary.filter(|_| finding == Finding::Holds) {
            temporary.discard();
        }
        return Ok(finding);
    }
    let RunResult { results, recovered, available, erased } =
        run(&target, bed.as_mut(), &plan, &mut |line| println!("{line}")).await?;
    let panics = bed.as_ref().map_or(Ok(Vec::new()), Bed::panics)?;
    drop(bed);

    let events = merged(&results);
    let figures = report::figures(&events);
    println!("\n{figures}");
    let verdict =
        conclude(&results, &figures, &panics, recovered, &available, erased, args.served_within);
    let reason = verdict.text();
    println!("{reason}");
    if let Some(file) = &args.report {
        let command: Vec<String> = std::env::args().collect();
        let run =
            report::Run { command: &command.join(" "), verdict: verdict.word(), reason: &reason };
        fs::write(file, report::render(&run, &events)).with_context(|| cannot_write(file))?;
    }
    write_histories(args, &results)?;
    if let Some(temporary) = temporary.filter(|_| verdict.worst == Finding::Holds) {
        temporary.discard();
    }
    Ok(verdict.worst)
}

fn judge_file(args: &Args, file: &Path) -> Result<Finding> {
    let [workload] = args.workload[..] else { bail!("--judge needs exactly one --workload") };
    let opened = File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
    let history = History::read(BufReader::new(opened))?;
    let checks = judge(&history, workload);
    for check in &checks {
        println!("{:<14}{}", check.name, check.finding);
    }
    Ok(worst(&checks).clone())
}

async fn start_cluster(args: &Args, dir: &Path, has_hosts: bool) -> Result<Bed> {
    let binary = binary(args)?;
    let needs_library = args.skip_syncs || args.faults().into_iter().any(Fault::needs_library);
    let Machine { hosts, has_disks, preload } =
        Machine::find(&binary, has_hosts, needs_library).await?;
    let is_supported = has_disks && preload.is_some();
    ensure!(
        is_supported || !args.skip_syncs,
        "--skip-syncs needs dedicated disks and the preload library; one of them is unavailable"
    );
    let spec = ClusterSpec {
        binary,
        old: args.old.clone(),
        dir: dir.join("cluster"),
        nodes: usize::from(args.nodes),
        regions: usize::from(args.regions.min(args.nodes)),
        // Only the proxy on loopback adds delay.
        hosts: hosts.filter(|_| !args.soak),
        has_disks,
        has_tls: args.soak,
        preload,
        skips_syncs: args.skip_syncs,
        detours: args.relays(),
        flags: args.start_flags(),
    };
    Bed::start(spec).await
}

/// Returns the path of the binary under test.
fn binary(args: &Args) -> Result<PathBuf> {
    let beside = || Some(std::env::current_exe().ok()?.with_file_name("latitude"));
    let path =
        args.latitude.clone().or_else(beside).context("cannot find the path of this program")?;
    ensure!(
        path.is_file(),
        "there is no program {}: build it with `cargo build --release -p latitude-server`, or pass its path with --latitude",
        path.display()
    );
    Ok(path)
}

/// Writes the histories to the paths given by `--history` and `--edn`.
fn write_histories(args: &Args, results: &[WorkloadResult]) -> Result<()> {
    let place = |file: &Path, workload: &str| match results.len() {
        1 => file.to_owned(),
        _ => {
            let stem = file.file_stem().unwrap_or_default().to_string_lossy();
            let end = file.extension().map(|end| format!(".{}", end.to_string_lossy()));
            file.with_file_name(format!("{stem}-{workload}{}", end.unwrap_or_default()))
        }
    };
    for of in results {
        if let Some(file) = &args.history {
            let file = place(file, of.workload.name());
            fs::copy(&of.file, &file).with_context(|| cannot_write(&file))?;
        }
        if let (Some(file), Some(history)) = (&args.edn, &of.history) {
            let file = place(file, of.workload.name());
            let output = File::create(&file).with_context(|| cannot_write(&file))?;
            edn::write(history, BufWriter::new(output))?;
        }
    }
    Ok(())
}

fn cannot_write(file: &Path) -> String {
    format!("cannot write {}", file.display())
}
