//! The demo for new users. It runs a cluster in three regions with real data, measures request latency, and
//! injects faults.
//!
//! ```text
//!   start ─▶ import ─▶ measure writes and reads ─▶ hand over a session ─┐
//!     ┌─────────────────────────────────────────────────────────────────┘
//!     └─▶ cut off a region and heal it ─▶ kill -9 a leader and restart it ─┐
//!     ┌────────────────────────────────────────────────────────────────────┘
//!     └─▶ add a fourth node ─▶ kill -9 the holder of a lock ─▶ verify all writes ─▶ exit 0
//!
//!     3 × `latitude start`, each with its own RocksDB, connected through the testbed's wide-area proxy
//! ```
//!
//! The demo uses only the SDK and the command line, as a user would. It does not depend on the server's
//! internals.

mod cost;
mod crash;
mod cut_off;
mod handover;
mod import;
mod join;
mod latencies;
mod ledger;
mod live;
mod reads;
mod screen;
mod story;
mod takeover;
mod verify;
mod world;
mod zones;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use crate::screen::Screen;
use crate::world::World;

/// The data directory with `--keep`.
const KEEP_DIR: &str = ".demo";

/// The number of log lines shown for a node that is not running.
const LOG_LINES: usize = 40;

/// The exit code that a shell reports for a program ended by Ctrl-C.
const EXIT_INTERRUPTED: u8 = 130;

/// Run a cluster in three regions on this machine: import data, measure latency, cut off a region, kill a
/// node and the holder of a lock, and verify every write
#[derive(Parser, Debug)]
#[command(name = "latitude-demo", version, max_term_width = 100)]
struct Args {
    /// Path of the `latitude` program
    #[arg(long, value_name = "FILE")]
    latitude: PathBuf,
    /// Keep the cluster running until Ctrl-C, with its stores in ./.demo
    #[arg(long)]
    keep: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error.into()),
    };
    match runtime.block_on(run(&args)) {
        Ok(code) => code,
        Err(error) => failed(&error),
    }
}

fn failed(error: &anyhow::Error) -> ExitCode {
    // If stderr is closed too, the exit code still reports the failure.
    let _ = writeln!(io::stderr(), "\nThe demo failed: {error:#}");
    ExitCode::FAILURE
}

async fn run(args: &Args) -> Result<ExitCode> {
    let mut signals = Signals::listen()?;
    let mut screen = Screen::stdout();
    let latitude = fs::canonicalize(&args.latitude)
        .with_context(|| format!("cannot find the program {}", args.latitude.display()))?;
    let data_dir = DataDir::create(args.keep)?;
    let result = tokio::select! {
        biased;
        () = signals.recv() => None,
        result = run_demo(&latitude, data_dir.path(), &mut screen) => Some(result),
    };
    match result {
        // Dropping the future of `run_demo` has killed the nodes.
        None => {
            data_dir.remove()?;
            Ok(ExitCode::from(EXIT_INTERRUPTED))
        }
        Some(Ok(world)) => {
            if args.keep {
                story::show_connect_commands(&world, &latitude, &mut screen)?;
                signals.recv().await;
            }
            world.stop().await?;
            data_dir.remove()?;
            Ok(ExitCode::SUCCESS)
        }
        Some(Err(error)) => {
            let path = data_dir.keep();
            Err(error.context(format!("stores and logs are kept in {}", path.display())))
        }
    }
}

/// Runs the whole demo. Returns the cluster, still running.
async fn run_demo(latitude: &Path, dir: &Path, screen: &mut Screen) -> Result<World> {
    let started = Instant::now();
    let zones = zones::all()?;
    screen.heading("Three nodes in three regions, on this machine")?;
    screen.progress("starting")?;
    let mut world = World::start(latitude, dir).await?;
    story::show_nodes(&world, started.elapsed(), screen).await?;
    if let Err(error) = story::run(&mut world, &zones, screen).await {
        return Err(with_logs_of_dead_nodes(&world, error).await);
    }
    let took = started.elapsed().as_secs_f64();
    screen.heading(&format!("All checks passed in {took:.0} s"))?;
    story::show_next_steps(latitude, screen)?;
    Ok(world)
}

/// Adds the end of the log of every node that is not running.
async fn with_logs_of_dead_nodes(world: &World, error: anyhow::Error) -> anyhow::Error {
    let mut text = format!("{error:#}");
    for node in world.cluster.nodes() {
        if node.pid().await.is_none() {
            let tail = node.log_tail(LOG_LINES);
            text.push_str(&format!(
                "\n\n{} is not running; its log ends with:\n{tail}",
                node.name()
            ));
        }
    }
    anyhow::Error::msg(text)
}

/// The directory of stores and logs.
enum DataDir {
    /// Removed when it is dropped.
    Temporary(tempfile::TempDir),
    Kept(PathBuf),
}

impl DataDir {
    fn create(keep: bool) -> Result<Self> {
        if !keep {
            let dir = tempfile::Builder::new().prefix("latitude-demo-").tempdir();
            return Ok(Self::Temporary(dir.context("cannot create a temporary directory")?));
        }
        let path = std::env::current_dir()?.join(KEEP_DIR);
        ensure!(
            !path.exists(),
            "{} exists from an earlier demo: remove it if that demo has stopped",
            path.display()
        );
        fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self::Kept(path))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Temporary(dir) => dir.path(),
            Self::Kept(path) => path,
        }
    }

    /// Removes the directory.
    fn remove(self) -> Result<()> {
        match self {
            Self::Temporary(dir) => Ok(dir.close()?),
            Self::Kept(path) => Ok(fs::remove_dir_all(path)?),
        }
    }

    /// Keeps the directory for inspection.
    fn keep(self) -> PathBuf {
        match self {
            Self::Temporary(dir) => dir.keep(),
            Self::Kept(path) => path,
        }
    }
}

/// The signals that end the demo.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
}

impl Signals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = self.hang_up.recv() => {}
        }
    }
}
