//! `latitude bench`: measures a cluster with `latitude-bench`.

use std::future::pending;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, value_parser};
use latitude_bench::ycsb::{self, YcsbArgs};
use latitude_bench::{
    Beside, Distribution, Idle, Load, Options, RequestOptions, Scenario, Style, Target,
    TemporaryClusters, WideArea, WideAreaPart, Workload,
};
use latitude_types::Level;
use tokio::signal::unix::{SignalKind, signal};

use super::interrupted;
use crate::address::Address;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::receipt::ReceiptArg;
use crate::flags::tls::TlsArgs;
use crate::flags::{OutputArgs, level};
use crate::output::{Format, Output};
use crate::units::duration;
use crate::{message, text};

pub(super) const EXAMPLES: &str = "\
Without --to, the command starts a temporary cluster on this machine, also measures the resource usage of its nodes, \
and removes it afterwards. Each client sends its next request when it receives the reply. Each figure is the median \
of the rounds, or the higher middle value if their number is even.

  OPS/S         operations per second; MIN-MAX is the spread over the rounds
  P50 to MAX    latency, in milliseconds
  SERVER        CPU time of all nodes per operation, in microseconds; CLIENT: of this process
  SYNCS/1000 W  disk syncs per 1,000 writes, one number for each node
  OPS/ENTRY     operations per Raft log entry
  OTHERS        cores used by other processes; below 0.2, the machine was quiet
  REQUESTS/OP   requests between nodes per operation; FRAMES/OP: the frames that carry them and their replies
  CPU/1ST ...   SERVER divided by that of the first --ranges or --binary, ± the standard error
  FOLLOWERS %   reads that a follower served, according to their receipts
  WAITS %       reads that waited for their replica to catch up with the session

A dash marks a figure that is not available: nodes with TLS provide no counts. With --to, counts cover \
only the listed nodes, and SERVER and OTHERS are not measured.

With --binary, etcd runs with as many nodes as Latitude and receives requests at its leader; Redis runs with one \
node. Both sync every write. etcd reads are linearizable at level strict and serializable at other levels. Apart \
from that, the level does not affect etcd or Redis.

With --wide-area, LIMIT is the round trip to the nearest other region, and a latency within 35 ms of its TARGET is \
met. etcd has its leader in the central region, and each client uses the member in its own region. \
Queries and orders come from all three regions, for --seconds each. WRONG counts the queries whose index and rows \
disagree, or the differences between the stock, the stored orders and their replies.

Examples:
  latitude bench --clients 64 --rounds 1 --seconds 3
  latitude bench --binary latitude,/usr/bin/etcd --clients 64
  latitude bench --workload put,get --clients 1,16,64 --rounds 5
  latitude bench --workload get,b --level strict,sequential --session no,yes --connections 3
  latitude bench --workload a --keys 1000000 --ranges 12 --output json
  latitude bench --ranges 1,8,64 --binary old/latitude,latitude --clients 64 --rounds 10 --seconds 1
  latitude bench --to 10.0.0.1:7400 --workload b --keyspace load
  latitude bench --idle-ranges 64,500
  latitude bench --wide-area --binary latitude,/usr/bin/etcd
  latitude bench --wide-area --parts orders --seconds 60
  latitude bench ycsb --workload a --level causal --time 60
  latitude bench watch --binary latitude,/usr/bin/etcd";

/// The arguments of `latitude bench`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    command: Option<BenchCommand>,
    /// Benchmark the running cluster at these addresses instead of starting a temporary one
    #[arg(long, value_name = "ADDR", value_delimiter = ',', conflicts_with = "idle_ranges")]
    to: Vec<Address>,
    /// Workloads to run: put, get, a (50% gets, 50% puts), b (95% gets), mixed (60% get, 25% put, 10%
    /// compare-and-set, 5% delete)
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "put,get", value_parser = workload())]
    workload: Vec<Workload>,
    /// Number of concurrent clients
    #[arg(long, value_name = "COUNT", value_delimiter = ',', default_value = "1,16,64", value_parser = value_parser!(u32).range(1..=10_000))]
    clients: Vec<u32>,
    /// Number of connections that the clients share. In a temporary cluster, they are assigned to regions
    /// round-robin
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = value_parser!(u32).range(1..=10_000))]
    connections: u32,
    /// Measured duration of each round
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Warm-up time before each round
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    warm_up: Duration,
    /// Number of rounds
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// Size of each value
    #[arg(long, value_name = "BYTES", default_value_t = 1000, value_parser = value_parser!(u32).range(..=8 << 20))]
    value_size: u32,
    /// Write JSON text with random ids instead of random bytes
    #[arg(long)]
    compressible: bool,
    /// Number of keys. All are written before the first round
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Key distribution [default: zipfian for a and b, else uniform]
    #[arg(long, value_name = "NAME", value_parser = distribution())]
    distribution: Option<Distribution>,
    /// Keyspace to use; created if it does not exist
    #[arg(long, short, value_name = "NAME", default_value = "bench")]
    keyspace: String,
    /// Numbers of ranges to compare, comma-separated. Each gets a temporary cluster, and their rounds alternate. With
    /// --to, pass one number; a keyspace that already exists keeps its ranges, with a warning if their number differs
    #[arg(long, value_name = "COUNT", value_delimiter = ',', default_value = "1")]
    ranges: Vec<u32>,
    /// Consistency levels to measure
    #[arg(long, short, value_name = "LEVEL", value_delimiter = ',', default_value = "strict", value_parser = level())]
    level: Vec<Level>,
    /// Whether each client uses a session
    #[arg(long, value_name = "YES|NO", value_delimiter = ',', default_value = "no", value_parser = yes_or_no())]
    session: Vec<bool>,
    /// Receipt detail to request with each operation
    #[arg(long, value_name = "DETAIL", value_delimiter = ',', default_value = "short")]
    receipt: Vec<ReceiptArg>,
    /// Random seed for the choice of keys
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    seed: u64,
    /// Instead of running a workload, measure the resource usage of nodes with this many idle ranges
    #[arg(long, value_name = "COUNT", value_delimiter = ',', value_parser = value_parser!(u32).range(..=3_844))]
    idle_ranges: Vec<u32>,
    /// Duration of the --idle-ranges measurement
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration)]
    idle_window: Duration,
    /// Puts to one further range during --idle-ranges, measured in turn: a trickle is one a second, and a flood has 64
    /// clients
    #[arg(
        long,
        value_name = "LOAD",
        value_delimiter = ',',
        default_value = "nothing",
        requires = "idle_ranges"
    )]
    idle_beside: Vec<Beside>,
    /// Instead of running a workload, measure three regions with round trips of 80, 150 and 220 ms: strict
    /// requests, scans and traffic beside their limits, COUNT causal and eventual operations, the time until
    /// writes are folded, and the size of session tokens
    #[arg(long, value_name = "COUNT", num_args = 0..=1, default_missing_value = "1000", value_parser = value_parser!(u32).range(1..=1_000_000), conflicts_with_all = ["to", "idle_ranges"])]
    wide_area: Option<u32>,
    /// Parts of --wide-area: those requests, index queries beside writes, and orders on one counter
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        default_value = "requests",
        requires = "wide_area"
    )]
    parts: Vec<WideAreaPart>,
    /// Number of nodes in the temporary cluster
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = value_parser!(u32).range(1..=9), conflicts_with = "to")]
    nodes: u32,
    /// Parent directory for the temporary cluster's stores; choose the disk to measure [default: the system's
    /// temporary directory]
    #[arg(long, value_name = "DIR", conflicts_with = "to")]
    dir: Option<PathBuf>,
    /// Binaries to compare in alternating rounds: builds of Latitude, `etcd` or `redis-server` [default: this
    /// program]
    #[arg(long, value_name = "FILE", value_delimiter = ',', conflicts_with = "to")]
    binary: Vec<PathBuf>,
    /// Also measure a second temporary cluster that uses TLS, in alternating rounds
    #[arg(long, conflicts_with_all = ["to", "idle_ranges", "wide_area"])]
    with_tls: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

/// The subcommands of `latitude bench`.
#[derive(Subcommand, Debug)]
enum BenchCommand {
    /// Run YCSB's core workloads A to F, in a closed or an open loop
    #[command(after_help = ycsb::EXAMPLES)]
    Ycsb(Box<YcsbArgs>),
    #[command(flatten)]
    Scenario(Scenario),
}

fn workload() -> impl TypedValueParser<Value = Workload> {
    PossibleValuesParser::new(Workload::ALL.map(Workload::name)).map(|name| {
        let found = Workload::ALL.into_iter().find(|workload| workload.name() == name);
        found.expect("a possible value is the name of a workload")
    })
}

fn yes_or_no() -> impl TypedValueParser<Value = bool> {
    PossibleValuesParser::new(["no", "yes"]).map(|word| word == "yes")
}

fn distribution() -> impl TypedValueParser<Value = Distribution> {
    PossibleValuesParser::new(Distribution::ALL.map(Distribution::name)).map(|name| {
        let found = Distribution::ALL.into_iter().find(|distribution| distribution.name() == name);
        found.expect("a possible value is the name of a distribution")
    })
}

/// Runs the benchmark until it completes or a signal stops it. In both cases the temporary cluster is
/// removed.
pub(super) async fn run(args: BenchArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let mut terminate = signal(SignalKind::terminate())?;
    // Installing a handler would defeat `nohup`.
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
        _ = terminate.recv() => Err(anyhow::anyhow!("stopped by SIGTERM").into()),
        _ = hung_up => Err(anyhow::anyhow!("the terminal was closed").into()),
    }
}

/// Whether the process was started with SIGHUP ignored. Returns `true` if that cannot be determined.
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
    // The measurement is valid even if its progress cannot be printed.
    let mut progress = |message: &str| drop(output.note(message));
    if cfg!(debug_assertions) {
        progress(
            "This is a quick build, which is several times slower. `cargo xtask bench` measures the optimized one.",
        );
    }
    let mut exit = Exit::Success;
    let report = match args.command.take() {
        Some(BenchCommand::Ycsb(ycsb)) => {
            let options =
                ycsb.options(own_program()?, args.tls.client()?).map_err(Failure::Usage)?;
            ycsb::run(&options, invocation(), &mut progress).await?.render(style)
        }
        Some(BenchCommand::Scenario(scenario)) => {
            let figures = scenario.run(own_program()?, &mut progress).await?;
            if figures.has_failure() {
                exit = Exit::Fault;
            }
            figures.render(style)
        }
        None => latitude_bench::run(&options(args)?, &mut progress).await?.render(style),
    };
    output.line(&report)?;
    Ok(exit)
}

fn invocation() -> ycsb::Invocation {
    #[expect(clippy::disallowed_methods, reason = "the report names the date of the run")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let command = message::command_line(&Context::of_command_line().typed());
    ycsb::Invocation { date: text::date(now.as_millis() as u64), command }
}

fn own_program() -> Result<PathBuf, Failure> {
    Ok(env::current_exe().map_err(|error| {
        anyhow::anyhow!("the path of this program cannot be determined: {error}")
    })?)
}

fn options(args: BenchArgs) -> Result<Options, Failure> {
    let target = if args.to.is_empty() {
        let binaries = if args.binary.is_empty() { vec![own_program()?] } else { args.binary };
        Target::Temporary(TemporaryClusters {
            binaries,
            dir: args.dir,
            nodes: args.nodes as usize,
            with_tls: args.with_tls,
        })
    } else {
        Target::Running(args.to.iter().map(ToString::to_string).collect(), args.tls.client()?)
    };
    if !args.idle_ranges.is_empty() {
        let idle =
            Idle { ranges: args.idle_ranges, beside: args.idle_beside, window: args.idle_window };
        return Ok(Options { target, load: None, idle: Some(idle), wide_area: None });
    }
    if let Some(operations) = args.wide_area {
        let wide_area = Some(WideArea {
            operations,
            parts: args.parts,
            window: Duration::from_secs(args.seconds),
        });
        return Ok(Options { target, load: None, idle: None, wide_area });
    }
    target.check_ranges(&args.ranges).map_err(Failure::Usage)?;
    let mut request_options = Vec::new();
    for level in &args.level {
        for in_session in &args.session {
            for receipt in &args.receipt {
                let (level, in_session, receipt) = (*level, *in_session, receipt.detail());
                request_options.push(RequestOptions { level, in_session, receipt });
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
        compressible: args.compressible,
        keys: args.keys,
        distribution: args.distribution,
        keyspace: args.keyspace,
        ranges: args.ranges,
        request_options,
        seed: args.seed,
    };
    Ok(Options { target, load: Some(load), idle: None, wide_area: None })
}
