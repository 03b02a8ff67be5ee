//! Inspects and changes consumers.

use bytes::Bytes;
use latitude_rpc::consumer::State;
use latitude_types::{Error, Level, Reason, Result, Timestamp};
use prost::Message;
use tokio::time::timeout;

use super::LOCK_TTL;
use super::handled::Handled;
use super::store::{DeadLetter, Store, stored_position};
use crate::api::client::Client;
use crate::api::scan::Scan;
use crate::api::transaction::Transaction;
use crate::api::watch::Event;
use crate::model::operation::Operation;
use crate::recipes::locks::Guard;

/// The consumers of a cluster. Get it from [`Client::consumers`].
#[derive(Debug, Clone)]
pub struct Consumers(Client);

/// The state of a consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStatus {
    /// Its name.
    pub name: String,
    /// The keyspace that it follows.
    pub keyspace: String,
    /// The prefix that it follows.
    pub prefix: Bytes,
    /// Whether it gets every change.
    pub every_change: bool,
    /// The label of the runner that holds its lock.
    pub runner: Option<String>,
    /// The key and the commit timestamp of the first event after its stored position. A reset has the time zero.
    pub waiting: Option<(Bytes, Timestamp)>,
    /// The number of its dead letters.
    pub dead_letters: u64,
    /// Why it makes no progress.
    pub error: Option<String>,
}

impl ConsumerStatus {
    /// Whether it fails, or events wait without a runner.
    pub fn is_stalled(&self) -> bool {
        self.error.is_some() || self.runner.is_none() && self.waiting.is_some()
    }
}

impl Client {
    /// Returns a handle for inspecting and changing [consumers](crate::Keyspace::consume).
    pub fn consumers(&self) -> Consumers {
        Consumers(self.clone())
    }
}

impl Consumers {
    /// Returns the names of all consumers.
    pub async fn names(&self) -> Result<Vec<String>> {
        let (keys, mut names, mut start) = (Store::keyspace(&self.0), Vec::new(), Vec::new());
        loop {
            let page = match keys.scan(Scan::span(&start, [0xff]).keys_only().limit(1)).await {
                Err(error) if error.reason == Reason::KeyspaceUnknown => return Ok(names),
                page => page?.value,
            };
            let Some(row) = page.rows.first() else { return Ok(names) };
            let name = row.key.split(|byte| *byte == b'/').next().unwrap_or_default();
            // `0` follows `/`, so this skips the rest of the group.
            start = [name, if name == row.key { b"\0" } else { b"0" }].concat();
            if let Ok(store) = Store::new(&self.0, &String::from_utf8_lossy(name))
                && keys.get(store.key("state")).await?.value.is_some()
            {
                names.push(store.name);
            }
        }
    }

    /// Returns the state of a consumer. It needs the right to read the consumer's prefix.
    pub async fn status(&self, name: &str) -> Result<ConsumerStatus> {
        let (store, state) = self.existing(name).await?;
        let runner = store.keys.get(store.key("lock")).await?.value;
        let waiting = self.first_waiting(&state).await;
        let unknown =
            waiting.as_ref().err().map(|error| format!("its changes cannot be read: {error}"));
        Ok(ConsumerStatus {
            runner: runner.map(|label| String::from_utf8_lossy(&label.bytes).into_owned()),
            waiting: waiting.ok().flatten(),
            dead_letters: store.keys.count(store.letters()).await?.value,
            error: Some(state.error).filter(|error| !error.is_empty()).or(unknown),
            name: store.name,
            keyspace: state.keyspace,
            prefix: state.prefix,
            every_change: state.every_change,
        })
    }

    /// Returns the dead letters of a consumer, oldest first.
    pub async fn dead_letters(&self, name: &str) -> Result<Vec<DeadLetter>> {
        let (store, _) = self.existing(name).await?;
        let (mut letters, mut next) = (Vec::new(), Some(store.letters()));
        while let Some(scan) = next {
            let page = store.keys.scan(scan).await?.value;
            for row in &page.rows {
                letters.push(DeadLetter::decode(row)?);
            }
            next = page.next;
        }
        letters.sort_by_key(|letter| letter.changed);
        Ok(letters)
    }

    /// Makes the consumer's current or next runner deliver the current state of each dead letter's key.
    pub async fn retry(&self, name: &str) -> Result<()> {
        let (store, _) = self.existing(name).await?;
        store.keys.put(store.key("retry"), "").await.map(drop)
    }

    /// Makes a consumer begin again with the existing keys. It does not receive the deletions that wait for it.
    /// Its runners must be stopped.
    pub async fn rewind(&self, name: &str) -> Result<()> {
        let (store, state) = self.existing(name).await?;
        let state = State {
            keyspace: state.keyspace,
            prefix: state.prefix,
            every_change: state.every_change,
            ..State::default()
        };
        let guard = take_over(&store).await?;
        let (lock, version) = (store.key("lock"), store.lock_version(guard.fence()).await?);
        let write = Transaction::new()
            .if_version(lock, version)
            .put(store.key("state"), state.encode_to_vec());
        if !store.keys.transact(write).await?.value.is_applied() {
            return Err(store.lock_lost());
        }
        guard.release().await
    }

    /// Deletes a consumer with its position and its dead letters. Its runners must be stopped.
    pub async fn remove(&self, name: &str) -> Result<()> {
        // A state that cannot be decoded must not prevent its own removal.
        let store = Store::new(&self.0, name)?;
        if store.state().await.is_ok_and(|state| state.is_none()) {
            return Err(unknown(name));
        }
        let guard = take_over(&store).await?;
        loop {
            let rows = store.keys.scan(store.letters().keys_only()).await?.value.rows;
            if rows.is_empty() {
                break;
            }
            let deletes = rows.iter().map(|row| Operation::delete(&row.key)).collect();
            store
                .keys
                .batch(deletes)
                .await
                .into_iter()
                .try_for_each(|deleted| deleted.map(drop))?;
        }
        // The state goes last, so that an interrupted removal can be repeated.
        store
            .keys
            .transact(Transaction::new().delete(store.key("retry")).delete(store.key("state")))
            .await?;
        guard.release().await
    }

    async fn existing(&self, name: &str) -> Result<(Store, State)> {
        let store = Store::new(&self.0, name)?;
        let state = store.state().await?.ok_or_else(|| unknown(name))?;
        Ok((store, state))
    }

    async fn first_waiting(&self, state: &State) -> Result<Option<(Bytes, Timestamp)>> {
        let keyspace = self.0.keyspace(&state.keyspace).with_level(Level::Strict).without_session();
        let first = async {
            let watch = keyspace.watch(&state.prefix).initial();
            let watch = if state.every_change { watch.every_change() } else { watch };
            let mut watch =
                stored_position(state)?.into_iter().fold(watch, |watch, at| watch.from(at)).await?;
            watch.start_barrier();
            let handled = Handled::of(state);
            loop {
                let changes = watch.next().await?;
                let waiting = changes.events.iter().filter(|event| !handled.contains(event));
                let ids = waiting.map(|event| match event {
                    Event::Reset { start, .. } => (start, Timestamp::ZERO),
                    event => event.id().expect("only a reset has no id"),
                });
                let oldest = ids.min_by_key(|(_, changed)| *changed);
                if oldest.is_some() || changes.complete_to.is_some() {
                    return Ok(oldest.map(|(key, changed)| (key.clone(), changed)));
                }
            }
        };
        let late =
            |_| Err(Error::new(Reason::DeadlineExceeded, "a range of the prefix does not reply"));
        timeout(self.0.inner.timeout, first).await.unwrap_or_else(late)
    }
}

async fn take_over(store: &Store) -> Result<Guard> {
    let guard = store.keys.try_campaign(store.key("lock"), "an operator", LOCK_TTL).await?;
    guard.ok_or_else(|| {
        let message = format!("the consumer {} is running: stop its runners first", store.name);
        Error::new(Reason::ArgumentInvalid, message)
    })
}

fn unknown(name: &str) -> Error {
    Error::new(
        Reason::ArgumentInvalid,
        format!("there is no consumer {name}: see `latitude consumer list`"),
    )
}
