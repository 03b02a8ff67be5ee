//! Runs client processes on a few keys, and records their requests and replies in a history.
//!
//! ```text
//!   process ─▶ invoke ─▶ transport ─▶ ok       it took effect
//!      │                           ├─ mismatch the condition did not hold
//!      │                           ├─ fail     an error with outcome NOT_APPLIED
//!      │                           └─ info     an error with outcome UNKNOWN; the session continues as a new process
//!      └─ occasionally releases its session, and resumes one that was released in another region
//! ```
//!
//! Each operation uses one of the levels of the load's [`Workload`], on the same keys. A process in the
//! history is a session, which may move between nodes and regions. A value carries the version of the write
//! that produced it. Versions are comparable across keys: first by time, then log writes above local writes,
//! then by writer.

mod features;
mod keys;
mod node;
mod probe;
mod process;
mod sdk;
mod transport;
mod values;
mod workload;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_checker::history::Value;
use latitude_checker::removes::{self, Nodes, Round};
use latitude_checker::{History, Recorder};
use latitude_client::{Client, Keyspace, Level, ReceiptDetail};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::judge;
use crate::raw::Raw;
use crate::report::{Recovery, figures};
use crate::target::Target;
use features::Watcher;
pub(crate) use features::{
    GROUP_SEPARATOR, LIVES_TTL, OPENING_BALANCES, TRANSFERS_TOTAL, random_account,
};
use keys::Keys;
pub use probe::unserved;
use process::{OperationOptions, Role};
use transport::{Seen, Transport, read};
use workload::Behaviour;
pub use workload::Workload;

/// The default number of ranges in a load's keyspace.
pub const RANGES: u32 = 8;
/// The timeout of one SDK operation, including all retries.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a watcher's operation. It is short, because the node may recover at any moment.
const WATCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a single-node reader. It exceeds the node's pause, so that reads queue up at the node.
const QUEUED_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of processes that read the keys back at the same time.
const FINAL_READERS: usize = 16;

/// The phases of a test with one fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Before the fault.
    Before,
    /// During the fault.
    During,
    /// After the fault.
    After,
}

struct Shared {
    workload: Workload,
    target: Target,
    recorder: Recorder<BufWriter<File>>,
    started: Instant,
    keys: Keys,
    value_next: AtomicI64,
    phase: AtomicUsize,
    ok: [AtomicU64; 3],
    /// Reads that a replica served from its closed timestamp, without contacting the leader.
    by_closed_time: AtomicU64,
    /// Writes whose retry returned the result of an earlier attempt.
    deduplicated: AtomicU64,
    /// Local writes that were acknowledged during the fault, by region.
    local_writes_during_fault: BTreeMap<String, AtomicU64>,
    stop: AtomicBool,
    /// Whether a purge may drop kept changes.
    has_purge: AtomicBool,
    /// Operations that continued a session by its token.
    resumed_sessions: AtomicU64,
    /// Released sessions, as process and token. Other processes resume them.
    released: Mutex<Vec<(u64, String)>>,
    /// The rounds of [`Workload::Removes`] that wait for their final read.
    rounds: Mutex<Vec<Round>>,
}

/// Recorded load on a cluster.
pub struct Load {
    shared: Arc<Shared>,
    processes: JoinSet<Result<()>>,
    /// The watchers of [`Workload::Watch`]. They outlive the processes, to be compared with the base.
    watchers: JoinSet<Result<Watcher>>,
    history: PathBuf,
}

/// A load that has ended.
pub struct Finished {
    /// All requests and replies of the clients.
    pub history: History,
    /// Whether all replicas are equal, and every key could be read in every region.
    pub complete: Result<()>,
}

/// The size and speed of a load.
#[derive(Clone, Copy, Debug)]
pub struct LoadSize {
    /// The number of clients. Each region gets an equal share.
    pub clients: usize,
    /// The maximum operations per second over all clients. `None`: no limit.
    pub rate: Option<f64>,
}

impl Load {
    /// Starts clients in every region on the workload's keyspace. The history is written to a file.
    ///
    /// # Errors
    /// If the history cannot be written.
    pub fn start(
        target: &Target,
        workload: Workload,
        size: LoadSize,
        started: Instant,
        history: &Path,
    ) -> Result<Self> {
        let file = File::create(history)
            .with_context(|| format!("cannot write the history {}", history.display()))?;
        let taken = |region: &str| (region.to_owned(), AtomicU64::new(0));
        let shared = Arc::new(Shared {
            workload,
            target: target.clone(),
            recorder: Recorder::new(BufWriter::new(file)),
            started,
            keys: Keys::new(workload.keys()),
            value_next: AtomicI64::new(1),
            phase: AtomicUsize::new(0),
            ok: Default::default(),
            by_closed_time: AtomicU64::new(0),
            deduplicated: AtomicU64::new(0),
            local_writes_during_fault: target.regions().map(taken).collect(),
            stop: AtomicBool::new(false),
            has_purge: AtomicBool::new(false),
            resumed_sessions: AtomicU64::new(0),
            released: Mutex::default(),
            rounds: Mutex::default(),
        });
        let pause = size
            .rate
            .map_or(Duration::ZERO, |rate| Duration::from_secs_f64(size.clients as f64 / rate));
        let (processes, watchers) = (JoinSet::new(), JoinSet::new());
        let mut load = Self { shared, processes, watchers, history: history.to_owned() };
        if workload.is_feature() {
            load.start_feature(size.clients, pause);
            return Ok(load);
        }
        for (at, region) in target.regions().cycle().take(size.clients).enumerate() {
            let role = Role {
                transport: Transport::Sdk(recorded(target.client(region), workload)),
                location: region.to_owned(),
                behaviour: workload.behaviour(at),
                level: None,
                only_reads: false,
                pause,
            };
            load.processes.spawn(Arc::clone(&load.shared).process(role, at as u64));
        }
        Ok(load)
    }

    /// Adds a watcher for each node and level: a client that uses only that node, over plain gRPC. Watchers
    /// show when each node serves each level. `pause` is the interval between a watcher's operations.
    ///
    /// # Errors
    /// If an address is invalid.
    pub fn watch_nodes(&mut self, target: &Target, pause: Duration) -> Result<()> {
        let workload = self.shared.workload;
        for (name, address) in target.nodes() {
            let raw = Raw::over(target.net(), address)?;
            for &level in workload.levels() {
                let role = Role {
                    transport: Transport::Node(raw.clone(), WATCH_TIMEOUT),
                    location: name.clone(),
                    behaviour: Behaviour::Local,
                    level: Some(level),
                    only_reads: false,
                    pause,
                };
                let seed = 10_000 + self.processes.len() as u64;
                self.processes.spawn(Arc::clone(&self.shared).process(role, seed));
            }
        }
        Ok(())
    }

    /// Adds readers that use one node by plain gRPC, so that reads queue up while it is paused.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn add_readers_of(&mut self, address: std::net::SocketAddr, readers: u64) -> Result<()> {
        let raw = Raw::over(self.shared.target.net(), address)?;
        for at in 0..readers {
            let role = Role {
                transport: Transport::Node(raw.clone(), QUEUED_TIMEOUT),
                location: address.to_string(),
                behaviour: Behaviour::Roaming,
                level: None,
                only_reads: true,
                pause: Duration::ZERO,
            };
            self.processes.spawn(Arc::clone(&self.shared).process(role, 1_000 + at));
        }
        Ok(())
    }

    /// The workload.
    pub fn workload(&self) -> Workload {
        self.shared.workload
    }

    /// Begins a phase, and records its fault, or its end, in the history.
    ///
    /// # Errors
    /// If the history cannot be written.
    pub fn enter(&self, phase: Phase, fault: &str) -> Result<()> {
        self.shared.phase.store(phase as usize, Ordering::SeqCst);
        self.note(fault, serde_json::Value::Null)
    }

    /// Records a cluster event in the history.
    ///
    /// # Errors
    /// If the history cannot be written.
    pub fn note(&self, what: &str, value: serde_json::Value) -> Result<()> {
        self.shared.recorder.nemesis(self.shared.nanos(), what, value)?;
        Ok(())
    }

    /// The number of operations that succeeded in a phase.
    pub fn ok_in(&self, phase: Phase) -> u64 {
        self.shared.ok[phase as usize].load(Ordering::SeqCst)
    }

    /// The number of operations that continued a session of another process by its token.
    pub fn resumed_sessions(&self) -> u64 {
        self.shared.resumed_sessions.load(Ordering::SeqCst)
    }

    /// The number of reads that a replica served from its closed timestamp.
    pub fn by_closed_time(&self) -> u64 {
        self.shared.by_closed_time.load(Ordering::SeqCst)
    }

    /// The number of writes whose retry returned the result of an earlier attempt.
    pub fn deduplicated(&self) -> u64 {
        self.shared.deduplicated.load(Ordering::SeqCst)
    }

    /// The number of local writes that were acknowledged in a region during the fault.
    pub fn local_writes_during_fault(&self, region: &str) -> u64 {
        self.shared
            .local_writes_during_fault
            .get(region)
            .map_or(0, |taken| taken.load(Ordering::SeqCst))
    }

    /// Waits until `count` returns at least `least`.
    ///
    /// # Errors
    /// If a process fails, or the count is not reached within `time_limit`.
    pub async fn until(
        &mut self,
        what: &str,
        least: u64,
        time_limit: Duration,
        count: impl Fn(&Self) -> u64,
    ) -> Result<()> {
        let deadline = Instant::now() + time_limit;
        while count(self) < least {
            self.ensure_running()?;
            ensure!(Instant::now() < deadline, "only {} of {least} {what}", count(self));
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Announces a purge, which may reset the watchers of every change.
    pub(crate) fn expect_purge(&self) {
        self.shared.has_purge.store(true, Ordering::SeqCst);
    }

    /// Whether the history so far exercises the checks of a feature, and each node has served each level after the faults.
    pub(crate) fn is_exercised(&self) -> bool {
        let (history, workload) = (self.shared.recorder.history(), self.workload());
        let faults = figures(history.events()).faults;
        if faults.iter().any(|fault| matches!(fault.recovery, Recovery::Never(_))) {
            return false;
        }
        if workload == Workload::Removes {
            let rounds = self.shared.rounds.lock().unwrap_or_else(PoisonError::into_inner);
            return removes::check(rounds.iter(), Nodes::Changing).is_ok();
        }
        !workload.is_feature() || judge::is_exercised(&history, workload)
    }

    /// Checks that no process of the load has ended.
    ///
    /// # Errors
    /// The error of the process that ended: it got a reply that no correct database gives.
    pub fn ensure_running(&mut self) -> Result<()> {
        if let Some(ended) = self.processes.try_join_next() {
            ended??;
            bail!("a process of the load ended unexpectedly");
        }
        Ok(())
    }

    /// Signals every process to stop after its current operation.
    pub fn stop(&self) {
        self.shared.stop.store(true, Ordering::SeqCst);
    }

    /// Ends the load. Waits until all local writes are in the log and every replica has applied it, and reads every
    /// key once more in every region.
    ///
    /// # Errors
    /// If a process got a reply that no correct database gives, or the history cannot be written.
    pub async fn finish(mut self, target: &Target, time_limit: Duration) -> Result<Finished> {
        self.stop();
        while let Some(ended) = self.processes.join_next().await {
            ended??;
        }
        let complete = match self.workload().is_feature() {
            true => self.finish_feature(time_limit).await,
            false => self.read_back(target, time_limit).await,
        };
        let shared = Arc::into_inner(self.shared).context("a process of the load still runs")?;
        Ok(Finished { history: shared.recorder.finish()?.0, complete })
    }

    async fn read_back(&self, target: &Target, time_limit: Duration) -> Result<()> {
        let workload = self.shared.workload;
        let levels = match workload.is_log() {
            true => &[Level::Strict][..],
            false => &[Level::Strict, Level::Causal, Level::Eventual],
        };
        if !workload.is_log() {
            target.replicas_equal(workload.name(), time_limit).await?;
        }
        let keys = self.shared.keys.all();
        for region in target.regions() {
            let keyspace = recorded(target.client(region), workload).with_timeout(time_limit);
            let transport = Transport::Sdk(keyspace);
            for &level in levels {
                let mut readers = JoinSet::new();
                for keys in keys.chunks(keys.len().div_ceil(FINAL_READERS)) {
                    let (shared, transport) = (Arc::clone(&self.shared), transport.clone());
                    let (keys, location) = (keys.to_vec(), region.to_owned());
                    readers.spawn(async move {
                        let options = OperationOptions {
                            transport: &transport,
                            location: &location,
                            level,
                            is_final: true,
                        };
                        let mut caller = shared.new_caller();
                        for key in keys {
                            let read = read(&key, Value::Absent);
                            shared.run(options, &mut caller, read, &mut Seen::default()).await?;
                        }
                        anyhow::Ok(())
                    });
                }
                readers.join_all().await.into_iter().collect::<Result<()>>()?;
            }
        }
        Ok(())
    }

    /// The file of the history.
    pub fn history(&self) -> &Path {
        &self.history
    }
}

fn recorded(client: &Client, workload: Workload) -> Keyspace {
    client
        .keyspace(workload.name())
        .with_receipt(ReceiptDetail::Full)
        .with_timeout(OPERATION_TIMEOUT)
}
