//! Hands events to the handler while this process holds the consumer's lock.
//!
//! Invariant: each event before the stored position has been handled, or is a dead letter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use latitude_types::{Error, Reason, Result, WriteTime};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};

use super::store::{DeadLetter, State, Store};
use super::{Batch, Consumer, HandlerError};
use crate::api::transaction::Transaction;
use crate::api::watch::{Changes, Event, Watch};

const BATCH_EVENTS: usize = 100;
const BATCH_BYTES: usize = 1 << 20;
const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);
/// The first and the longest pause after a failure of the handler.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The position is stored at most at this interval.
const STORE_EVERY: Duration = Duration::from_secs(1);
/// The interval for a position that has advanced without events.
const STORE_IDLE_EVERY: Duration = Duration::from_secs(60);
const DEAD_LETTERS_MAX: u64 = 10_000;
/// The characters that are kept of a handler's error.
const STATUS_LEN_MAX: usize = 500;

pub(super) struct Runner<'a, H> {
    consumer: &'a Consumer,
    store: &'a Store,
    fence: u64,
    handler: &'a mut H,
    /// The version of the lock. `None` until `state` is loaded.
    lock: Option<WriteTime>,
    state: State,
    /// The state in the store, and when it was written.
    stored: (Option<State>, Instant),
    /// Whether events were handled since then.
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
        fence: u64,
        handler: &'a mut H,
    ) -> Self {
        let (state, stored) = (State::default(), (None, Instant::now()));
        Self {
            consumer,
            store,
            fence,
            handler,
            lock: None,
            state,
            stored,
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
                changes = timeout(STORE_EVERY, watch.next()) => {
                    self.advance(changes.ok().transpose()?.unwrap_or_default(), &watch).await?;
                }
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
        self.save().await
    }

    /// Starts the watch at the stored position. A new consumer stores its first one.
    async fn open(&mut self) -> Result<Watch> {
        let Consumer { keyspace, prefix, from_start, .. } = self.consumer;
        let lock = self.store.lock_version(self.fence).await?;
        self.stored.0 = self.store.state().await?;
        let watch = keyspace.watch(prefix);
        let watch = match &self.stored.0 {
            Some(state) => {
                state.check(self.consumer)?;
                (self.state, self.lock) = (state.clone(), Some(lock));
                match state.position()? {
                    Some(position) => watch.from(position),
                    None => watch.initial(),
                }
            }
            None if *from_start => watch.initial(),
            None => watch,
        };
        let watch = watch.await.map_err(|error| match error.reason {
            Reason::PositionForeign => {
                let name = &self.store.name;
                let message = format!("the keyspace was created again or restored: run `latitude consumer rewind {name}`");
                Error::new(Reason::ArgumentInvalid, message)
            }
            _ => error,
        })?;
        let position = Bytes::copy_from_slice(watch.position().as_bytes());
        self.state = State {
            keyspace: keyspace.name().into(),
            prefix: prefix.clone(),
            position,
            error: String::new(),
        };
        self.lock = Some(lock);
        self.save().await?;
        Ok(watch)
    }

    /// Handles all changes that were acknowledged before this call. Returns those of `keys` that had none.
    async fn catch_up(
        &mut self,
        watch: &mut Watch,
        mut keys: BTreeSet<Bytes>,
    ) -> Result<BTreeSet<Bytes>> {
        watch.start_barrier();
        loop {
            let changes = watch.next().await?;
            for (key, _) in changes.events.iter().filter_map(Event::id) {
                keys.remove(key);
            }
            let is_last = changes.complete_to.is_some();
            self.advance(changes, watch).await?;
            if is_last {
                return Ok(keys);
            }
        }
    }

    /// Handles the last result of the watch, and stores its position if that is due.
    async fn advance(&mut self, changes: Changes, watch: &Watch) -> Result<()> {
        if !self.consumer.rescans && changes.events.iter().any(|event| event.id().is_none()) {
            let message = "the consumer may have missed deletions, because its position is older than the keyspace \
                           keeps them, or from before a recovery: run it with --on-reset rescan to receive all keys again";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        self.has_progress |= !changes.events.is_empty();
        self.deliver(last_of_each_entry(changes.events)).await?;
        self.state.position = Bytes::copy_from_slice(watch.position().as_bytes());
        if self.stored.1.elapsed() >= if self.has_progress { STORE_EVERY } else { STORE_IDLE_EVERY }
        {
            self.save().await?;
        }
        Ok(())
    }

    /// Returns when each event has been handled or is a dead letter.
    async fn deliver(&mut self, events: Vec<Event>) -> Result<()> {
        // A stack, with the next batch on top.
        let mut batches: Vec<_> = batches(&events).into_iter().rev().collect();
        let mut pause = PAUSE.0;
        while let Some(batch) = batches.pop() {
            let handled = (self.handler)(Batch { events: batch.to_vec(), fence: self.fence });
            let late = |_| {
                Err(HandlerError::Failed(format!(
                    "the handler took longer than {HANDLER_TIMEOUT:?}"
                )))
            };
            let shorten = |text: &str| text.chars().take(STATUS_LEN_MAX).collect::<String>();
            match timeout(HANDLER_TIMEOUT, handled).await.unwrap_or_else(late) {
                Ok(()) => {}
                Err(HandlerError::Rejected(_)) if batch.len() > 1 => {
                    let (first, second) = batch.split_at(batch.len() / 2);
                    batches.extend([second, first]);
                }
                Err(HandlerError::Rejected(status))
                    if let Some(letter) = DeadLetter::of(&batch[0], shorten(&status)) =>
                {
                    self.bury(letter).await?;
                }
                Err(HandlerError::Failed(why) | HandlerError::Rejected(why)) => {
                    self.state.error = format!("the handler fails: {}", shorten(&why));
                    self.save().await?;
                    sleep(pause).await;
                    pause = PAUSE.1.min(pause * 2);
                    batches.push(batch);
                    continue;
                }
            }
            pause = PAUSE.0;
            self.state.error.clear();
        }
        Ok(())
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
        let mut next = Some(self.store.letters().limit(BATCH_EVENTS));
        while let Some(scan) = next {
            let page = keys.scan(scan).await?.value;
            let mut events = BTreeMap::new();
            for row in &page.rows {
                let DeadLetter { key, changed, version, is_deletion, .. } =
                    DeadLetter::decode(row)?;
                let event =
                    match self.consumer.keyspace.get_many([&key]).await?.value.pop().flatten() {
                        Some(entry) => Event::Put { entry, merged: true },
                        None if is_deletion => Event::Delete {
                            key: key.clone(),
                            version,
                            changed,
                            expired: false,
                            merged: true,
                        },
                        // The deletion is an event of its own.
                        None => continue,
                    };
                events.insert(key, event);
            }
            // These reads may be ahead of the watch. A key that it still has events for gets those instead, in order.
            let unchanged = self.catch_up(watch, events.keys().cloned().collect()).await?;
            self.deliver(unchanged.iter().filter_map(|key| events.remove(key)).collect()).await?;
            for row in page.rows {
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

    async fn save(&mut self) -> Result<()> {
        if self.stored.0.as_ref() != Some(&self.state) {
            self.write(Transaction::new().put(self.store.key("state"), self.state.encode_to_vec()))
                .await?;
        }
        (self.stored, self.has_progress) = ((Some(self.state.clone()), Instant::now()), false);
        Ok(())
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

fn batches(mut events: &[Event]) -> Vec<&[Event]> {
    let mut batches = Vec::new();
    while !events.is_empty() {
        let mut bytes = 0;
        let fits = |event: &&Event| {
            bytes += event.size();
            bytes <= BATCH_BYTES
        };
        let (batch, rest) =
            events.split_at(events.iter().take(BATCH_EVENTS).take_while(fits).count().max(1));
        batches.push(batch);
        events = rest;
    }
    batches
}
