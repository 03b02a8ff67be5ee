//! The production implementations of the ports: system clocks, randomness, and threads that sync the disk and
//! hash passwords.

mod stalls;

use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_clock::{PhysicalClock, Uptime};
use latitude_consensus::Flush;
use latitude_storage::{Engine, Error, Kind, Result};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

pub use self::stalls::StallThread;
use crate::host::ports::Secrets;

/// The system's clocks.
#[derive(Debug, Clone, Copy)]
pub struct SystemClock {
    origin: Instant,
}

impl SystemClock {
    /// Creates the clocks. The monotonic clock starts at zero.
    #[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
    pub fn new() -> Self {
        Self { origin: Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl PhysicalClock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
    fn wall_us(&self) -> u64 {
        // A system clock before 1970 reads as 1970, which every peer refuses.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
    }

    fn monotonic_us(&self) -> u64 {
        self.origin.elapsed().as_micros() as u64
    }

    /// Only Linux has these files. The uptime has steps of 10 ms, and includes suspensions.
    fn uptime(&self) -> Option<Uptime> {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let boot = u128::from_str_radix(&boot.trim().replace('-', ""), 16).ok()?;
        let times = std::fs::read_to_string("/proc/uptime").ok()?;
        let seconds: f64 = times.split_whitespace().next()?.parse().ok()?;
        Some(Uptime { boot, us: (seconds * 1e6) as u64 })
    }
}

/// Syncs an engine on a thread of its own, so that no task waits for the disk on a runtime thread.
pub struct FlushThread {
    /// Dropped to end the thread.
    requests: Option<mpsc::UnboundedSender<oneshot::Sender<Result<()>>>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl FlushThread {
    /// Starts the thread. Dropping the result joins the thread, which releases the engine. A thread that
    /// outlived `main` would use the engine's library during its teardown.
    #[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
    pub fn start(engine: Arc<dyn Engine>) -> Self {
        let (requests, mut waiting) = mpsc::unbounded_channel::<oneshot::Sender<Result<()>>>();
        let thread = std::thread::spawn(move || {
            while let Some(reply) = waiting.blocking_recv() {
                // The caller may have stopped waiting.
                let _ = reply.send(engine.sync());
            }
        });
        Self { requests: Some(requests), thread: Some(thread) }
    }
}

impl Drop for FlushThread {
    fn drop(&mut self) {
        drop(self.requests.take());
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the pending flush has already returned an error.
            let _ = thread.join();
        }
    }
}

impl Flush for FlushThread {
    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        let (reply, result) = oneshot::channel();
        if let Some(requests) = &self.requests {
            let _ = requests.send(reply);
        }
        async move {
            result
                .await
                .unwrap_or_else(|_| Err(Error::new(Kind::Fatal, "the sync thread has stopped")))
        }
        .boxed()
    }
}

/// Randomness seeded by the system, and Argon2id with 19 MiB and two passes.
#[derive(Debug, Clone, Copy)]
pub struct SystemSecrets;

#[expect(clippy::disallowed_methods, reason = "this is the adapter behind the port")]
impl Secrets for SystemSecrets {
    fn random(&self) -> [u8; 32] {
        rand::random()
    }

    fn hash(&self, password: String) -> BoxFuture<'static, Option<String>> {
        let salt = self.random();
        let hash =
            move || Argon2::default().hash_password_with_salt(password.as_bytes(), &salt[..16]);
        spawn_blocking(hash).map(|hash| Some(hash.ok()?.ok()?.to_string())).boxed()
    }

    fn verify(&self, password: String, hash: String) -> BoxFuture<'static, bool> {
        let verify = move || Argon2::default().verify_password(password.as_bytes(), hash.as_str());
        spawn_blocking(verify).map(|verified| matches!(verified, Ok(Ok(())))).boxed()
    }
}
