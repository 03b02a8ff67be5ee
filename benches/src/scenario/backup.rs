//! Compares `backup create` with `export`, and `restore` with `import`. Each runs as a process of its own.
//!
//! ```text
//!   cluster 1   │ write the rows │ rest │ before │ export │ backup │      other puts from `before` on
//!   cluster 2   │ import │
//!   cluster 3   │ restore │
//! ```

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::{Args, value_parser};
use futures::{StreamExt, TryStreamExt, stream};
use latitude_client::Keyspace;
use latitude_client::wire::CreateKeyspaceRequest;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::connection::KEYSPACE;
use super::{NODES, steady};
use crate::cluster::{Subject, Wiring};
use crate::keys::key;
use crate::latency::ms;
use crate::load::Values;
use crate::report::{Column, Figures};
use crate::run::Progress;

pub(super) const HELP: &str = "\
The command writes rows of 1,000 bytes, and runs export and a backup while another client sends strict puts. It then \
runs import and restore, each into a new cluster. It needs free disk space for six times the data.

  SPEED         the time of export divided by that of the backup; the time of import divided by that of the restore
  PEAK MiB      the most memory of the backup or restore process
  P99 BEFORE    latency of the other puts before the export; DURING: during the backup

Examples:
  latitude bench backup
  latitude bench backup --megabytes 100,1000";

const COLUMNS: &[Column] = &[
    ("MB", "/megabytes", 0),
    ("BACKUP s", "/backup/seconds", 1),
    ("SPEED", "/backup/speed", 2),
    ("PEAK MiB", "/backup/peak_mib", 0),
    ("RESTORE s", "/restore/seconds", 1),
    ("SPEED", "/restore/speed", 2),
    ("PEAK MiB", "/restore/peak_mib", 0),
    ("P99 BEFORE", "/put_p99_ms/before", 2),
    ("DURING ms", "/put_p99_ms/during", 2),
];

/// The random bytes that give a value of 1,000 characters.
const RANDOM_BYTES: usize = 750;
/// The number of writes in flight while the rows are written.
const WRITERS: usize = 512;
/// Other puts per second.
const RATE: u32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Args, Debug)]
pub struct BackupArgs {
    /// Sizes of the data to compare, comma-separated
    #[arg(long, value_name = "COUNT", value_delimiter = ',', default_value = "1000", value_parser = value_parser!(u32).range(1..=1_000_000))]
    megabytes: Vec<u32>,
    /// Length of the rest after the writes, and of the measurement before the export
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Parent directory for the stores and files [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// The cost of one command.
pub(super) struct Cost {
    pub(super) seconds: f64,
    /// `None` on systems other than Linux.
    pub(super) peak_mib: Option<u64>,
}

/// Ends a command whose measurement is cancelled.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

pub(super) async fn measure(
    args: &BackupArgs,
    this: &Path,
    progress: Progress<'_>,
) -> Result<Figures> {
    let mut rows = Vec::new();
    for &megabytes in &args.megabytes {
        let files = tempfile::tempdir_in(args.dir.clone().unwrap_or_else(std::env::temp_dir))?;
        let cluster = async || {
            let subject =
                Subject::start(this, String::new(), args.dir.as_ref(), NODES, Wiring::Direct)
                    .await?;
            let request = CreateKeyspaceRequest { name: KEYSPACE.into(), ..Default::default() };
            subject.creator().admin().create_keyspace(request).await?;
            anyhow::Ok(subject)
        };
        let run = async |subject: &Subject, line: &str| {
            let mut command = Command::new(this);
            command.args(line.split(' ')).args(["--to", &subject.addresses.join(",")]);
            cost_of(command.env_clear().current_dir(files.path())).await
        };

        progress(&format!("writing {megabytes} MB"));
        let source = cluster().await?;
        let keyspace = source.creator().keyspace(KEYSPACE).without_session();
        let count = megabytes * 1000;
        stream::iter(0..count)
            .map(Ok)
            .try_for_each_concurrent(WRITERS, |row| put(&keyspace, row))
            .await?;
        let (period, other) =
            (Duration::from_secs(args.seconds), |number| put(&keyspace, number % count));
        sleep(period).await;
        let end = Instant::now() + period;
        let before = steady::send(RATE, |_| Instant::now() < end, other).await?;
        let beside_puts = async |line: &str| steady::during(run(&source, line), RATE, other).await;
        progress("running export and the backup");
        let (export, _) =
            beside_puts(&format!("export --keyspace {KEYSPACE} --out rows.tsv")).await?;
        let (backup, during) = beside_puts("backup create backup").await?;
        drop(source);

        progress("running import and the restore");
        let import =
            run(&cluster().await?, &format!("import rows.tsv --keyspace {KEYSPACE}")).await?;
        let restore = run(&cluster().await?, "restore backup").await?;
        let compared = |cost: Cost, other: &Cost| json!({ "seconds": cost.seconds, "speed": other.seconds / cost.seconds, "peak_mib": cost.peak_mib });
        rows.push(json!({
            "kind": "backup",
            "megabytes": megabytes,
            "backup": compared(backup, &export),
            "restore": compared(restore, &import),
            "put_p99_ms": { "before": ms(&before, 0.99), "during": ms(&during, 0.99) },
        }));
    }
    Ok(Figures { columns: COLUMNS, rows })
}

/// The value is text, so that `export` need not escape it.
async fn put(keyspace: &Keyspace, row: u32) -> Result<()> {
    let random = Values::new(RANDOM_BYTES).next(&mut SmallRng::seed_from_u64(row.into()));
    Ok(keyspace.put(key(row.into()), BASE64.encode(random)).await.map(drop)?)
}

pub(super) async fn cost_of(command: &mut Command) -> Result<Cost> {
    let mut errors = tempfile::NamedTempFile::new()?;
    let started = Instant::now();
    let mut child = KillOnDrop(command.stdout(Stdio::null()).stderr(errors.reopen()?).spawn()?);
    let mut peak_kib = cfg!(target_os = "linux").then_some(0_u64);
    loop {
        if let Some(status) = child.0.try_wait()? {
            ensure!(
                status.success(),
                "{command:?} failed: {}",
                std::io::read_to_string(&mut errors)?
            );
            let peak_mib = peak_kib.map(|kib| kib >> 10);
            return Ok(Cost { seconds: started.elapsed().as_secs_f64(), peak_mib });
        }
        if let Some(peak) = &mut peak_kib {
            let status = std::fs::read_to_string(format!("/proc/{}/status", child.0.id()))?;
            let line =
                status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
            *peak = line.and_then(|kib| kib.trim().parse().ok()).unwrap_or(*peak);
        }
        sleep(POLL_INTERVAL).await;
    }
}
