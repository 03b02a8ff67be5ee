//! What a node needs of the world.

use std::sync::Arc;

use futures::future::BoxFuture;
use latitude_clock::PhysicalClock;
use latitude_consensus::{Failpoints, Flush};
use latitude_rpc::net::Net;
use latitude_storage::Engine;

/// The world, as a node sees it.
pub struct Ports {
    /// The physical clock. Timers are tokio's, which a simulation pauses and moves.
    pub clock: Arc<dyn PhysicalClock>,
    /// The network.
    pub net: Arc<dyn Net>,
    /// The store.
    pub engine: Arc<dyn Engine>,
    /// How the store's blocking sync is run.
    pub flush: Box<dyn Flush>,
    /// Told of each step of a snapshot: tests stop the node there.
    pub failpoints: Arc<dyn Failpoints>,
    /// Makes tokens and hashes passwords.
    pub secrets: Arc<dyn Secrets>,
    /// Everything else that is random follows from it.
    pub seed: u64,
}

/// What credentials need: randomness that follows from no seed, and slow hashes that block no task.
pub trait Secrets: Send + Sync {
    /// Bytes that cannot be guessed.
    fn random(&self) -> [u8; 32];

    /// The salted hash of a password; `None` if it could not be computed.
    fn hash(&self, password: String) -> BoxFuture<'static, Option<String>>;

    /// Whether a password has this hash.
    fn verify(&self, password: String, hash: String) -> BoxFuture<'static, bool>;
}
