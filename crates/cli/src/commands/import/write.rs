//! Writes one row idempotently: afterwards the key has exactly the file's value, however often the row is
//! written.
//!
//! A value with several parts is read first, and only the difference is written. A repeated import sees the
//! writes of the previous one only if it reads through the log, so these types default to the strict level.
//! Only a write can set an expiry, so a row that has one gets a write even if its value is already equal.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::StreamExt;
use latitude_client::{AddOutcome, Edit, Error, Keyspace, Operation, Reason};
use tokio::sync::Semaphore;

use super::together::Groups;
use crate::edits;
use crate::output::entry::unix_ms;
use crate::rows::{Row, Value};

/// The maximum number of element and field writes in flight, over all rows. It is far below a node's request
/// limit.
const PARTS_IN_FLIGHT: usize = 1024;

/// The most bytes in an edit with several changes. A slow link must carry it within the timeout.
const EDIT_BYTES_MAX: usize = 128 << 10;

/// The maximum number of attempts to set a counter while other clients add to it.
const ATTEMPTS: usize = 16;

/// The maximum number of siblings that one context covers.
const CONTEXT_SIBLINGS_MAX: usize = 1000;

/// Writes rows to a keyspace.
pub(crate) struct Writer {
    keyspace: Keyspace,
    parts: Semaphore,
    groups: Groups,
}

impl Writer {
    pub(crate) fn new(keyspace: Keyspace) -> Self {
        Self { keyspace, parts: Semaphore::new(PARTS_IN_FLIGHT), groups: Groups::default() }
    }

    /// Sets the row's key to its value and its expiry.
    pub(crate) async fn write(&self, Row { key, value, expires_at }: Row) -> Result<(), Error> {
        if let Value::Register(value) = &value
            && let Some(result) = self.groups.put(&self.keyspace, (&key, value), expires_at).await
        {
            return result;
        }
        // Boxed, so that the future of a row in a group stays small.
        Box::pin(self.write_alone(Row { key, value, expires_at })).await
    }

    async fn write_alone(&self, Row { key, value, expires_at }: Row) -> Result<(), Error> {
        let row = RowWriter { writer: self, expires_at };
        match value {
            Value::Register(value) => row.keyspace().put(key, value).await.map(drop),
            Value::Counter(sum) => row.count(&key, sum).await,
            Value::Flag(true) => row.keyspace().enable(key).await.map(drop),
            Value::Flag(false) => row.keyspace().disable(key).await.map(drop),
            Value::Set(elements) => row.set(&key, elements).await,
            Value::Map(fields) => row.map(&key, fields).await,
            Value::Siblings(values) => row.siblings(&key, values).await,
        }
    }
}

/// The time until a Unix time in milliseconds, or zero if it has passed.
///
/// HAZARD: an error of this machine's clock moves the expiries of an import by the same amount.
#[expect(clippy::disallowed_methods, reason = "the command line does not run in a simulation")]
pub(crate) fn time_until(at: u64) -> Duration {
    Duration::from_millis(at.saturating_sub(unix_ms(SystemTime::now())))
}

/// The TTL that ends at a Unix time in milliseconds, or at once if that has passed.
pub(crate) fn ttl_until(at: u64) -> Duration {
    time_until(at).max(Duration::from_millis(1))
}

/// Writes the parts of one row.
struct RowWriter<'a> {
    writer: &'a Writer,
    expires_at: Option<u64>,
}

impl RowWriter<'_> {
    /// The handle for a request that is sent now. Its TTL ends at the row's expiry.
    fn keyspace(&self) -> Cow<'_, Keyspace> {
        let keyspace = &self.writer.keyspace;
        match self.expires_at.map(ttl_until) {
            Some(ttl) => Cow::Owned(keyspace.clone().with_ttl(ttl)),
            None => Cow::Borrowed(keyspace),
        }
    }

    /// Adds the difference, on the condition that the result is `sum`. A delayed add from a killed import
    /// then fails its condition instead of counting twice.
    async fn count(&self, key: &Bytes, sum: i64) -> Result<(), Error> {
        // Usually the counter does not exist yet.
        let mut missing = sum;
        for _ in 0..ATTEMPTS {
            let found = match self.keyspace().add_within(key, missing, Some(sum), Some(sum)).await {
                Ok(added) => match added.value {
                    AddOutcome::OutOfBounds { found } => found,
                    AddOutcome::Applied(_) => return Ok(()),
                },
                Err(error) if error.reason == Reason::Overflow && !error.may_have_applied() => {
                    self.keyspace().reset(key).await?;
                    missing = sum;
                    continue;
                }
                Err(error) => return Err(error),
            };
            // Until level 10 is enabled, a sum beyond 64 bits is reported as the nearest limit.
            let is_known = found != i64::MIN && found != i64::MAX;
            if is_known && found == sum && self.expires_at.is_none() {
                return Ok(());
            }
            match sum.checked_sub(found).filter(|_| is_known) {
                Some(difference) => missing = difference,
                None => {
                    self.keyspace().reset(key).await?;
                    missing = sum;
                }
            }
        }
        // Other clients keep adding. Their adds count on top, as they would a moment later.
        self.keyspace().add(key, missing).await.map(drop)
    }

    async fn set(&self, key: &Bytes, elements: Vec<Bytes>) -> Result<(), Error> {
        let held: BTreeSet<Bytes> = self.keyspace().members(key).await?.value.into_iter().collect();
        let wanted: BTreeSet<Bytes> = elements.into_iter().collect();
        let gone = held.difference(&wanted).map(|element| Operation::set_remove(key, element));
        let new = wanted.difference(&held).map(|element| Operation::set_add(key, element));
        let again = wanted.first().map(|element| Operation::set_add(key, element));
        self.edit(key, self.or_again(gone.chain(new).collect(), again)).await
    }

    async fn map(&self, key: &Bytes, fields: Vec<(Bytes, Bytes)>) -> Result<(), Error> {
        let held: BTreeMap<Bytes, Bytes> =
            self.keyspace().fields(key).await?.value.into_iter().collect();
        let wanted: BTreeMap<Bytes, Bytes> = fields.into_iter().collect();
        let gone = held.keys().filter(|field| !wanted.contains_key(*field));
        let gone = gone.map(|field| Operation::map_remove(key, field));
        let new = wanted.iter().filter(|(field, value)| held.get(*field) != Some(value));
        let new = new.map(|(field, value)| Operation::map_put(key, field, value.clone()));
        let first = wanted.first_key_value();
        let again = first.map(|(field, value)| Operation::map_put(key, field, value.clone()));
        self.edit(key, self.or_again(gone.chain(new).collect(), again)).await
    }

    /// Adds a write that changes no content, if the expiry needs one.
    fn or_again(&self, mut changes: Vec<Operation>, again: Option<Operation>) -> Vec<Operation> {
        if changes.is_empty() && self.expires_at.is_some() {
            changes.extend(again);
        }
        changes
    }

    /// Each new value replaces all siblings that were read, but none of the other new values.
    async fn siblings(&self, key: &Bytes, wanted: Vec<Bytes>) -> Result<(), Error> {
        let read = loop {
            let read = self.keyspace().siblings(key).await?.value;
            if read.values.len() <= CONTEXT_SIBLINGS_MAX {
                break read;
            }
            self.keyspace().delete_siblings(key, read.context).await?;
        };
        let mut held: Vec<Bytes> = read.values.into_iter().map(|sibling| sibling.value).collect();
        held.sort_unstable();
        if held == wanted && (wanted.is_empty() || self.expires_at.is_none()) {
            return Ok(());
        }
        if wanted.is_empty() {
            return self.keyspace().delete_siblings(key, read.context).await.map(drop);
        }
        let put = |value| match read.context.is_empty() {
            true => Operation::put(key, value),
            false => Operation::put_sibling(key, value, read.context.clone()),
        };
        self.all(wanted.into_iter().map(put).collect(), 0).await
    }

    /// Applies changes of elements or fields in few writes. After a rejected edit, it sends the rest one by one,
    /// because only some changes may be invalid.
    async fn edit(&self, key: &Bytes, mut changes: Vec<Operation>) -> Result<(), Error> {
        let mut applied = 0;
        while changes.len() - applied > 1 {
            let next = first_edit(&changes[applied..]);
            let _part = self.writer.parts.acquire().await.expect("the semaphore is never closed");
            let Err(error) = self.keyspace().edit(key, edits::combine(next)).await else {
                applied += next.len();
                continue;
            };
            match (error.reason, error.may_have_applied()) {
                (Reason::ValueTooLarge | Reason::ArgumentInvalid, false) => break,
                _ => return Err(with_progress(error, applied, changes.len())),
            }
        }
        self.all(changes.split_off(applied), applied).await
    }

    /// Runs independent operations concurrently, after `applied` others. A failure does not stop the rest.
    async fn all(&self, operations: Vec<Operation>, applied: usize) -> Result<(), Error> {
        let parts = applied + operations.len();
        let run = |operation| async {
            let _part = self.writer.parts.acquire().await.expect("the semaphore is never closed");
            self.keyspace().batch(vec![operation]).await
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
            Some(error) => Err(with_progress(error, parts - failed, parts)),
        }
    }
}

/// The first changes that fit in one edit: at least one.
fn first_edit(changes: &[Operation]) -> &[Operation] {
    let mut bytes = 0;
    let fitting = changes.iter().take(Edit::CHANGES_MAX).take_while(|change| {
        bytes += edits::key_and_len(change).map_or(0, |(_, len)| len);
        bytes <= EDIT_BYTES_MAX
    });
    &changes[..fitting.count().max(1)]
}

fn with_progress(mut error: Error, applied: usize, changes: usize) -> Error {
    if applied > 0 {
        error.message += &format!(" ({applied} of the value's {changes} changes were applied)");
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_is_limited_by_count_and_by_bytes() {
        for (len, fitting) in [(1, 1024), (EDIT_BYTES_MAX / 4, 3), (EDIT_BYTES_MAX, 1)] {
            let changes = vec![Operation::map_put("k", "f", vec![0u8; len]); 2000];
            assert_eq!(first_edit(&changes).len(), fitting);
        }
    }
}
