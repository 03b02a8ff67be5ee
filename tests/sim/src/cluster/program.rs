//! The program of a node's host: it runs the node, from each start to the next crash, on simulated ports.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use anyhow::Result;
use latitude_clock::{PhysicalClock, SkewedClock};
use latitude_consensus::{Failpoints, Step};
use latitude_node::{Node, NodeConfig, Ports, ReadMode};
use latitude_storage::Engine;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_types::RangeId;
use tokio::sync::Notify;

use super::NO_PANIC;
use super::activity::Activity;
use crate::clock::NodeClock;
use crate::cpu::SimCpu;
use crate::disk::{SimEngine, SlowFlush, SyncDelay};
use crate::invariants::Invariants;
use crate::net::SimNet;
use crate::seeds::derive;
use crate::trace::Trace;

/// The program of a node's host, from each start to the next crash.
pub(super) struct Program {
    pub(super) config: NodeConfig,
    pub(super) host: Arc<str>,
    pub(super) disk: MemoryDisk,
    pub(super) clock: Arc<SkewedClock<NodeClock>>,
    pub(super) sync_delay: SyncDelay,
    pub(super) cpu: SimCpu,
    pub(super) stalls: NodeClock,
    pub(super) net: SimNet,
    pub(super) trace: Trace,
    pub(super) invariants: Invariants,
    pub(super) seed: u64,
    pub(super) starts: AtomicU64,
    pub(super) failure: Failure,
    pub(super) engine: OpenEngine,
    pub(super) node: RunningNode,
    pub(super) activity: Activity,
    pub(super) crash_point: Arc<CrashPoint>,
    pub(super) read_mode: NextReadMode,
    pub(super) sigterm: Arc<Notify>,
    /// Set when the node has shut down, until its host crashes.
    pub(super) has_exited: Arc<AtomicBool>,
}

impl Program {
    /// Runs until the node shuts down, or stops with a fatal error, which it records.
    pub(super) async fn run(&self) {
        let why = match self.start().await {
            Ok(node) => {
                let node = Arc::new(node);
                *self.node.lock().expect(NO_PANIC) = Arc::downgrade(&node);
                self.activity.started();
                tokio::select! {
                    biased;
                    why = node.failed() => why,
                    () = self.sigterm.notified() => {
                        let node = Arc::into_inner(node).expect("the cluster borrows a node only between steps");
                        if node.shut_down().await {
                            return self.has_exited.store(true, Ordering::Relaxed);
                        }
                        "its shutdown timed out".into()
                    }
                }
            }
            Err(error) => format!("it did not start: {error:#}"),
        };
        *self.failure.lock().expect(NO_PANIC) = Some(why);
    }

    async fn start(&self) -> Result<Node> {
        let start = self.starts.fetch_add(1, Ordering::Relaxed);
        let seed = derive(self.seed, &format!("start {start}"));
        let memory = MemoryEngine::open(&self.disk)?;
        let (host, trace) = (Arc::clone(&self.host), self.trace.clone());
        let engine = Arc::new(SimEngine::new(memory, host, trace, self.invariants.clone()));
        *self.engine.lock().expect(NO_PANIC) = Arc::downgrade(&engine);
        let engine: Arc<dyn Engine> = engine;
        let ports = Ports {
            clock: Arc::clone(&self.clock) as Arc<dyn PhysicalClock>,
            net: Arc::new(self.net.clone()),
            flush: Box::new(SlowFlush::new(
                Arc::clone(&engine),
                derive(seed, "flush"),
                self.sync_delay.clone(),
            )),
            engine,
            // Never called: simulated clusters have no users.
            secrets: Arc::new(latitude_node::adapters::SystemSecrets),
            failpoints: Arc::clone(&self.crash_point) as Arc<dyn Failpoints>,
            cpu: Box::new(self.cpu.clone()),
            stalls: Box::new(self.stalls.clone()),
            console: None,
            process: None,
            seed,
        };
        let read_mode = *self.read_mode.lock().expect(NO_PANIC);
        Ok(Node::start(NodeConfig { read_mode, ..self.config.clone() }, ports).await?)
    }
}

/// Cuts a node's power at a step of a snapshot.
pub(super) struct CrashPoint {
    disk: MemoryDisk,
    armed: Armed,
    /// Whether this node has lost power at the step.
    reached: AtomicBool,
}

impl CrashPoint {
    pub(super) fn new(disk: MemoryDisk, armed: Armed) -> Self {
        Self { disk, armed, reached: AtomicBool::new(false) }
    }

    /// Whether the node has reached the step since the last call.
    pub(super) fn take_reached(&self) -> bool {
        self.reached.swap(false, Ordering::Relaxed)
    }
}

impl Failpoints for CrashPoint {
    fn reached(&self, _: RangeId, step: Step) -> std::io::Result<()> {
        match &mut *self.armed.lock().expect(NO_PANIC) {
            Some((at, left)) if *at == step && *left > 0 => *left -= 1,
            _ => return Ok(()),
        }
        // The host itself crashes at the end of this tick.
        self.disk.crash(|unsynced| unsynced / 2);
        self.reached.store(true, Ordering::Relaxed);
        Err(std::io::Error::other(format!("the power is lost at {step}")))
    }
}

/// The snapshot step at which nodes lose power, and the number of crashes that remain.
pub(super) type Armed = Arc<Mutex<Option<(Step, u32)>>>;
/// A node's read mode from its next start on.
pub(super) type NextReadMode = Arc<Mutex<ReadMode>>;
/// The fatal error that stopped a node, if any.
pub(super) type Failure = Arc<Mutex<Option<String>>>;
/// The engine of a running node.
pub(super) type OpenEngine = Arc<Mutex<Weak<SimEngine>>>;
/// A node while it runs.
pub(super) type RunningNode = Arc<Mutex<Weak<Node>>>;
