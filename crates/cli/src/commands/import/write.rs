//! Writes one row idempotently: afterwards the key has exactly the file's value, however often the row is
//! written.
//!
//! A value with several parts is read first, and only the difference is written. A repeated import sees the
//! writes of the previous one only if it reads through the log, so these types default to the strict level.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::StreamExt;
use latitude_client::{AddOutcome, Error, Keyspace, Operation};
use tokio::sync::Semaphore;

use crate::rows::Value;

/// The maximum number of element and field writes in flight, over all rows. It is far below a node's request
/// limit.
const PARTS_IN_FLIGHT: usize = 1024;

/// The maximum number of attempts to set a counter while other clients add to it.
const ATTEMPTS: usize = 16;

/// The maximum number of siblings that one context covers.
const CONTEXT_SIBLINGS_MAX: usize = 1000;

/// Writes rows to a keyspace.
pub(super) struct Writer {
    keyspace: Keyspace,
    parts: Semaphore,
}

impl Writer {
    pub(super) fn new(keyspace: Keyspace) -> Self {
        Self { keyspace, parts: Semaphore::new(PARTS_IN_FLIGHT) }
    }

    /// Sets the key to this value.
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

    /// Adds the difference, on the condition that the result is `sum`. A delayed add from a killed import
    /// then fails its condition instead of counting twice.
    async fn count(&self, key: &Bytes, sum: i64) -> Result<(), Error> {
        // Usually the counter does not exist yet.
        let mut missing = sum;
        for _ in 0..ATTEMPTS {
            let added = self.keyspace.add_within(key, missing, Some(sum), Some(sum)).await?.value;
            let AddOutcome::OutOfBounds { found } = added else { return Ok(()) };
            if found == sum {
                return Ok(());
            }
            // A sum beyond 64 bits is reported saturated, so the difference is unknown.
            let is_known = found != i64::MIN && found != i64::MAX;
            match sum.checked_sub(found).filter(|_| is_known) {
                Some(difference) => missing = difference,
                None => {
                    self.keyspace.reset(key).await?;
                    missing = sum;
                }
            }
        }
        // Other clients keep adding. Their adds count on top, as they would a moment later.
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

    /// Each new value replaces all siblings that were read, but none of the other new values.
    async fn siblings(&self, key: &Bytes, wanted: Vec<Bytes>) -> Result<(), Error> {
        let read = loop {
            let read = self.keyspace.siblings(key).await?.value;
            if read.values.len() <= CONTEXT_SIBLINGS_MAX {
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

    /// Runs independent operations concurrently. A failure does not stop the others.
    async fn all(&self, operations: Vec<Operation>) -> Result<(), Error> {
        let parts = operations.len();
        let run = |operation| async {
            let _part = self.parts.acquire().await.expect("the semaphore is never closed");
            self.keyspace.batch(vec![operation]).await
        };
        let answers = futures::stream::iter(operations.into_iter().map(run));
        let answers: Vec<_> = answers.buffer_unordered(PARTS_IN_FLIGHT).collect().await;
        let mut failures: Vec<Error> =
            answers.into_iter().flatten().filter_map(Result::err).collect();
        let failed = failures.len();
        // Report an unknown outcome in preference to a definite failure.
        failures.sort_by_key(|error| !error.may_have_applied());
        match failures.into_iter().next() {
            None => Ok(()),
            Some(mut error) => {
                if failed < parts {
                    error.message += &format!(
                        " ({} of the value's {parts} changes were applied)",
                        parts - failed
                    );
                }
                Err(error)
            }
        }
    }
}
