//! Consumers, which hand each change of a prefix to a handler at least once.
//!
//! A consumer is a watch, a lock and a stored position. [`store`] has its keys, [`runner`] handles events under its
//! lock, and [`admin`] inspects and changes it.

mod admin;
mod batching;
mod handled;
mod runner;
mod store;

use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use latitude_types::{Error, Level, Reason, Result};
use tokio::time::sleep;
use tracing::warn;

pub use self::admin::{ConsumerStatus, Consumers};
use self::runner::Runner;
pub use self::store::DeadLetter;
use self::store::{Store, check_keys};
use crate::api::keyspace::Keyspace;
use crate::api::watch::Event;
use crate::recipes::locks::{Guard, is_transient};

/// The keyspace of all consumers. The server creates it at its first lock.
pub(crate) const CONSUMERS: &str = "consumers";
/// A standby takes over this long after its runner has died.
const LOCK_TTL: Duration = Duration::from_secs(15);
/// The pause before a runner starts again after a failed request.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// The options of a consumer. Get one from [`Keyspace::consumer`].
#[derive(Debug, Clone)]
#[must_use = "a consumer does nothing until it runs"]
pub struct Consumer {
    keyspace: Keyspace,
    name: String,
    prefix: Bytes,
    label: String,
    from_start: bool,
    rescans: bool,
    every_change: bool,
    until_idle: bool,
    batch_size: usize,
    handler_timeout: Duration,
}

/// Up to [`Consumer::batch_size`] events or 1 MiB, in order for each key.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Batch {
    /// The events. A key and its `changed` identify an event, with [`Consumer::every_change`] together with its `index`.
    pub events: Vec<Event>,
    /// The fence of the runner's lock. It is higher for each new runner.
    pub fence: u64,
    guard: Weak<Guard>,
    retry_after: Arc<OnceLock<Duration>>,
}

impl Batch {
    /// Returns how long the runner holds its lock if no further renewal succeeds. Zero if the lock is lost.
    pub fn lock_remaining(&self) -> Duration {
        self.guard.upgrade().map_or(Duration::ZERO, |guard| guard.remaining())
    }

    /// Delays the retry by at least this time, up to an hour, if the handler fails. Only the first call counts.
    pub fn retry_after(&self, pause: Duration) {
        self.retry_after.get_or_init(|| pause);
    }
}

/// The failure of a handler, with a text for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandlerError {
    /// The batch is retried forever, after 1 to 60 s.
    Failed(String),
    /// An event is at fault. The batch is halved down to that event, which becomes a dead letter.
    Rejected(String),
}

/// A failed request of the handler is retried.
impl From<Error> for HandlerError {
    fn from(error: Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Keyspace {
    /// Calls `handler` with the changes of the keys with a prefix, until a permanent error.
    ///
    /// The newest state of each key is delivered at least once, in order for that key. The position is stored in
    /// the cluster under `name`. Further processes with that name wait as standbys. A call of the handler is
    /// cancelled after [30 s](Consumer::handler_timeout), and when the process loses the consumer's lock.
    ///
    /// ```no_run
    /// # async fn send_mail(_: &[u8]) -> latitude_client::Result<()> { Ok(()) }
    /// # async fn example(shop: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// use latitude_client::{Batch, Event};
    ///
    /// shop.consume("welcome", "users/", |batch: Batch| async move {
    ///     for event in batch.events {
    ///         if let Event::Put { entry, .. } = event {
    ///             send_mail(&entry.key).await?;
    ///         }
    ///     }
    ///     Ok(())
    /// })
    /// .await
    /// # }
    /// ```
    pub async fn consume<F: Future<Output = Result<(), HandlerError>>>(
        &self,
        name: impl Into<String>,
        prefix: impl AsRef<[u8]>,
        handler: impl FnMut(Batch) -> F,
    ) -> Result<()> {
        self.consumer(name, prefix).run(handler, std::future::pending()).await
    }

    /// Like [`Keyspace::consume`], with more options.
    pub fn consumer(&self, name: impl Into<String>, prefix: impl AsRef<[u8]>) -> Consumer {
        Consumer {
            keyspace: self.clone().with_level(Level::Strict).with_accept([]),
            name: name.into(),
            prefix: Bytes::copy_from_slice(prefix.as_ref()),
            label: format!("process {}", std::process::id()),
            from_start: false,
            rescans: false,
            every_change: false,
            until_idle: false,
            batch_size: 100,
            handler_timeout: Duration::from_secs(30),
        }
    }
}

impl Consumer {
    /// Makes a new consumer begin with the existing keys. By default it begins with the next change.
    pub fn initial(self) -> Self {
        Self { from_start: true, ..self }
    }

    /// Delivers [every change](crate::WatchBuilder::every_change) with its old value, instead of the newest state of each key.
    /// The consumer stores this option, so it also holds for later runners.
    pub fn every_change(self) -> Self {
        Self { every_change: true, ..self }
    }

    /// Delivers an [`Event::Reset`] and the existing keys if the consumer was away for longer than the cluster
    /// keeps its deletions or changes, and after a restore or a recovery. By default it then stops with an error.
    pub fn rescan_on_reset(self) -> Self {
        Self { rescans: true, ..self }
    }

    /// Returns once all changes up to now have been handled.
    pub fn until_idle(self) -> Self {
        Self { until_idle: true, ..self }
    }

    /// Sets the most events in a batch: at least 1, and 100 by default.
    pub fn batch_size(self, events: usize) -> Self {
        Self { batch_size: events, ..self }
    }

    /// Sets the time after which a call of the handler is cancelled: 30 s by default. Its events then come again in
    /// smaller batches.
    pub fn handler_timeout(self, limit: Duration) -> Self {
        Self { handler_timeout: limit, ..self }
    }

    /// Names this runner in [`ConsumerStatus::runner`].
    pub fn label(self, label: impl Into<String>) -> Self {
        Self { label: label.into(), ..self }
    }

    /// Runs the consumer. When `stop` resolves, it cancels the handler, stores its position and releases its lock.
    pub async fn run<F: Future<Output = Result<(), HandlerError>>>(
        self,
        mut handler: impl FnMut(Batch) -> F,
        stop: impl Future<Output = ()>,
    ) -> Result<()> {
        if self.keyspace.name() == CONSUMERS {
            let message = "a consumer cannot follow its own keyspace: choose another one";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        if self.batch_size == 0 || self.handler_timeout.is_zero() {
            let message = "the batch size and the handler's timeout must be above zero";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let (store, mut stop) = (Store::new(self.keyspace.client(), &self.name)?, pin!(stop));
        // A standby must fail at once too, and not when it takes over.
        match store.state().await {
            Ok(state) => state.iter().try_for_each(|state| check_keys(state, &self))?,
            Err(error) if is_transient(&error) => {}
            Err(error) => return Err(error),
        }
        loop {
            let guard = tokio::select! {
                biased;
                () = &mut stop => return Ok(()),
                guard = store.keys.campaign(store.key("lock"), self.label.clone(), LOCK_TTL) => Arc::new(guard?),
            };
            let mut runner = Runner::new(&self, &store, &guard, &mut handler);
            let ended = tokio::select! {
                biased;
                error = guard.lost() => Err(error),
                () = &mut stop => Ok(()),
                ended = Box::pin(runner.follow()) => ended,
            };
            match ended {
                Err(error) if is_transient(&error) || error.reason == Reason::LockLost => {
                    warn!(consumer = self.name, %error, "the consumer starts again from its stored position");
                    drop(guard);
                    sleep(RESTART_PAUSE).await;
                }
                ended => {
                    let saved = runner.finish(ended.as_ref().err()).await;
                    // Without a release, the lock expires.
                    if let Some(guard) = Arc::into_inner(guard) {
                        drop(guard.release().await);
                    }
                    return ended.and(saved);
                }
            }
        }
    }
}
