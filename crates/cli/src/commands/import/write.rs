//! One row written: afterwards its key holds what the file says, not what it held before, however often the row was
//! written.
//!
//! A value of several parts is read first, and only what differs is written. An import that is repeated
//! finds what the one before it has written only if it reads through the log: so these are strict unless a
//! level is asked for.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::StreamExt;
use latitude_client::{AddOutcome, Error, Keyspace, Operation};
use tokio::sync::Semaphore;

use crate::rows::Value;

/// How many parts of values are written at once, of all rows together: far below what a node takes.
const PARTS_IN_FLIGHT: usize = 1024;

/// How often a counter is tried to be set, while others add to it.
const ATTEMPTS: usize = 16;

/// A context names so many siblings at most.
const SIBLINGS_NAMED: usize = 1000;

/// Writes rows to a keyspace.
pub(super) struct Writer {
    keyspace: Keyspace,
    parts: Semaphore,
}

impl Writer {
    pub(super) fn new(keyspace: Keyspace) -> Self {
        Self { keyspace, parts: Semaphore::new(PARTS_IN_FLIGHT) }
    }

    /// Has the key hold this value.
    pub(super) async fn write(&self, key: Bytes, value: Value) -> Result<(), Error> {
        match value {
            Value::Register(value) => self.keyspace.put(key, value).await.map(drop),
            Value::Counter(sum) => self.count(&key, sum).await,
            Value::Flag(true) => self.keyspace.enable(key).await.map(drop),
            Value::Flag(false) => self.keyspace.disable(key).await.map(drop),
            Value::Set(elements) => self.set(&key, elements).await,
            Value::Map(fields) => self.map(&key, fields).await,
            Value::Siblings(values) => self.siblings(&key, values).await,
        }
    }

    /// Adds what is missing, on the condition that the sum comes out right: then an add of an import that
    /// was killed, and that is still on its way, is refused instead of counted.
    async fn count(&self, key: &Bytes, sum: i64) -> Result<(), Error> {
        // Most often nothing was there.
        let mut missing = sum;
        for _ in 0..ATTEMPTS {
            let added = self.keyspace.add_within(key, missing, Some(sum), Some(sum)).await?.value;
            let AddOutcome::OutOfBounds { found } = added else { return Ok(()) };
            if found == sum {
                return Ok(());
            }
            // A sum beyond 64 bits is shown as the last number that has them, and what is missing is not
            // known.
            let is_known = found != i64::MIN && found != i64::MAX;
            match sum.checked_sub(found).filter(|_| is_known) {
                Some(difference) => missing = difference,
                None => {
                    self.keyspace.reset(key).await?;
                    missing = sum;
                }
            }
        }
        // Others add all the time: what they add counts on top, as it would a moment later.
        self.keyspace.add(key, missing).await.map(drop)
    }

    async fn set(&self, key: &Bytes, elements: Vec<Bytes>) -> Result<(), Error> {
        let held: BTreeSet<Bytes> = self.keyspace.members(key).await?.value.into_iter().collect();
        let wanted: BTreeSet<Bytes> = elements.into_iter().collect();
        let gone = held.difference(&wanted).map(|element| Operation::set_remove(key, element));
        let new = wanted.difference(&held).map(|element| Operation::set_add(key, element));
        self.all(gone.chain(new).collect()).await
    }

    async fn map(&self, key: &Bytes, fields: Vec<(Bytes, Bytes)>) -> Result<(), Error> {
        let held: BTreeMap<Bytes, Bytes> =
            self.keyspace.fields(key).await?.value.into_iter().collect();
        let wanted: BTreeMap<Bytes, Bytes> = fields.into_iter().collect();
        let gone = held.keys().filter(|field| !wanted.contains_key(*field));
        let gone = gone.map(|field| Operation::map_remove(key, field));
        let new = wanted.iter().filter(|(field, value)| held.get(*field) != Some(value));
        let new = new.map(|(field, value)| Operation::map_put(key, field, value.clone()));
        self.all(gone.chain(new).collect()).await
    }

    /// Each value takes the place of all that was read, and of none of the others.
    async fn siblings(&self, key: &Bytes, wanted: Vec<Bytes>) -> Result<(), Error> {
        let read = loop {
            let read = self.keyspace.siblings(key).await?.value;
            if read.values.len() <= SIBLINGS_NAMED {
                break read;
            }
            self.keyspace.delete_siblings(key, read.context).await?;
        };
        let mut held: Vec<Bytes> = read.values.into_iter().map(|sibling| sibling.value).collect();
        held.sort_unstable();
        if held == wanted {
            return Ok(());
        }
        if wanted.is_empty() {
            return self.keyspace.delete_siblings(key, read.context).await.map(drop);
        }
        let put = |value| match read.context.is_empty() {
            true => Operation::put(key, value),
            false => Operation::put_sibling(key, value, read.context.clone()),
        };
        self.all(wanted.into_iter().map(put).collect()).await
    }

    /// Runs operations that do not depend on each other, many at once, and all of them, also after a failure of
    /// one.
    async fn all(&self, operations: Vec<Operation>) -> Result<(), Error> {
        let parts = operations.len();
        let run = |operation| async {
            let _part = self.parts.acquire().await.expect("it is never closed");
            self.keyspace.batch(vec![operation]).await
        };
        let answers = futures::stream::iter(operations.into_iter().map(run));
        let answers: Vec<_> = answers.buffer_unordered(PARTS_IN_FLIGHT).collect().await;
        let mut failures: Vec<Error> =
            answers.into_iter().flatten().filter_map(Result::err).collect();
        let failed = failures.len();
        // What may have happened is what counts.
        failures.sort_by_key(|error| !error.may_have_applied());
        match failures.into_iter().next() {
            None => Ok(()),
            Some(mut error) => {
                if failed < parts {
                    error.message +=
                        &format!(" ({} of the value's {parts} changes are made)", parts - failed);
                }
                Err(error)
            }
        }
    }
}
