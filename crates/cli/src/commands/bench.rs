//! Measuring: `bench`.

use std::future::pending;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs};

use latitude_bench::{Idle, Load, Manner, Options, Own, Style, Target, WideArea, ycsb};

use tokio::signal::unix::{SignalKind, signal};

use super::{Context, interrupted};
use crate::args::{BenchArgs, BenchCommand};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::{message, text};

/// Measures until it is done or told to stop. Either way its own cluster ends, and is removed.
pub(super) async fn run(args: BenchArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let mut terminate = signal(SignalKind::terminate())?;
    // A handler would undo `nohup`.
    let hangup = (!ignores_hangups()).then(|| signal(SignalKind::hangup())).transpose()?;
    let hung_up = async {
        match hangup {
            Some(mut hangup) => hangup.recv().await,
            None => pending().await,
        }
    };
    tokio::select! {
        done = Box::pin(measure(args, output)) => done,
        () = interrupted() => Err(anyhow::anyhow!("interrupted").into()),
        _ = terminate.recv() => Err(anyhow::anyhow!("told to stop").into()),
        _ = hung_up => Err(anyhow::anyhow!("the terminal was closed").into()),
    }
}

/// Whether the process was started with SIGHUP ignored, or the system does not tell.
fn ignores_hangups() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_none_or(|mask| mask & 1 == 1)
}

async fn measure(mut args: BenchArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let style = match output.format() {
        Format::Text => Style::Table,
        Format::Json => Style::JsonLines,
    };
    let tls = args.tls.clone();
    if let Some(BenchCommand::Ycsb(args)) = args.command.take() {
        let options = args.options(own_program()?, tls.client()?).map_err(Failure::Usage)?;
        let mut say = |what: &str| drop(output.note(what));
        let report = ycsb::run(&options, invocation(), &mut say).await?;
        output.line(&report.render(style))?;
        return Ok(Exit::Success);
    }
    let options = options(args)?;
    // The measurement is good even if its progress cannot be shown.
    let mut say = |what: &str| drop(output.note(what));
    let report = latitude_bench::run(&options, &mut say).await?;
    output.line(&report.render(style))?;
    Ok(Exit::Success)
}

fn invocation() -> ycsb::Invocation {
    #[expect(clippy::disallowed_methods, reason = "the report names the date of the run")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let command = message::command_line(&Context::of_command_line().typed());
    ycsb::Invocation { date: text::date(now.as_millis() as u64), command }
}

fn own_program() -> Result<PathBuf, Failure> {
    Ok(env::current_exe().map_err(|error| anyhow::anyhow!("this program is not found: {error}"))?)
}

fn options(args: BenchArgs) -> Result<Options, Failure> {
    let target = if args.to.is_empty() {
        let binaries = if args.binary.is_empty() { vec![own_program()?] } else { args.binary };
        Target::Own(Own {
            binaries,
            dir: args.dir,
            nodes: args.nodes as usize,
            with_tls: args.with_tls,
        })
    } else {
        Target::Running(args.to.iter().map(ToString::to_string).collect(), args.tls.client()?)
    };
    if !args.idle_ranges.is_empty() {
        let idle = Idle { ranges: args.idle_ranges, window: args.idle_window };
        return Ok(Options { target, load: None, idle: Some(idle), wide_area: None });
    }
    if let Some(operations) = args.wide_area {
        let wide_area = Some(WideArea { operations });
        return Ok(Options { target, load: None, idle: None, wide_area });
    }
    let mut manners = Vec::new();
    for level in &args.level {
        for in_session in &args.session {
            for receipt in &args.receipt {
                let (level, in_session, receipt) = (*level, *in_session, receipt.detail());
                manners.push(Manner { level, in_session, receipt });
            }
        }
    }
    let load = Load {
        workloads: args.workload,
        clients: args.clients,
        connections: args.connections,
        window: Duration::from_secs(args.seconds),
        warm_up: args.warm_up,
        rounds: args.rounds,
        value_size: args.value_size as usize,
        keys: args.keys,
        distribution: args.distribution,
        keyspace: args.keyspace,
        ranges: args.ranges,
        manners,
        seed: args.seed,
    };
    Ok(Options { target, load: Some(load), idle: None, wide_area: None })
}
