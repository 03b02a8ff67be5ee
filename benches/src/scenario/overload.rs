//! Offers a cluster more than it can serve, and measures what it still serves and how fast it recovers.
//!
//! ```text
//!   closed loop: capacity ─▶ open loop: │ normal │ 1 × │ 2 × │ 5 × │ recovery      │
//! ```
//!
//! The phases have no pause between them, so each inherits the backlog of the one before.

mod generator;
mod ledger;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use futures::future::try_join_all;
use latitude_client::wire::CreateKeyspaceRequest;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use self::generator::Generator;
use self::ledger::{Ledger, Phase};
use super::NODES;
use super::connection::KEYSPACE;
use super::lock_probe::{Holders, LockProbe, LockReport};
use crate::cluster::{Subject, Wiring};
use crate::idle::await_stable_leaders;
use crate::process::Usage;
use crate::report::{Column, Figures};
use crate::run::Progress;
use crate::scrape::{Buckets, successful_writes, totals};

pub(super) const HELP: &str = "\
The capacity is the rate of strict puts with 512 in flight. The command then offers half of it, each \
multiple of --load, and half again. No put waits for an earlier reply. Each client holds a lock with a TTL of 5 s, \
and so do as many idle clients on another thread.

  OFFERED       puts per second that were passed to the SDK. The command skips a put at --pending, or if it is \
250 ms behind
  TIMES         OFFERED divided by the capacity. If it stays below --load, this command lacks CPU: confine the nodes \
with --node-cpus, and lower their capacity with --ranges
  OK/S          successful replies per second that arrived in the phase
  P50, P99      latency of successful puts, from the time at which they were due
  IN NODES      the P99 of the time that the successful attempts spent in the nodes, rounded up to their histogram's \
next bucket
  NORMAL AFTER  time from the overload's last failed put until two seconds in a row are normal: 95 % of their puts \
succeed within twice the first P99. A dash in the last row means never
  ELECTIONS     elections won since the first phase began
  LOCKS LOST    likewise, by the loaded clients; IDLE LOST: by the idle ones
  RENEWAL       the longest renewal of a loaded client in the phase; IDLE RENEWAL: of an idle one
  FAILED        puts of the phase that failed, by reason

Examples:
  latitude bench overload
  latitude bench overload --load 3 --seconds 60 --timeout-seconds 1
  latitude bench overload --node-cpus 0 --ranges 64";

const COLUMNS: &[Column] = &[
    ("PHASE", "/phase", 0),
    ("PLANNED", "/planned_per_second", 0),
    ("OFFERED", "/offered_per_second", 0),
    ("TIMES", "/offered_to_capacity", 1),
    ("OK/S", "/operations_per_second", 0),
    ("P50", "/latency_ms/p50", 1),
    ("P99 ms", "/latency_ms/p99", 1),
    ("IN NODES ms", "/node_latency_ms/p99", 0),
    ("NORMAL AFTER s", "/normal_after_seconds", 0),
    ("ELECTIONS", "/elections", 0),
    ("LOCKS LOST", "/locks_lost", 0),
    ("RENEWAL ms", "/longest_renewal_ms", 0),
    ("IDLE LOST", "/idle_locks_lost", 0),
    ("IDLE RENEWAL ms", "/idle_longest_renewal_ms", 0),
    ("FAILED", "/errors", 0),
];

const LOCKS: &str = "locks";
/// The share of the capacity that is offered before and after the overload.
const NORMAL_LOAD: f64 = 0.5;

#[derive(Args, Debug)]
pub struct OverloadArgs {
    /// Multiples of the capacity to offer, one phase each
    #[arg(long, value_name = "TIMES", value_delimiter = ',', default_value = "1,2,5", value_parser = value_parser!(u32).range(1..=100))]
    load: Vec<u32>,
    /// Duration of each phase; the recovery lasts twice as long
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Number of clients, each with its own connections
    #[arg(long, value_name = "COUNT", default_value_t = 8, value_parser = value_parser!(u32).range(1..=256))]
    clients: u32,
    /// Timeout of each put
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = value_parser!(u64).range(1..=600))]
    timeout_seconds: u64,
    /// Maximum number of unfinished puts, which bounds the memory of this command
    #[arg(long, value_name = "COUNT", default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=10_000_000))]
    pending: u32,
    /// Size of each value
    #[arg(long, value_name = "BYTES", default_value_t = 1_000, value_parser = value_parser!(u32).range(..=100_000))]
    value_size: u32,
    /// Number of ranges. With more ranges, a put costs the nodes more
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = value_parser!(u32).range(1..=3_844))]
    ranges: u32,
    /// Run the nodes only on these CPUs, such as 0 or 0-3, which leaves the others to this command. Needs `taskset`
    #[arg(long, value_name = "LIST")]
    node_cpus: Option<String>,
    /// Build of Latitude that the nodes run [default: this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Parent directory for the temporary cluster's stores [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl OverloadArgs {
    /// Plans all phases. The first begins now.
    fn phases(&self, capacity: f64) -> Vec<Phase> {
        let mut begin = Instant::now();
        let mut next = |name: &str, load: f64, seconds: u64| {
            let phase = Phase::new(name, begin, seconds, capacity * load);
            begin = phase.end;
            phase
        };
        let mut phases = vec![next("normal", NORMAL_LOAD, self.seconds)];
        for load in &self.load {
            phases.push(next(&format!("{load}x"), f64::from(*load), self.seconds));
        }
        phases.push(next("recovery", NORMAL_LOAD, 2 * self.seconds));
        phases
    }
}

pub(super) async fn measure(
    args: &OverloadArgs,
    this: &Path,
    progress: Progress<'_>,
) -> Result<Figures> {
    progress("starting the nodes, and waiting for stable leaders");
    let subject = start(args, this).await?;
    let clients: Vec<_> = (0..args.clients).map(|_| subject.creator().without_session()).collect();
    let generator = Arc::new(Generator::new(&clients, args.value_size as usize));

    progress("measuring the capacity");
    let capacity = generator.capacity(Duration::from_secs(args.seconds)).await?;

    // The renewals of a loaded client also compete with the puts of its own connections and thread.
    let loaded = clients.iter().map(|client| client.keyspace(LOCKS)).collect();
    let idle = clients.iter().map(|_| subject.creator().keyspace(LOCKS)).collect();
    let locks = [
        LockProbe::hold(loaded, "loaded", Holders::Here).await?,
        LockProbe::hold(idle, "idle", Holders::Apart).await?,
    ];
    let first = Sample::at(Instant::now(), &subject, &locks).await?;

    progress(&format!("offering multiples of {capacity:.0} puts per second"));
    let ledger = Arc::new(Ledger::new(args.phases(capacity)));
    let samples = ledger.phases().iter().map(|phase| Sample::at(phase.end, &subject, &locks));
    let offered = generator.offer(
        Arc::clone(&ledger),
        Duration::from_secs(args.timeout_seconds),
        args.pending,
    );
    let ((), samples) = tokio::try_join!(offered, try_join_all(samples))?;
    // Report a node that has exited, which would otherwise look like overload.
    subject.pids().await?;

    let mut rows =
        vec![json!({ "kind": "overload", "phase": "capacity", "operations_per_second": capacity })];
    let mut before = &first;
    for (mut row, sample) in ledger.rows().into_iter().zip(&samples) {
        row["elections"] =
            json!(sample.elections.zip(first.elections).map(|(now, before)| now - before));
        row["offered_to_capacity"] =
            json!(row["offered_per_second"].as_f64().map(|offered| offered / capacity));
        row["node_latency_ms"] = json!({ "p99": sample.node_p99_ms(before) });
        for (prefix, locks) in ["", "idle_"].into_iter().zip(&sample.locks) {
            row[format!("{prefix}locks_lost")] = json!(locks.lost);
            row[format!("{prefix}longest_renewal_ms")] = json!(locks.longest_renewal_ms);
        }
        row["client_cpu_seconds"] =
            json!(sample.own.cpu.saturating_sub(before.own.cpu).as_secs_f64());
        row["client_resident_mib"] = json!(sample.own.resident >> 20);
        before = sample;
        rows.push(row);
    }
    Ok(Figures { columns: COLUMNS, rows })
}

async fn start(args: &OverloadArgs, this: &Path) -> Result<Subject> {
    let binary = args.binary.as_deref().unwrap_or(this);
    let subject =
        Subject::start(binary, String::new(), args.dir.as_ref(), NODES, Wiring::Direct).await?;
    if let Some(cpus) = &args.node_cpus {
        for pid in subject.pids().await?.unwrap_or_default() {
            confine(pid, cpus)?;
        }
    }
    let creator = subject.creator();
    for name in [KEYSPACE, LOCKS] {
        let request = CreateKeyspaceRequest {
            name: name.into(),
            ranges: if name == LOCKS { 1 } else { args.ranges },
            log_only: name == LOCKS,
            // A leader that moves on purpose would count as an election.
            follow_readers: Some(false),
            ..Default::default()
        };
        creator.admin().create_keyspace(request).await?;
    }
    await_stable_leaders(&creator).await?;
    Ok(subject)
}

/// Restricts all threads of a process to these CPUs. A lower priority would not do: the nodes' capacity would then
/// shrink as the generator takes more CPU.
fn confine(pid: u32, cpus: &str) -> Result<()> {
    let mut taskset = Command::new("taskset");
    taskset.args(["--all-tasks", "--pid", "--cpu-list", cpus, &pid.to_string()]);
    let ran = taskset.output().context("cannot run taskset, which --node-cpus needs")?;
    ensure!(
        ran.status.success(),
        "cannot apply --node-cpus {cpus}: {}",
        String::from_utf8_lossy(&ran.stderr).trim()
    );
    Ok(())
}

/// The state of the cluster and of this process at the boundary of a phase.
struct Sample {
    /// Since the nodes started. `None` if a node did not answer.
    elections: Option<u64>,
    /// The durations of the successful writes, likewise.
    writes: Option<Buckets>,
    /// Those of the loaded clients, and those of the idle ones.
    locks: [LockReport; 2],
    own: Usage,
}

impl Sample {
    async fn at(time: Instant, subject: &Subject, locks: &[LockProbe; 2]) -> Result<Self> {
        sleep_until(time).await;
        let locks = locks.each_ref().map(LockProbe::report);
        let own = Usage::own()?;
        let client = subject.creator();
        let (elections, writes) = tokio::join!(
            totals(&subject.addresses, ["latitude_elections_total"]),
            successful_writes(&client),
        );
        Ok(Self { elections: elections.ok().map(|[won]| won), writes: writes.ok(), locks, own })
    }

    fn node_p99_ms(&self, before: &Self) -> Option<f64> {
        let writes = self.writes.as_ref()?.since(before.writes.as_ref()?);
        (writes.count() > 0).then(|| writes.quantile(0.99) * 1_000.0)
    }
}
