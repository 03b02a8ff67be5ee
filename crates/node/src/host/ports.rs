//! The interfaces through which a node accesses time, network, disk, CPU usage and randomness.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_clock::PhysicalClock;
use latitude_consensus::{Failpoints, Flush};
use latitude_placement::load::Cpu;
use latitude_rpc::net::Net;
use latitude_storage::Engine;

/// The node's external dependencies. A simulation replaces them.
pub struct Ports {
    /// The physical clock. Timers use tokio's clock, which a simulation pauses and advances.
    pub clock: Arc<dyn PhysicalClock>,
    /// The network.
    pub net: Arc<dyn Net>,
    /// The store.
    pub engine: Arc<dyn Engine>,
    /// Runs the store's blocking sync.
    pub flush: Box<dyn Flush>,
    /// Called at each step of a snapshot, so that tests can stop the node there.
    pub failpoints: Arc<dyn Failpoints>,
    /// Generates tokens and hashes passwords.
    pub secrets: Arc<dyn Secrets>,
    /// Measures the CPU that the process uses and could get.
    pub cpu: Box<dyn CpuMeter>,
    /// Measures the time in which the process does not run.
    pub stalls: Box<dyn StallMeter>,
    /// The web console, if the node has one.
    pub console: Option<Console>,
    /// The process, unless several nodes share it.
    pub process: Option<Arc<dyn Process>>,
    /// The seed for all other randomness.
    pub seed: u64,
}

/// Builds the routes at and below `/console` from the node's gRPC routes.
///
/// The node checks no credentials for the console. A gRPC call is checked as that of any client, and must carry the
/// extensions of the console's request, which identify its connection.
pub type Console = fn(axum::Router) -> axum::Router;

/// The settings of the process that runs the node.
pub trait Process: Send + Sync {
    /// The settings at its start, as TOML. They must contain no secret.
    fn config(&self) -> String;

    /// The current log filter.
    fn log_level(&self) -> String;

    /// Returns why a log filter is invalid, if it is.
    fn check_log_level(&self, level: &str) -> Result<(), String>;

    /// Replaces the log filter, or returns why it is invalid.
    fn set_log_level(&self, level: &str) -> Result<(), String>;
}

/// Measures the CPU of the node's process.
pub trait CpuMeter: Send + Sync {
    /// The mean since the previous call, which was `elapsed` ago. `None` if it is unknown.
    fn measure(&mut self, elapsed: Duration) -> Option<Cpu>;
}

/// Measures the time in which the operating system does not run the node's process. Work that waits for the node's
/// other work does not count.
pub trait StallMeter: Send + Sync {
    /// The sum of all stalls so far.
    fn total(&self) -> Duration;
}

/// Cryptography for credentials: randomness that is independent of the seed, and slow hashes that do not
/// block tasks.
pub trait Secrets: Send + Sync {
    /// Bytes that cannot be guessed.
    fn random(&self) -> [u8; 32];

    /// The salted hash of a password; `None` if it could not be computed.
    fn hash(&self, password: String) -> BoxFuture<'static, Option<String>>;

    /// Whether a password has this hash.
    fn verify(&self, password: String, hash: String) -> BoxFuture<'static, bool>;
}
