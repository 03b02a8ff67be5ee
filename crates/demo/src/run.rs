//! Starts the cluster, runs the demo on it if asked, and removes it at the end or on a signal.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use anyhow::{Context, Result, ensure};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use crate::input::Input;
use crate::screen::Screen;
use crate::supervisor::Supervisor;
use crate::world::World;
use crate::{PlaygroundArgs, settle, story, zones};

/// The data directory with `--keep`.
const KEEP_DIR: &str = ".demo";

/// The number of log lines shown for a node that is not running.
const LOG_LINES: usize = 40;

/// What to do with the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plan {
    Demo { keep: bool },
    Playground(PlaygroundArgs),
}

impl Plan {
    /// The demo runs on a playground without flags.
    fn args(self) -> PlaygroundArgs {
        match self {
            Self::Demo { .. } => PlaygroundArgs::default(),
            Self::Playground(args) => args,
        }
    }
}

/// How a run without an error ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// All its steps ran.
    Finished,
    /// A signal arrived before that.
    Interrupted,
}

pub(crate) fn run(plan: Plan) -> Result<Ending> {
    let latitude = env::current_exe().context("cannot find the path of this program")?;
    drop_settings(&latitude)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(run_cluster(plan, &latitude))
}

/// Restarts this process without the `LATITUDE_` variables, if it has any. They describe the user's own cluster,
/// and the nodes would inherit them.
fn drop_settings(latitude: &Path) -> Result<()> {
    let names = env::vars_os().map(|(name, _)| name);
    let names: Vec<_> =
        names.filter(|name| name.as_encoded_bytes().starts_with(b"LATITUDE_")).collect();
    if names.is_empty() {
        return Ok(());
    }
    let mut command = Command::new(latitude);
    for name in names {
        command.env_remove(name);
    }
    Err(command.args(env::args_os().skip(1)).exec()).context("cannot restart this program")
}

async fn run_cluster(plan: Plan, latitude: &Path) -> Result<Ending> {
    let mut signals = Signals::listen()?;
    let toggles = signal(SignalKind::user_defined1())?;
    let Input { lines, mut end } = match plan {
        Plan::Demo { .. } => Input::none(),
        Plan::Playground(args) => Input::read(args.fixture)?,
    };
    let mut screen = Screen::stdout();
    let data_dir = DataDir::create(plan == Plan::Demo { keep: true })?;
    let result = tokio::select! {
        biased;
        () = signals.recv() => None,
        () = end.reached() => None,
        result = start(plan, latitude, data_dir.path(), &mut screen) => Some(result),
    };
    match result {
        // Dropping the future of `start` has killed the nodes.
        None => {
            data_dir.remove()?;
            Ok(Ending::Interrupted)
        }
        Some(Ok(world)) => {
            let mut result = Ok(());
            if plan != (Plan::Demo { keep: false }) {
                let supervisor = Supervisor::new(&world, screen, plan.args().fixture);
                tokio::select! {
                    () = signals.recv() => {}
                    () = end.reached() => {}
                    failed = supervisor.run(lines, toggles) => result = failed,
                }
            }
            world.stop().await?;
            data_dir.remove()?;
            result.map(|()| Ending::Finished)
        }
        // A fixture leaves no files. The error has the end of the failed node's log.
        Some(Err(error)) if plan.args().fixture => Err(error),
        Some(Err(error)) => {
            let path = data_dir.keep();
            Err(error.context(format!("stores and logs are kept in {}", path.display())))
        }
    }
}

/// Starts the cluster, and runs the demo if it is planned. Returns the cluster, still running.
async fn start(plan: Plan, latitude: &Path, dir: &Path, screen: &mut Screen) -> Result<World> {
    let (started, args) = (Instant::now(), plan.args());
    if !args.fixture {
        screen.heading("Three nodes in three regions, on this machine")?;
        screen.progress("starting")?;
    }
    let mut world = World::start(latitude, dir, args).await?;
    if args.is_for_tests() {
        Box::pin(settle::after_start(&world)).await?;
    }
    if args.fixture {
        return Ok(world);
    }
    story::show_nodes(&world, started.elapsed(), screen).await?;
    if cfg!(debug_assertions) {
        screen.text(
            "build            quick, so requests take longer; `cargo xtask demo --release` makes the optimized one",
        )?;
    }
    let Plan::Demo { keep } = plan else {
        story::show_playground_commands(&world, screen)?;
        return Ok(world);
    };
    if let Err(error) = story::run(&mut world, &zones::all()?, screen).await {
        return Err(with_logs_of_dead_nodes(&world, error).await);
    }
    let took = started.elapsed().as_secs_f64();
    screen.heading(&format!("All checks passed in {took:.0} s"))?;
    story::show_next_steps(latitude, screen)?;
    if keep {
        story::show_connect_commands(&world, latitude, screen)?;
    }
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
            let dir = tempfile::Builder::new().prefix("latitude-").tempdir();
            return Ok(Self::Temporary(dir.context("cannot create a temporary directory")?));
        }
        let path = env::current_dir()?.join(KEEP_DIR);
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
