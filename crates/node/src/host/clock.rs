//! The node's clock, and the task that keeps its durable bound ahead of it (INV-1).
//!
//! ```text
//!   physical ───── clock ≤ ───────── bound (in the store, synced)
//!                    │   < 1.5 s left: write bound + 3 s, sync, raise
//! ```

pub(crate) mod stored_jumps;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use latitude_clock::{Admission, ClockError, HybridClock, Reading, ReceiveError, Refusal};
use latitude_consensus::Committer;
use latitude_probe::{InjectedBug, Mark};
use latitude_storage::{Batch, Column, Engine, key};
use latitude_types::{Error, Reason, Timestamp};
use tokio::sync::Mutex;
use tokio::time::{Duration, Instant, sleep, timeout_at};

use super::stages::Stage;

/// How often the bound is checked. Well below half the reserve.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The node's clock with its durable bound. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Clock {
    inner: Arc<Inner>,
}

struct Inner {
    hybrid: HybridClock,
    engine: Arc<dyn Engine>,
    committer: Committer,
    /// Serializes updates of the bound.
    raising: Mutex<()>,
    /// Whether this incarnation may issue timestamps. Until then, the bound stays at its stored value.
    settled: AtomicBool,
}

/// The stored bound, or zero for a new store.
pub(crate) fn durable_bound(engine: &dyn Engine) -> latitude_storage::Result<Timestamp> {
    let row = engine.get(Column::Node, &key::node::clock_bound())?;
    let bound = row.map(|row| <[u8; 8]>::try_from(&row[..]).map(u64::from_be_bytes));
    match bound {
        None => Ok(Timestamp::ZERO),
        Some(Ok(bound)) => Ok(Timestamp(bound)),
        Some(Err(_)) => {
            let message = "the stored clock bound has the wrong length";
            Err(latitude_storage::Error::new(latitude_storage::Kind::Corrupt, message))
        }
    }
}

/// Applies a deadline to a clock operation, which blocks while a slow disk persists the bound. Use it only
/// before the request has any effect.
pub(crate) async fn with_deadline<T>(
    deadline: Instant,
    wanted: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    timeout_at(deadline, wanted).await.unwrap_or_else(|_| {
        let message =
            "the deadline passed while this node's clock waited for its disk: try another node";
        Err(Error::new(Reason::DeadlineExceeded, message))
    })
}

impl Clock {
    pub(crate) fn new(hybrid: HybridClock, engine: Arc<dyn Engine>, committer: Committer) -> Self {
        let (raising, settled) = (Mutex::new(()), AtomicBool::new(false));
        Self { inner: Arc::new(Inner { hybrid, engine, committer, raising, settled }) }
    }

    /// Allows the clock to issue timestamps. Returns `false` if its bound could not be persisted.
    pub(crate) async fn begin(&self) -> bool {
        self.inner.settled.store(true, Ordering::Release);
        match self.inner.hybrid.bound_to_persist() {
            Some(bound) => self.raise_to(bound, bound).await,
            None => true,
        }
    }

    /// Whether the clock may issue timestamps.
    pub(crate) fn is_settled(&self) -> bool {
        self.inner.settled.load(Ordering::Acquire)
    }

    /// The underlying clock, for callers that must not wait.
    pub(crate) fn hybrid(&self) -> &HybridClock {
        &self.inner.hybrid
    }

    /// A new timestamp, above all that this node has issued or merged.
    pub(crate) async fn now(&self) -> Result<Timestamp, Error> {
        self.retrying(HybridClock::now).await
    }

    /// A lower bound on future timestamps. It includes the physical time, because the hybrid clock of an idle node
    /// does not advance.
    pub(crate) fn estimate(&self) -> Timestamp {
        let clock = self.hybrid();
        clock.peek().max(Timestamp::from_unix_ms(clock.physical_us() / 1000))
    }

    /// Merges a timestamp from another source.
    pub(crate) async fn merge(&self, time: Timestamp) -> Result<(), Error> {
        self.retrying(|clock| clock.merge(time)).await
    }

    /// Merges a peer's clock reading. On a refusal the clock is unchanged, and the peer's message must have
    /// no effect (INV-2).
    pub(crate) async fn receive(&self, reading: Reading) -> Result<(), Refusal> {
        loop {
            match self.inner.hybrid.receive(reading) {
                Ok(()) => return Ok(()),
                Err(ReceiveError::Refused(refusal)) => return Err(refusal),
                Err(ReceiveError::Clock(ClockError::BeyondBound { needed }))
                    if self.raise(needed).await => {}
                Err(ReceiveError::Clock(_)) => {
                    let limit = self.inner.hybrid.max_offset();
                    return Err(Refusal::Alarm { ahead: limit, limit });
                }
            }
        }
    }

    /// Merges the birth of a client's operation. Waits if it is slightly ahead.
    pub(crate) async fn admit(&self, birth: Timestamp) -> Result<(), Error> {
        self.admit_or(birth, || {
            Error::new(
                Reason::IdFromFuture,
                "the birth of the write id is ahead of the cluster's clock by more than the maximum clock offset: \
                 derive births from the clock in replies",
            )
        })
        .await
    }

    /// Merges the clock of a session. Waits if it is slightly ahead (pitfall 22).
    pub(crate) async fn admit_session(&self, clock: Timestamp) -> Result<(), Error> {
        self.admit_or(clock, || {
            Error::new(
                Reason::TokenFromFuture,
                "the session is ahead of this node's clock by more than the maximum clock offset: this node's \
                 clock is slow, the token came from a node with a fast clock, or the token is invalid. Try another \
                 node, or start a new session",
            )
        })
        .await
    }

    async fn admit_or(
        &self,
        time: Timestamp,
        refused: impl FnOnce() -> Error,
    ) -> Result<(), Error> {
        loop {
            match self.inner.hybrid.admit(time) {
                Admission::Merge => return self.merge(time).await,
                Admission::Wait(wait) => sleep(wait).await,
                Admission::Refuse => return Err(refused()),
            }
        }
    }

    async fn retrying<T>(
        &self,
        mut call: impl FnMut(&HybridClock) -> Result<T, ClockError>,
    ) -> Result<T, Error> {
        loop {
            match call(&self.inner.hybrid) {
                Ok(value) => return Ok(value),
                Err(ClockError::BeyondBound { needed }) if self.raise(needed).await => {}
                Err(error) => return Err(Error::new(Reason::ClockUnsynced, error.to_string())),
            }
        }
    }

    /// Persists a bound of `needed` plus a reserve, then raises the clock's bound. Returns `false` if the
    /// store failed or the clock has not settled.
    async fn raise(&self, needed: Timestamp) -> bool {
        if !self.is_settled() {
            return false;
        }
        let _waiting = Stage::Sync.begin();
        Mark::BoundRaisedOnDemand.hit();
        let bound = self.inner.hybrid.bound_covering(needed);
        self.raise_to(needed, bound).await
    }

    /// Persists `bound` and raises the clock's bound to it, unless that has already reached `enough`.
    async fn raise_to(&self, enough: Timestamp, bound: Timestamp) -> bool {
        let Inner { hybrid, engine, committer, raising, .. } = &*self.inner;
        let _one_at_a_time = raising.lock().await;
        if hybrid.bound() >= enough {
            return true;
        }
        if InjectedBug::BoundNotPersisted.is_on() {
            hybrid.raise_bound(bound);
            return true;
        }
        let mut batch = Batch::new();
        batch.put(Column::Node, key::node::clock_bound(), bound.0.to_be_bytes().to_vec());
        stored_jumps::put(hybrid, &mut batch);
        if engine.write(batch).is_err() || committer.durable().await.is_err() {
            return false;
        }
        hybrid.raise_bound(bound);
        true
    }

    /// Lowers the durable bound to the clock's current value, so that the next incarnation need not wait for
    /// real time to catch up. This is the last step of a shutdown: no timestamp may be issued or merged
    /// afterwards.
    pub(crate) async fn seal(&self) {
        let Inner { hybrid, engine, committer, raising, .. } = &*self.inner;
        let _nobody_raises = raising.lock().await;
        let mut batch = Batch::new();
        batch.put(Column::Node, key::node::clock_bound(), hybrid.peek().0.to_be_bytes().to_vec());
        // A clock that has not settled has not loaded its jumps.
        if self.is_settled() {
            stored_jumps::put(hybrid, &mut batch);
        }
        // On failure the old bound remains, which is also safe.
        if engine.write(batch).is_ok() {
            let _ = committer.durable().await;
        }
    }

    /// Keeps the bound ahead, so that no request waits for it.
    pub(crate) async fn run(self) {
        loop {
            if let Some(bound) = self.inner.hybrid.bound_to_persist() {
                // A full disk may have room at the next attempt. Any other failure of the store stops the node.
                self.raise_to(bound, bound).await;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
