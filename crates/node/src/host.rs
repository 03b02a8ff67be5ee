//! The bottom layer: the process and the machine that a node runs on.
//!
//! [`Host`] holds the configuration, the store, the network port, the clock, the counters and the task spawner. Every
//! other layer holds it. Its own tasks stop the node when the store fails, and watch the disk, compactions and the CPU.
//!
//! This layer knows nothing about other nodes, ranges or requests.

pub mod adapters;
pub(crate) mod adversary;
pub(crate) mod arrivals;
pub(crate) mod clock;
pub(crate) mod config;
mod cpu;
pub(crate) mod disk;
pub(crate) mod distances;
pub(crate) mod events;
pub(crate) mod frames;
pub(crate) mod heavy_work;
pub(crate) mod large_frames;
pub(crate) mod log_throttle;
pub(crate) mod metrics;
pub(crate) mod ports;
pub(crate) mod priority;
mod removal;
pub(crate) mod settings;
pub(crate) mod stages;
pub(crate) mod syncs;
pub(crate) mod tasks;
pub(crate) mod throttle;
pub(crate) mod write_queue;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use latitude_consensus::{Committer, Turns};
use latitude_directory::Address;
use latitude_placement::load::CpuWindow;
use latitude_rpc::net::Net;
use latitude_storage::Engine;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::clock::Clock;
use self::config::NodeConfig;
use self::events::Events;
use self::heavy_work::HeavyWork;
use self::metrics::Metrics;
use self::ports::{CpuMeter, StallMeter};
use self::settings::RuntimeSettings;
use self::tasks::Tasks;
use self::throttle::Throttle;
use self::write_queue::WriteQueue;

/// The resources and the life cycle of one node.
pub(crate) struct Host {
    pub(crate) config: NodeConfig,
    pub(crate) settings: RuntimeSettings,
    /// The address that the node advertises to peers and clients.
    pub(crate) address: Address,
    /// The address that it is bound to.
    pub(crate) listens_on: String,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) committer: Committer,
    pub(crate) net: Arc<dyn Net>,
    pub(crate) clock: Clock,
    /// Seeded, so that a simulation can replay it.
    pub(crate) random: Mutex<SmallRng>,
    pub(crate) metrics: Metrics,
    pub(crate) events: Events,
    pub(crate) tasks: Tasks,
    pub(crate) started: Instant,
    /// Cancelled in the first step of a shutdown: the node still serves while it transfers its leaderships.
    pub(crate) stopping: CancellationToken,
    /// Set in the second step: the node finishes the requests in flight and rejects new ones.
    pub(crate) draining: AtomicBool,
    pub(crate) disk: disk::Shortages,
    pub(crate) throttle: Throttle,
    pub(crate) write_queue: Arc<WriteQueue>,
    /// The one pool for filters, large collections and large replies.
    pub(crate) heavy_work: HeavyWork,
    /// The watches that wait to build a large frame.
    pub(crate) large_frames: Turns,
    pub(crate) cpu: Mutex<CpuWindow>,
    pub(crate) stalls: Box<dyn StallMeter>,
}

fn store_failure(message: &str) -> String {
    format!("the store has failed: {message}")
}

impl Host {
    /// Starts the tasks that watch the store and the CPU.
    pub(crate) fn start(self: &Arc<Self>, cpu: Box<dyn CpuMeter>) {
        let host = Arc::clone(self);
        self.tasks.spawn("store watch", async move {
            // HAZARD: after a failed sync the content of the disk is unknown. Only a restart can recover.
            let message = host.committer.failed().await;
            host.tasks.fail(store_failure(&message));
        });
        disk::watch(self);
        removal::watch(self);
        cpu::watch(self, cpu);
        self.tasks.spawn("write throttle", throttle::run(Arc::clone(self)));
    }

    /// Resolves with the cause of a fatal error. A task whose write has failed may stop the node before the task that
    /// watches the store runs, so the store's error overrides the first one.
    pub(crate) async fn failed(&self) -> String {
        let first = self.tasks.failed().await;
        self.committer.failure().as_deref().map_or(first, store_failure)
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }
}
