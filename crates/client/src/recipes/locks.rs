//! Locks and elections. A lock is a register with a TTL in a log-only keyspace.
//!
//! ```text
//!   lock ─▶ claim ─▶ taken ──▶ guard: renews until it is released or lost
//!             ▲  ├─▶ held ───▶ wait: watch the key until it is free ─┐
//!             │  └─▶ late, or outcome unknown ─▶ release ────────────┤
//!             └──────────────────────────────────────────────────────┘
//! ```

mod claim;
mod guard;
mod observer;
mod waiter;

use std::time::Duration;

use bytes::Bytes;
use latitude_types::{Error, Kind, Reason, Result};
use tokio::time::{Instant, sleep, timeout_at};

use self::claim::{Claim, Claimed};
pub use self::guard::Guard;
pub use self::observer::{Leader, Observer};
use self::waiter::Waiter;
use crate::api::client::Client;
use crate::api::keyspace::Keyspace;

/// The keyspace that the server creates at its first lock.
const LOCKS: &str = "locks";
/// The longest pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Client {
    /// Returns a handle to the keyspace `locks`. The cluster creates it when the first lock is taken.
    pub fn locks(&self) -> Keyspace {
        self.keyspace(LOCKS)
    }
}

/// Locks and elections. They need a log-only register keyspace, such as [`Client::locks`].
impl Keyspace {
    /// Waits until the lock is free, and takes it. If this process dies, the lock expires after `ttl`, which
    /// must be at least 3 s.
    ///
    /// The wait has no limit, and continues through failovers and the loss of a quorum. To limit it, drop the
    /// future: a lock that the cluster has just granted is then released. Waiting clients form no queue.
    ///
    /// ```no_run
    /// # async fn run_job(fence: u64) {}
    /// # async fn example(client: latitude_client::Client) -> latitude_client::Result<()> {
    /// let guard = client.locks().lock("job-7", std::time::Duration::from_secs(10)).await?;
    /// tokio::select! {
    ///     error = guard.lost() => return Err(error),
    ///     () = run_job(guard.fence()) => {}
    /// }
    /// guard.release().await
    /// # }
    /// ```
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Guard> {
        self.campaign(name, Bytes::new(), ttl).await
    }

    /// Takes the lock if it is free. Returns `None` if it is held, even by this client.
    ///
    /// If the call fails with an unknown outcome or is cancelled, the client releases the lock in the
    /// background.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Option<Guard>> {
        self.try_campaign(name, Bytes::new(), ttl).await
    }

    /// Like [`Keyspace::lock`], and stores `value` in the lock, such as the address of this process. Other
    /// clients see it with [`Keyspace::observe`].
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Guard> {
        let claim = Claim::new(self, name, value.into(), ttl)?;
        let client = &self.client().inner;
        let mut waiter = None;
        loop {
            let (claimed, cleanup) = claim.start(self.options().timeout).await;
            match claimed {
                Ok(Claimed::Taken(guard)) => return Ok(guard),
                Ok(Claimed::Held) => waiter.get_or_insert_with(|| Waiter::new(&claim)).wait().await,
                Ok(Claimed::Late) => cleanup.await,
                Err(error) if !is_transient(&error) || client.nothing_listens() => {
                    return Err(error);
                }
                Err(error) => {
                    cleanup.await;
                    let pause = client.jittered(RETRY_PAUSE, RETRY_PAUSE);
                    sleep(pause.max(error.retry_after.unwrap_or_default())).await;
                }
            }
        }
    }

    /// Like [`Keyspace::try_lock`], and stores `value` in the lock.
    pub async fn try_campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Option<Guard>> {
        self.try_campaign_within(name, value, ttl, Duration::MAX).await
    }

    /// Like [`Keyspace::try_campaign`], with a shorter timeout that does not apply to the guard's renewals.
    #[doc(hidden)]
    pub async fn try_campaign_within(
        &self,
        name: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
        limit: Duration,
    ) -> Result<Option<Guard>> {
        let claim = Claim::new(self, name, value.into(), ttl)?;
        let now = Instant::now();
        let deadline = now + limit.min(self.deadline(now) - now);
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let (claimed, cleanup) = claim.start(left).await;
            match claimed? {
                Claimed::Taken(guard) => return Ok(Some(guard)),
                Claimed::Held => return Ok(None),
                Claimed::Late => {}
            }
            if timeout_at(deadline, cleanup).await.is_err() {
                let message = format!(
                    "the lock was granted too late to use it within its TTL of {ttl:?}, and is being released: \
                     try again, or use a longer TTL"
                );
                return Err(Error::unknown(Reason::DeadlineExceeded, message));
            }
        }
    }

    /// This handle with the name that the server uses for locks, where an empty name means `locks`.
    fn for_locks(&self) -> Self {
        if self.name().is_empty() { self.clone().renamed(LOCKS) } else { self.clone() }
    }
}

/// Whether a new request may succeed later.
pub(crate) fn is_transient(error: &Error) -> bool {
    error.is_retryable()
        || error.kind() == Kind::Deadline
        || matches!(error.reason, Reason::IdExpired | Reason::IdRetired | Reason::KeyspaceChanged)
}
