//! Hands events to the handler while this process holds the consumer's lock.
//!
//! Invariant: each event before the stored position has been handled, or is a dead letter.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::consumer::State;
use latitude_types::{Error, KeySpan, Reason, Result, Timestamp, WriteTime};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};

use super::batching::Batching;
use super::handled::Handled;
use super::store::{DeadLetter, Store, check_keys, stored_position};
use super::{Batch, Consumer, HandlerError};
use crate::api::transaction::Transaction;
use crate::api::watch::{Changes, Event, Watch, WatchBuilder};
use crate::recipes::locks::Guard;

/// The dead letters that are retried together.
const LETTERS_PAGE: usize = 100;
/// The longest pause that a handler can request.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// The first and the longest pause after a failure of the handler.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The position is stored at most at this interval.
const STORE_EVERY: Duration = Duration::from_secs(1);
/// The interval without events. Nodes take the last write for the time at which a dead runner stopped.
const STORE_IDLE_EVERY: Duration = Duration::from_secs(60);
const DEAD_LETTERS_MAX: u64 = 10_000;
/// The characters that are kept of a handler's error.
const STATUS_LEN_MAX: usize = 500;

/// Whether the next runner may skip events that are handled, although the position has not passed them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Recorded,
    Unrecorded,
}

pub(super) struct Runner<'a, H> {
    consumer: &'a Consumer,
    store: &'a Store,
    fence: u64,
    guard: Weak<Guard>,
    /// When the lock was granted.
    started: Instant,
    batching: Batching,
    handler: &'a mut H,
    /// The version of the lock. `None` until `state` is loaded.
    lock: Option<WriteTime>,
    state: State,
    handled: Handled,
    /// Whether the watch has caught up, and follows all its ranges.
    is_current: bool,
    /// When the state was last written.
    stored_at: Instant,
    /// Whether events have arrived, were handled or have ceased since then.
    has_progress: bool,
    /// An upper bound of the number of dead letters.
    letters: u64,
    /// The number at which the consumer stops.
    letters_max: u64,
}

impl<'a, H: FnMut(Batch) -> F, F: Future<Output = Result<(), HandlerError>>> Runner<'a, H> {
    pub(super) fn new(
        consumer: &'a Consumer,
        store: &'a Store,
        guard: &Arc<Guard>,
        handler: &'a mut H,
    ) -> Self {
        Self {
            consumer,
            store,
            fence: guard.fence(),
            guard: Arc::downgrade(guard),
            started: Instant::now(),
            batching: Batching::new(consumer.batch_size, consumer.handler_timeout),
            handler,
            lock: None,
            state: State::default(),
            handled: Handled::default(),
            is_current: false,
            stored_at: Instant::now(),
            has_progress: false,
            letters: u64::MAX,
            letters_max: DEAD_LETTERS_MAX,
        }
    }

    /// Handles events until an error, or until a consumer with `until_idle` is idle.
    pub(super) async fn follow(&mut self) -> Result<()> {
        let mut watch = self.open().await?;
        self.retry_letters(&mut watch).await?;
        if self.consumer.until_idle {
            return self.catch_up(&mut watch, BTreeSet::new()).await.map(drop);
        }
        let mut requests = self.store.keys.watch_key(self.store.key("retry")).initial().await?;
        loop {
            tokio::select! {
                biased;
                request = requests.next() => {
                    if !request?.events.is_empty() {
                        self.retry_letters(&mut watch).await?;
                    }
                }
                changes = timeout(STORE_EVERY, watch.next()) => match changes {
                    Ok(changes) => {
                        let changes = self.batching.gather(changes?, &mut watch);
                        self.advance(changes, &watch).await?;
                    }
                    Err(_) => self.idle(&watch).await?,
                },
            }
        }
    }

    /// Stores the last position, and the error that has stopped the consumer.
    pub(super) async fn finish(&mut self, error: Option<&Error>) -> Result<()> {
        if self.lock.is_none() {
            return Ok(());
        }
        if let Some(error) = error {
            self.state.error = error.to_string();
        }
        let saved = self.save().await;
        // An idle runner loses nothing if the cluster has stopped first.
        if self.has_progress { saved } else { Ok(()) }
    }

    /// Starts the watch at the stored position. A new consumer stores its first one.
    async fn open(&mut self) -> Result<Watch> {
        let Consumer { keyspace, prefix, from_start, every_change, .. } = self.consumer;
        let lock = self.store.lock_version(self.fence).await?;
        let watch = keyspace.watch(prefix);
        let watch = match self.store.state().await? {
            Some(state) => {
                check_keys(&state, self.consumer)?;
                if state.every_change || !every_change {
                    // Otherwise the handled events may have been merged ones, which hide earlier changes.
                    self.handled = Handled::of(&state);
                }
                (self.state, self.lock) = (state, Some(lock));
                // The last runner may have delivered existing keys whose marks it has not stored.
                let watch = watch.deleted_after(Timestamp(self.state.began));
                match stored_position(&self.state)? {
                    Some(position) => watch.from(position),
                    None => watch.initial(),
                }
            }
            None if *from_start => watch.initial(),
            None => watch,
        };
        if self.state.position.is_empty() && self.state.began == 0 {
            self.state.began = self.fence;
        }
        let watch = match self.with_options(watch).await {
            Err(error) if error.reason == Reason::PositionForeign => {
                Box::pin(self.begin_again()).await?
            }
            watch => watch?,
        };
        (self.state.keyspace, self.state.prefix) = (keyspace.name().into(), prefix.clone());
        self.state.position = Bytes::copy_from_slice(watch.position().as_bytes());
        self.state.error.clear();
        self.state.every_change |= every_change;
        self.lock = Some(lock);
        self.save().await?;
        Ok(watch)
    }

    /// Replaces a position of another cluster or keyspace. That position stays stored until the reset is handled.
    async fn begin_again(&mut self) -> Result<Watch> {
        let Consumer { keyspace, prefix, rescans, .. } = self.consumer;
        if !rescans {
            let message = "the keyspace was created again or restored: run the consumer with --on-reset rescan to \
                           receive all keys again";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        (self.handled, self.state.began) = (Handled::default(), self.now().0);
        let end = KeySpan::prefix(prefix).end().map(Bytes::copy_from_slice);
        self.deliver(&[Event::Reset { start: prefix.clone(), end }], Progress::Unrecorded).await?;
        self.with_options(keyspace.watch(prefix).initial()).await
    }

    fn with_options(&self, watch: WatchBuilder) -> WatchBuilder {
        if self.consumer.every_change || self.state.every_change {
            watch.every_change()
        } else {
            watch
        }
    }

    /// Handles all changes that were acknowledged before this call. Returns those of `keys` that had none, and those that had
    /// only partial ones.
    async fn catch_up(
        &mut self,
        watch: &mut Watch,
        mut keys: BTreeSet<Bytes>,
    ) -> Result<(BTreeSet<Bytes>, BTreeSet<Bytes>)> {
        let mut edited = BTreeSet::new();
        watch.start_barrier();
        loop {
            let changes = watch.next().await?;
            let changes = self.batching.gather(changes, watch);
            for event in &changes.events {
                let Some((key, _)) = event.id() else { continue };
                let was_wanted = keys.remove(key) | edited.remove(key);
                if was_wanted && event.detail().is_some_and(|detail| detail.partial) {
                    edited.insert(key.clone());
                }
            }
            let is_last = changes.complete_to.is_some();
            self.advance(changes, watch).await?;
            if is_last {
                return Ok((keys, edited));
            }
        }
    }

    /// Handles the last result of the watch, and stores its position if that is due.
    async fn advance(&mut self, changes: Changes, watch: &Watch) -> Result<()> {
        let mut progress = Progress::Recorded;
        if changes.events.iter().any(|event| event.id().is_none()) {
            if !self.consumer.rescans {
                let cause = match self.state.every_change {
                    true => {
                        "changes, because its position is older than the kept ones or from before a recovery, or it \
                             has stopped during the existing keys"
                    }
                    false => {
                        "deletions, because its position is older than the cluster keeps them, or from before a recovery"
                    }
                };
                let message = format!(
                    "the consumer may have missed {cause}: run it with --on-reset rescan to receive all keys again"
                );
                return Err(Error::new(Reason::ArgumentInvalid, message));
            }
            // The receiver forgets its keys at a reset, so no runner may skip them after that.
            progress = Progress::Unrecorded;
            (self.handled, self.state.began) = (Handled::default(), self.now().0);
            self.save().await?;
        }
        let events = if self.state.every_change {
            changes.events
        } else {
            last_of_each_entry(changes.events)
        };
        let (skipped, events): (Vec<_>, Vec<_>) =
            events.into_iter().partition(|event| self.handled.contains(event));
        if let Some(oldest) = events.iter().filter_map(Event::id).map(|(_, changed)| changed).min()
        {
            // An existing key has waited only since the consumer began.
            (self.state.waiting_since, self.has_progress) = (oldest.0.max(self.state.began), true);
        }
        self.deliver(&events, progress).await?;
        self.state.position = Bytes::copy_from_slice(watch.position().as_bytes());
        self.is_current = changes.caught_up && changes.stalled.is_empty();
        if changes.caught_up {
            self.handled = Handled::default();
        } else {
            self.handled.pass(&skipped);
            self.handled.pass(&events);
        }
        if changes.complete_to.is_some() {
            self.state.waiting_since = 0;
        }
        self.save_if_due().await
    }

    /// Records a pause of the watch. Its position may have advanced without events.
    async fn idle(&mut self, watch: &Watch) -> Result<()> {
        let waiting_since = match self.state.waiting_since {
            _ if self.is_current => 0,
            0 => self.now().0,
            since => since,
        };
        self.has_progress |= waiting_since != self.state.waiting_since;
        self.state.waiting_since = waiting_since;
        self.state.position = Bytes::copy_from_slice(watch.position().as_bytes());
        self.save_if_due().await
    }

    /// Returns when each event has been handled or is a dead letter.
    async fn deliver(&mut self, events: &[Event], progress: Progress) -> Result<()> {
        let shorten = |text: &str| text.chars().take(STATUS_LEN_MAX).collect::<String>();
        // A stack, with the next events on top.
        let mut parts = vec![events];
        let mut pause = PAUSE.0;
        while let Some(part) = parts.pop() {
            if part.is_empty() {
                continue;
            }
            let (batch, rest) = self.batching.split(part);
            let retry_after = Arc::new(OnceLock::new());
            match self.call(batch, Arc::clone(&retry_after)).await? {
                Ok(()) => {}
                Err(HandlerError::Rejected(_)) if batch.len() > 1 => {
                    let (first, second) = batch.split_at(batch.len() / 2);
                    parts.extend([rest, second, first]);
                    continue;
                }
                Err(HandlerError::Rejected(status))
                    if let Some(letter) = DeadLetter::of(&batch[0], shorten(&status)) =>
                {
                    self.bury(letter).await?;
                }
                Err(HandlerError::Failed(why) | HandlerError::Rejected(why)) => {
                    self.state.error = format!("the handler fails: {}", shorten(&why));
                    self.save().await?;
                    let requested = retry_after.get().copied().unwrap_or_default();
                    sleep(requested.clamp(pause, RETRY_AFTER_MAX)).await;
                    pause = PAUSE.1.min(pause * 2);
                    parts.push(part);
                    continue;
                }
            }
            if progress == Progress::Recorded {
                self.handled.add(batch);
            }
            (pause, self.has_progress) = (PAUSE.0, true);
            self.state.error.clear();
            parts.push(rest);
            // After the last batch, the caller stores a new position.
            if parts.iter().any(|part| !part.is_empty()) {
                self.save_if_due().await?;
            }
        }
        Ok(())
    }

    /// Calls the handler once. During a long call, it stores the earlier progress and the lag.
    async fn call(
        &mut self,
        events: &[Event],
        retry_after: Arc<OnceLock<Duration>>,
    ) -> Result<Result<(), HandlerError>> {
        let (limit, guard) = (self.consumer.handler_timeout, Weak::clone(&self.guard));
        let started = Instant::now();
        let call = (self.handler)(Batch {
            events: events.to_vec(),
            fence: self.fence,
            guard,
            retry_after,
        });
        let mut call = pin!(async move { (timeout(limit, call).await, started.elapsed()) });
        let (ended, elapsed) = match timeout(STORE_EVERY, call.as_mut()).await {
            Ok(ended) => ended,
            Err(_) => {
                let (ended, saved) =
                    futures::future::join(call, Box::pin(self.save_if_due())).await;
                saved.map(|()| ended)?
            }
        };
        match &ended {
            Ok(Ok(())) => self.batching.succeeded(events.len(), elapsed),
            Ok(Err(_)) => {}
            Err(_) => self.batching.timed_out(events.len()),
        }
        let late = |_| Err(HandlerError::Failed(format!("the handler took longer than {limit:?}")));
        Ok(ended.unwrap_or_else(late))
    }

    async fn bury(&mut self, letter: DeadLetter) -> Result<()> {
        let (keys, key) = (&self.store.keys, self.store.letter_key(&letter.key));
        if self.letters >= self.letters_max {
            self.letters = keys.count(self.store.letters()).await?.value;
        }
        if self.letters >= self.letters_max && keys.get(&key).await?.value.is_none() {
            let message = format!(
                "the consumer has {DEAD_LETTERS_MAX} dead letters, and its handler rejects more: repair the handler, \
                 and run `latitude consumer retry {}`",
                self.store.name
            );
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        self.letters += 1;
        self.write(Transaction::new().put(key, letter.encode())).await
    }

    /// Delivers the current state of each dead letter's key, if that was requested.
    async fn retry_letters(&mut self, watch: &mut Watch) -> Result<()> {
        let (keys, request) = (&self.store.keys, self.store.key("retry"));
        let Some(requested) = keys.get(&request).await?.value else { return Ok(()) };
        // A retry first catches up, so a consumer that has stopped at the limit needs room for new letters.
        self.letters_max = 2 * DEAD_LETTERS_MAX;
        let mut next = Some(self.store.letters().limit(LETTERS_PAGE));
        while let Some(scan) = next {
            let page = keys.scan(scan).await?.value;
            let mut events = BTreeMap::new();
            for row in &page.rows {
                let DeadLetter { key, changed, version, is_deletion, .. } =
                    DeadLetter::decode(row)?;
                let event =
                    match self.consumer.keyspace.get_many([&key]).await?.value.pop().flatten() {
                        Some(entry) => Event::Put { entry, merged: true, detail: None },
                        None if is_deletion => Event::Delete {
                            key: key.clone(),
                            version,
                            changed,
                            expired: false,
                            merged: true,
                            detail: None,
                        },
                        // The deletion is an event of its own.
                        None => continue,
                    };
                events.insert(key, event);
            }
            // These reads may be ahead of the watch. A key that it still has events for gets those instead, in order.
            let (unchanged, edited) =
                self.catch_up(watch, events.keys().cloned().collect()).await?;
            let events: Vec<_> = unchanged.iter().filter_map(|key| events.remove(key)).collect();
            self.deliver(&events, Progress::Unrecorded).await?;
            for row in page.rows {
                // A partial event does not replace the rejected one, so the letter stays for another retry.
                if edited.contains(&DeadLetter::decode(&row)?.key) {
                    continue;
                }
                // A letter that was rejected again has a new version, and stays.
                keys.transact(
                    Transaction::new().if_version(&row.key, row.version).delete(&row.key),
                )
                .await?;
            }
            next = page.next;
        }
        keys.transact(Transaction::new().if_version(&request, requested.version).delete(&request))
            .await?;
        self.letters_max = DEAD_LETTERS_MAX;
        self.save().await
    }

    async fn save_if_due(&mut self) -> Result<()> {
        let interval = if self.has_progress { STORE_EVERY } else { STORE_IDLE_EVERY };
        if self.stored_at.elapsed() >= interval { self.save().await } else { Ok(()) }
    }

    async fn save(&mut self) -> Result<()> {
        self.handled.write_to(&mut self.state);
        self.write(Transaction::new().put(self.store.key("state"), self.state.encode_to_vec()))
            .await?;
        (self.stored_at, self.has_progress) = (Instant::now(), false);
        Ok(())
    }

    /// The cluster's time, roughly. The fence is the timestamp of the lock.
    fn now(&self) -> Timestamp {
        Timestamp(self.fence).plus_ms(self.started.elapsed().as_millis() as u64)
    }

    /// Applies a transaction if this runner still has the lock.
    async fn write(&mut self, transaction: Transaction) -> Result<()> {
        let lock = self.lock.ok_or_else(|| self.store.lock_lost())?;
        let written =
            self.store.keys.transact(transaction.if_version(self.store.key("lock"), lock)).await?;
        if written.value.is_applied() { Ok(()) } else { Err(self.store.lock_lost()) }
    }
}

/// Keeps only the last change of each key in a log entry, so that key and timestamp identify an event.
fn last_of_each_entry(mut events: Vec<Event>) -> Vec<Event> {
    let mut seen = BTreeSet::new();
    events.reverse();
    events.retain(|event| {
        event.id().is_none_or(|(key, changed)| seen.insert((key.clone(), changed)))
    });
    events.reverse();
    events
}
