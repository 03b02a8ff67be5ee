//! Holds locks beside a load, and reports the lost ones and the longest renewal.
//!
//! The SDK renews a lock in the background once a third of its time has passed. So the probe measures a renewal by how
//! far the lock's remaining time falls below two thirds. It does so on a thread of its own, which no load delays.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result};
use latitude_client::{Guard, Keyspace};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

pub(super) const LOCK_TTL: Duration = Duration::from_secs(5);
/// The resolution of a renewal's duration.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The runtime in which the clients of the locks run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holders {
    /// That of the caller.
    Here,
    /// That of the probe. The clients must be new: a connection belongs to the runtime that first uses it.
    Apart,
}

/// Locks with a TTL of 5 s. Dropping the probe ends its thread.
pub(super) struct LockProbe {
    locks: Arc<Mutex<Locks>>,
    _running: oneshot::Sender<()>,
}

/// The result of [`LockProbe::report`].
pub(super) struct LockReport {
    /// Since the locks were taken.
    pub(super) lost: usize,
    /// Since the previous report. A renewal that comes too late counts until its lock is lost.
    pub(super) longest_renewal_ms: u64,
}

#[derive(Default)]
struct Locks {
    /// Each with its remaining time at which a renewal begins.
    held: Vec<(Guard, Duration)>,
    lost: usize,
    longest_renewal: Duration,
}

impl LockProbe {
    /// Takes one lock through each handle. Their names are `prefix` and a number, and must be free.
    pub(super) async fn hold(
        keyspaces: Vec<Keyspace>,
        prefix: &str,
        holders: Holders,
    ) -> Result<Self> {
        let locks = Arc::<Mutex<Locks>>::default();
        let (running, own_runtime) = start_checks(Arc::clone(&locks)).await?;
        let runtime = if holders == Holders::Apart { own_runtime } else { Handle::current() };
        for (number, keyspace) in keyspaces.into_iter().enumerate() {
            let taken = runtime.spawn(take(keyspace, format!("{prefix}{number}"))).await??;
            lock(&locks).held.push(taken);
        }
        Ok(Self { locks, _running: running })
    }

    pub(super) fn report(&self) -> LockReport {
        let mut locks = lock(&self.locks);
        locks.check();
        let longest_renewal_ms = std::mem::take(&mut locks.longest_renewal).as_millis() as u64;
        LockReport { lost: locks.lost, longest_renewal_ms }
    }
}

impl Locks {
    fn check(&mut self) {
        self.held.retain(|(guard, renews_at)| {
            let remaining = guard.remaining();
            self.longest_renewal = self.longest_renewal.max(renews_at.saturating_sub(remaining));
            self.lost += usize::from(remaining.is_zero());
            !remaining.is_zero()
        });
    }
}

/// Takes a lock, and returns it with the remaining time at which its renewals begin.
async fn take(keyspace: Keyspace, name: String) -> Result<(Guard, Duration)> {
    let began = Instant::now();
    let guard = keyspace.try_lock(&name, LOCK_TTL).await?;
    let guard = guard.with_context(|| format!("the lock {name} is held by another client"))?;
    // The cluster grants less than the TTL, to allow for the offsets of its clocks.
    let granted = guard.remaining() + began.elapsed();
    Ok((guard, granted * 2 / 3))
}

/// Starts a thread that checks the locks until the sender is dropped. Also returns the thread's runtime.
async fn start_checks(locks: Arc<Mutex<Locks>>) -> Result<(oneshot::Sender<()>, Handle)> {
    let (running, mut ended) = oneshot::channel();
    let (started, runtime) = oneshot::channel();
    #[expect(clippy::disallowed_methods, reason = "a load can saturate the caller's thread")]
    std::thread::spawn(move || {
        let runtime = match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return drop(started.send(Err(error))),
        };
        drop(started.send(Ok(runtime.handle().clone())));
        runtime.block_on(async {
            while timeout(CHECK_INTERVAL, &mut ended).await.is_err() {
                lock(&locks).check();
            }
        });
    });
    Ok((running, runtime.await?.context("cannot start a runtime for the locks")?))
}

fn lock(locks: &Mutex<Locks>) -> MutexGuard<'_, Locks> {
    locks.lock().expect("nothing panics while it holds the locks")
}
