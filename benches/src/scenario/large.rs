//! Measures a cluster that holds more data than memory.
//!
//! ```text
//!   cluster 1   │ load │ gets │ restart │ strict outage │ causal outage │ backup │
//!   cluster 2                                                                    │ restore │
//! ```
//!
//! A run can take hours. So every wait has a limit, and a step that fails does not end the run.

mod outage;
mod recorder;
mod rows;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum, value_parser};
use latitude_client::Level;
use latitude_client::wire::CreateKeyspaceRequest;
use serde_json::{Value as Json, json};
use tokio::time::{sleep, timeout};

use self::recorder::{DEBT, Recorder, disk_usage, megabytes};
use self::rows::{ROW_BYTES, Rows};
use super::NODES;
use super::backup::cost_of;
use super::connection::KEYSPACE;
use crate::cluster::{Subject, Wiring, new_dir};
use crate::report::Figures;
use crate::run::Progress;
use crate::scrape::totals;

pub(super) const HELP: &str = "\
The command loads rows of 1,000 bytes that compress by half, and then runs the phases. Every get verifies its row. It \
needs free disk space for four times the data, plus 2 GB. If a step fails, the others still run, and the exit code is not 0.

  CPU us    CPU time of all nodes per operation, including compactions
  DEBT      the highest compaction debt of a node at the end of the step; DISK: the largest store then
  RSS       the highest resident memory of a node, sampled every 10 s
  STALLS    how often RocksDB logged that it slows or stops writes
  SHED      requests that nodes refused; the SDK retries them
  FAILED    operations that failed after their retries, by reason

Examples:
  latitude bench large
  latitude bench large --rows 10000000 --sorted --phases gets,restart --dir /mnt/data";

/// Three compressed replicas with room for compactions, and a backup.
const DISK_PER_ROW: u64 = 4 * ROW_BYTES;
/// The journals, and the nodes' floor of free space.
const DISK_BASE: u64 = 2_000_000_000;
const DEBT_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
pub struct LargeArgs {
    /// Number of rows
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..=1_000_000_000_000))]
    rows: u64,
    /// Load the rows in key order, which causes fewer compactions
    #[arg(long)]
    sorted: bool,
    /// Number of ranges
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = value_parser!(u32).range(1..=64))]
    ranges: u32,
    /// Memory budget of each node
    #[arg(long, value_name = "BYTES", default_value = "1GiB")]
    memory: String,
    /// Phases to run after the load, always in the default order. `restore` includes `backup`
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        default_value = "gets,restart,strict,causal,backup,restore"
    )]
    phases: Vec<Phase>,
    /// Duration of each measurement of gets, and of the overwrites in each outage
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Time limit of the load, of the backup and of the restore. After a partial load, the phases use the loaded rows
    #[arg(long, value_name = "SECONDS", default_value_t = 3_600, value_parser = value_parser!(u64).range(1..=1_000_000))]
    load_seconds: u64,
    /// Time limit of each wait for compactions, a new leader or a restarted node
    #[arg(long, value_name = "SECONDS", default_value_t = 180, value_parser = value_parser!(u64).range(1..=1_000_000))]
    wait_seconds: u64,
    /// Build of Latitude that the nodes run [default: this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Parent directory for the stores and the backup [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Gets,
    Restart,
    Strict,
    Causal,
    Backup,
    Restore,
}

pub(super) async fn measure(
    args: &LargeArgs,
    this: &Path,
    progress: Progress<'_>,
) -> Result<Figures> {
    let backup = new_dir(args.dir.as_ref())?;
    check_free_space(backup.path(), args.rows)?;
    let run = Run {
        args,
        this,
        backup: backup.path(),
        rows: Rows::new(args.rows, args.sorted),
        period: Duration::from_secs(args.seconds),
        load_limit: Duration::from_secs(args.load_seconds),
        wait_limit: Duration::from_secs(args.wait_seconds),
    };

    progress("starting the nodes");
    let source = run.start().await?;
    let request =
        CreateKeyspaceRequest { name: KEYSPACE.into(), ranges: args.ranges, ..Default::default() };
    source.creator().admin().create_keyspace(request).await?;
    let mut recorder = Recorder::new(&run.rows, progress);
    recorder.step("load", &source, run.rows.load(&source, run.load_limit, run.wait_limit)).await;
    if run.rows.loaded() == 0 {
        return Ok(recorder.into_figures());
    }

    let wants = |phase| args.phases.contains(&phase);
    if wants(Phase::Gets) {
        run.gets(&source, &mut recorder).await;
    }
    if wants(Phase::Restart) {
        recorder.step("restart", &source, outage::restart(&source, run.wait_limit)).await;
    }
    if wants(Phase::Strict) {
        run.outage("strict", Level::Strict, &source, &mut recorder).await;
    }
    if wants(Phase::Causal) {
        run.outage("causal", Level::Causal, &source, &mut recorder).await;
    }
    let has_backup = (wants(Phase::Backup) || wants(Phase::Restore))
        && recorder.step("backup", &source, run.command(&source, &["backup", "create"])).await;
    // Free the disk for the second cluster. A running node could create files while its store is removed.
    for node in source.nodes() {
        node.kill9().await?;
    }
    drop(source);
    if has_backup && wants(Phase::Restore) {
        run.restore(&mut recorder).await;
    }
    Ok(recorder.into_figures())
}

/// The settings and data that all phases share.
struct Run<'a> {
    args: &'a LargeArgs,
    this: &'a Path,
    backup: &'a Path,
    rows: Rows,
    period: Duration,
    load_limit: Duration,
    wait_limit: Duration,
}

impl Run<'_> {
    async fn start(&self) -> Result<Subject> {
        let binary = self.args.binary.as_deref().unwrap_or(self.this);
        let (dir, flags) = (self.args.dir.as_ref(), ["--memory", self.args.memory.as_str()]);
        Subject::start_with(binary, String::new(), dir, NODES, Wiring::Direct, &flags).await
    }

    async fn gets(&self, subject: &Subject, recorder: &mut Recorder<'_>) {
        recorder.step("gets-during", subject, self.rows.read(subject, self.period)).await;
        let compacted = async {
            while !matches!(totals(&subject.addresses, [DEBT]).await, Ok([0])) {
                sleep(DEBT_POLL_INTERVAL).await;
            }
            Ok(Json::Null)
        };
        recorder.step("compactions", subject, within(self.wait_limit, compacted)).await;
        recorder.step("gets-after", subject, self.rows.read(subject, self.period)).await;
    }

    async fn outage(
        &self,
        name: &str,
        level: Level,
        subject: &Subject,
        recorder: &mut Recorder<'_>,
    ) {
        // The election is a step of its own, or it would determine the 99th percentile at both levels.
        let failover = async {
            outage::victim(subject).kill9().await?;
            self.rows.verify(subject, self.wait_limit).await
        };
        if recorder.step(&format!("{name}-failover"), subject, failover).await {
            let overwrites = outage::overwrite(subject, &self.rows, level, self.period);
            recorder.step(&format!("{name}-outage"), subject, overwrites).await;
        }
        let restart = outage::restart(subject, self.wait_limit);
        recorder.step(&format!("{name}-return"), subject, restart).await;
    }

    async fn restore(&self, recorder: &mut Recorder<'_>) {
        match self.start().await {
            Ok(target) => {
                if recorder.step("restore", &target, self.command(&target, &["restore"])).await {
                    recorder
                        .step("verify", &target, self.rows.verify(&target, self.wait_limit))
                        .await;
                }
            }
            Err(error) => recorder.add("restore", json!({}), Err(error)),
        }
    }

    /// Runs a command of this program on the backup's directory.
    async fn command(&self, subject: &Subject, words: &[&str]) -> Result<Json> {
        let mut command = Command::new(self.this);
        command.args(words).arg(self.backup).args(["--to", &subject.addresses.join(",")]);
        let cost = within(self.load_limit, cost_of(command.env_clear())).await?;
        Ok(json!({ "backup_mb": megabytes(disk_usage(self.backup)), "peak_mib": cost.peak_mib }))
    }
}

fn check_free_space(dir: &Path, rows: u64) -> Result<()> {
    let disk = rustix::fs::statvfs(dir).context("cannot read the free disk space")?;
    let (free, needed) = (disk.f_bavail * disk.f_frsize, rows * DISK_PER_ROW + DISK_BASE);
    ensure!(
        free >= needed,
        "{rows} rows need {:.0} MB of disk space, but {:.0} MB are free: lower --rows, or choose another --dir",
        megabytes(needed),
        megabytes(free)
    );
    Ok(())
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, work).await.ok().with_context(|| format!("not finished within {limit:?}"))?
}
