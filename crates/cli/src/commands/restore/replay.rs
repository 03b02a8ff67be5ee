//! Applies one data file to a keyspace. Applying it again gives the same result, so a restore continues at the start of
//! the file in which it was killed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryFutureExt};
use latitude_backup::{Change, Damage, Record};
use latitude_client::wire::{self, CreateKeyspaceRequest};
use latitude_client::{Client, Error, Keyspace, Level, Reason, ReceiptDetail, Scan, Timestamp};
use tokio::time::{Instant, sleep};

use super::job::State;
use super::load;
use super::saturated::Saturated;
use crate::commands::import::window::Window;
use crate::commands::import::write::{Writer, time_until};
use crate::failure::Failure;
use crate::rows::{Row, Value, ValueType};

/// How long a node may take to learn a keyspace's new value limit.
const SETTINGS_DELAY: Duration = Duration::from_secs(5);

/// Writes the files of one keyspace.
pub(super) struct Replay {
    keyspace: Keyspace,
    writer: Writer,
    /// It outlives a file, so that the next one starts at full speed.
    window: RefCell<Window>,
    value_type: ValueType,
    moment: Timestamp,
    no_expiry: bool,
    /// Whether a key of the keyspace may have an expiry.
    pub(super) may_have_expiry: bool,
}

/// The net effect of a file up to a moment.
#[derive(Default, PartialEq, Debug)]
pub(super) struct Effect {
    /// The spans whose keys are deleted, unless they are in `last`.
    cleared: Vec<(Bytes, Option<Bytes>)>,
    /// The last record of each key.
    last: BTreeMap<Bytes, Record>,
}

impl Effect {
    pub(super) fn of(records: Vec<Record>, moment: Timestamp) -> Self {
        let mut effect = Self::default();
        for record in records.into_iter().filter(|record| record.changed <= moment.0) {
            if record.change() != Change::Clear {
                effect.last.insert(record.key.clone(), record);
                continue;
            }
            let Record { key: start, end, .. } = record;
            let keys = effect.last.range(start.clone()..).map(|(key, _)| key.clone());
            let keys: Vec<_> =
                keys.take_while(|key| end.as_ref().is_none_or(|end| key < end)).collect();
            keys.iter().for_each(|key| drop(effect.last.remove(key)));
            effect.cleared.push((start, end));
        }
        effect
    }

    /// Updates the counters of the keyspace that a restore cannot write exactly.
    pub(super) fn check_sums(&self, saturated: &mut Saturated, no_expiry: bool) {
        let is_cleared = |key: &[u8]| {
            let mut spans = self.cleared.iter();
            spans.any(|(start, end)| {
                &start[..] <= key && end.as_ref().is_none_or(|end| key < &end[..])
            })
        };
        saturated.forget(|key| self.last.contains_key(key) || is_cleared(key));
        let live = self.last.values().filter(|record| !has_expired(record, no_expiry));
        live.for_each(|record| saturated.check(record));
    }
}

fn has_expired(record: &Record, no_expiry: bool) -> bool {
    !no_expiry && record.expires_at.is_some_and(|at| time_until(at).is_zero())
}

impl Replay {
    pub(super) fn new(
        client: &Client,
        settings: &CreateKeyspaceRequest,
        moment: Timestamp,
        no_expiry: bool,
    ) -> Self {
        let keyspace = client.keyspace(&settings.name).with_level(Level::Strict).without_session();
        let keyspace = keyspace.with_receipt(ReceiptDetail::None).pinned();
        let value_type = match settings.r#type() {
            wire::ValueType::Unspecified | wire::ValueType::Register => ValueType::Register,
            wire::ValueType::Siblings => ValueType::Siblings,
            wire::ValueType::Counter => ValueType::Counter,
            wire::ValueType::Set => ValueType::Set,
            wire::ValueType::Map => ValueType::Map,
            wire::ValueType::Flag => ValueType::Flag,
        };
        let writer = Writer::new(keyspace.clone());
        let window = RefCell::new(Window::new(None, value_type));
        Self { keyspace, writer, window, value_type, moment, no_expiry, may_have_expiry: false }
    }

    /// Returns the number of rows that have expired. `on_row` gets the number of finished rows. `state` gets the
    /// counters whose sum does not fit.
    pub(super) async fn apply(
        &self,
        records: Vec<Record>,
        file: &str,
        state: &mut State,
        on_row: impl Fn(u64),
    ) -> Result<u64, Failure> {
        let effect = Effect::of(records, self.moment);
        effect.check_sums(&mut state.saturated, self.no_expiry);
        let Effect { cleared, last } = effect;
        for (start, end) in cleared {
            // No key sorts after this end.
            let end = end.unwrap_or_else(|| vec![0xff; latitude_types::KEY_LEN_MAX + 1].into());
            let mut next = Some(Scan::span(start, end).keys_only());
            while let Some(scan) = next {
                let page = self.keyspace.scan_entries(scan).await?.value;
                let stale = page.entries.into_iter().filter(|entry| !last.contains_key(&entry.key));
                let deletes = stale.map(|entry| {
                    (
                        entry.key.len(),
                        async move { self.delete(entry.key).await.map_err(Failure::from) },
                    )
                });
                Box::pin(self.all(deletes, |_| {})).await?;
                next = page.next;
            }
        }
        let mut expired = 0;
        let writes = last.into_values().map(|record| {
            let expires_at = record.expires_at.filter(|_| !self.no_expiry);
            let has_expired = has_expired(&record, self.no_expiry);
            expired += u64::from(has_expired);
            let size = record.key.len() + record.parts.iter().map(Bytes::len).sum::<usize>();
            (size, async move {
                let key = record.key.clone();
                // An earlier file may have written the key without an expiry.
                if has_expired || record.change() == Change::Delete {
                    return Ok::<_, Failure>(self.delete(key).await?);
                }
                let problem = "has a value that does not fit its keyspace's type".into();
                let damage = || latitude_backup::Error::from(Damage { file: file.into(), problem });
                let value = value_of(record, self.value_type).ok_or_else(damage)?;
                Ok(self.put(Row { key, value, expires_at }).await?)
            })
        });
        Box::pin(self.all(writes, on_row)).await?;
        Ok(expired)
    }

    /// Runs writes of different keys concurrently. Each comes with its size in bytes.
    async fn all(
        &self,
        writes: impl Iterator<Item = (usize, impl Future<Output = Result<(), Failure>>)>,
        on_row: impl Fn(u64),
    ) -> Result<(), Failure> {
        let (mut writes, mut in_flight, mut bytes) =
            (writes.peekable(), FuturesUnordered::new(), 0);
        let allows = |rows, bytes| self.window.borrow_mut().allows(rows, bytes, Instant::now());
        for done in 1.. {
            while let Some((size, write)) =
                writes.next_if(|(size, _)| allows(in_flight.len() + 1, bytes + *size))
            {
                bytes += size;
                in_flight.push(write.map_ok(move |()| size));
            }
            let Some(size) = in_flight.next().await.transpose()? else { break };
            bytes -= size;
            self.window.borrow_mut().on_written(size, Instant::now());
            on_row(done);
        }
        Ok(())
    }

    async fn put(&self, row: Row) -> Result<(), Error> {
        // Other types keep their expiry through a write, and the key could expire while its parts are compared.
        if self.may_have_expiry && self.value_type != ValueType::Register {
            self.delete(row.key.clone()).await?;
        }
        let started = Instant::now();
        loop {
            match self.write(&row).await {
                Err(error)
                    if error.reason == Reason::ValueTooLarge
                        && started.elapsed() < SETTINGS_DELAY =>
                {
                    sleep(SETTINGS_DELAY / 20).await;
                }
                result => return result,
            }
        }
    }

    async fn write(&self, row: &Row) -> Result<(), Error> {
        match &load::parts(&row.value)[..] {
            [] => self.writer.write(row.clone()).await,
            parts => Box::pin(load::write(&self.keyspace, row, parts)).await,
        }
    }

    async fn delete(&self, key: Bytes) -> Result<(), Error> {
        match self.value_type {
            ValueType::Flag => self.keyspace.disable(key).await.map(drop),
            _ => self.keyspace.delete(key).await.map(drop),
        }
    }
}

fn value_of(Record { mut parts, sum, .. }: Record, value_type: ValueType) -> Option<Value> {
    Some(match value_type {
        ValueType::Register => Value::Register(parts.pop().filter(|_| parts.is_empty())?),
        ValueType::Counter => Value::Counter(sum),
        ValueType::Flag => Value::Flag(true),
        ValueType::Set => Value::Set(parts),
        ValueType::Siblings => {
            parts.sort_unstable();
            Value::Siblings(parts)
        }
        ValueType::Map => {
            let (fields, []) = parts.as_chunks() else { return None };
            Value::Map(fields.iter().map(|[field, value]| (field.clone(), value.clone())).collect())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(change: Change, key: &'static str, changed: u64) -> Record {
        Record { key: key.into(), changed, change: change as i32, ..Record::default() }
    }

    fn last(records: Vec<Record>, moment: u64) -> Vec<Record> {
        Effect::of(records, Timestamp(moment)).last.into_values().collect()
    }

    #[test]
    fn the_last_change_up_to_the_moment_counts() {
        let changes = [(Change::Put, 1), (Change::Delete, 2), (Change::Put, 3)];
        let records = changes.map(|(change, time)| record(change, "k", time));
        for (moment, expected) in [(0, &[][..]), (2, &records[1..2]), (9, &records[2..])] {
            assert_eq!(last(records.to_vec(), moment), expected);
        }
    }

    #[test]
    fn a_clear_removes_only_earlier_records_of_its_span() {
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|key| record(Change::Put, key, 1));
        let clear = Record { end: Some("d".into()), ..record(Change::Clear, "b", 0) };
        let records = vec![a.clone(), b, c.clone(), d.clone(), clear, c.clone()];
        assert_eq!(last(records, 9), [a, c, d]);
    }
}
