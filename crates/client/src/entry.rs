//! Entries, which are keys with their value, version and expiry, and the reads that return them.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Error, Key, Reason, Result, Timestamp, WriteTime};

use crate::answer::{Answer, unexpected_reply};
use crate::keyspace::Keyspace;
use crate::run::Call;
use crate::scan::{self, Row, Scan};
use crate::typed::{Held, TypedValue};

/// The most keys in one read, and the most conditions and writes in one transaction.
pub(crate) const KEYS_MAX: usize = 128;
/// The longest TTL.
const TTL_MAX: Duration = Duration::from_secs(3650 * 86_400);

/// A key that exists, with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value. An empty register with [`Scan::keys_only`], in a keyspace of any type.
    pub value: EntryValue,
    /// The value's version.
    pub version: WriteTime,
    /// When the key expires. `None` if it has no TTL.
    pub expiry: Option<Expiry>,
    /// The commit timestamp of the key's last change in the Raft log, or [`Timestamp::ZERO`] if it is unknown.
    /// Watches report it, and so does [`Keyspace::get_many`] at strict and sequential.
    pub changed: Timestamp,
}

/// The value of an [`Entry`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum EntryValue {
    /// The bytes of a register.
    Register(Bytes),
    /// A value of any other type.
    Typed(TypedValue),
}

/// The time at which a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The time by the cluster's clock.
    pub at: SystemTime,
    /// The time that was left when the node read the key. Zero if the key is due and about to be removed.
    pub remaining: Duration,
}

/// The state of a key that may not exist. Returned by [`Keyspace::get_state`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyState {
    /// The value and the version.
    pub held: Held,
    /// As [`Entry::expiry`].
    pub expiry: Option<Expiry>,
    /// As [`Entry::changed`].
    pub changed: Timestamp,
}

/// One page of [`Keyspace::scan_entries`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryPage {
    /// The entries in scan order, up to [`Scan::limit`] and [`Scan::page_bytes`].
    pub entries: Vec<Entry>,
    /// The scan for the next page, or `None` if the scan is complete. The next page may be empty.
    pub next: Option<Scan>,
    /// The number of rows that lack a field of the scan's [filter](Scan::filter).
    pub skipped: u64,
}

impl Entry {
    /// Returns the bytes of a register, or `None` for any other type.
    pub fn bytes(&self) -> Option<&Bytes> {
        match &self.value {
            EntryValue::Register(bytes) => Some(bytes),
            EntryValue::Typed(_) => None,
        }
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.key.len()
            + match &self.value {
                EntryValue::Register(bytes) => bytes.len(),
                EntryValue::Typed(typed) => typed.size(),
            }
    }

    /// A copy that does not keep the memory of the message that it came in.
    pub(crate) fn detached(mut self) -> Self {
        let copy = |bytes: &mut Bytes| *bytes = Bytes::copy_from_slice(bytes);
        copy(&mut self.key);
        match &mut self.value {
            EntryValue::Register(bytes) => copy(bytes),
            EntryValue::Typed(TypedValue::Set(elements)) => elements.iter_mut().for_each(copy),
            EntryValue::Typed(TypedValue::Map(fields)) => {
                fields.iter_mut().flat_map(|(field, value)| [field, value]).for_each(copy);
            }
            EntryValue::Typed(TypedValue::Siblings(siblings)) => {
                copy(&mut siblings.context);
                siblings.values.iter_mut().for_each(|sibling| copy(&mut sibling.value));
            }
            EntryValue::Typed(
                TypedValue::Register(_) | TypedValue::Counter(_) | TypedValue::Flag(_),
            ) => {}
        }
        self
    }

    pub(crate) fn into_row(self) -> Row {
        let (value, typed) = match self.value {
            EntryValue::Register(bytes) => (bytes, None),
            EntryValue::Typed(typed) => (Bytes::new(), Some(typed)),
        };
        Row { key: self.key, value, typed, version: self.version }
    }

    pub(crate) fn of_row(row: Row, expiry: Option<v1::Expiry>) -> Result<Self> {
        Ok(Self {
            key: row.key,
            value: row.typed.map_or(EntryValue::Register(row.value), EntryValue::Typed),
            version: row.version,
            expiry: expiry.map(Expiry::from_wire).transpose()?,
            changed: Timestamp::ZERO,
        })
    }
}

impl KeyState {
    /// `None` if the key does not exist.
    fn into_entry(self, key: Bytes) -> Option<Entry> {
        let Self { held: Held { value, version }, expiry, changed } = self;
        let value = match value {
            TypedValue::Register(bytes) => EntryValue::Register(bytes?),
            typed => EntryValue::Typed(typed),
        };
        Some(Entry { key, value, version: version?, expiry, changed })
    }
}

impl FromWire<v1::GetResult> for KeyState {
    fn from_wire(wire: v1::GetResult) -> Result<Self> {
        if wire.value.is_some() && wire.version.is_none() {
            return Err(unexpected_reply("get", false));
        }
        let (expiry, changed) = (wire.expiry.map(Expiry::from_wire).transpose()?, wire.changed);
        Ok(Self { held: Held::from_wire(wire)?, expiry, changed: Timestamp(changed) })
    }
}

impl FromWire<v1::Expiry> for Expiry {
    fn from_wire(wire: v1::Expiry) -> Result<Self> {
        let at = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(wire.at_unix_ms));
        Ok(Self {
            at: at.ok_or_else(|| unexpected_reply("read", false))?,
            remaining: Duration::from_millis(wire.remaining_ms),
        })
    }
}

/// Rounds a TTL up to milliseconds, and checks its bounds.
pub(crate) fn ttl_ms(ttl: Duration) -> Result<u64> {
    if ttl.is_zero() || ttl > TTL_MAX {
        let message = format!("the TTL of {ttl:?} is out of range: use 1 ms to 3650 days");
        return Err(Error::new(Reason::ArgumentInvalid, message));
    }
    Ok(ttl.as_nanos().div_ceil(1_000_000) as u64)
}

/// Copies a key, and checks its length.
pub(crate) fn checked_key(key: impl AsRef<[u8]>) -> Result<Bytes> {
    Key::new(key.as_ref())?;
    Ok(Bytes::copy_from_slice(key.as_ref()))
}

/// Reads that return entries, in a keyspace of any type.
impl Keyspace {
    /// Reads a key with its expiry. The value is `None` if the key does not exist.
    ///
    /// ```no_run
    /// # async fn example(carts: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// if let Some(expiry) = carts.get_entry("7").await?.value.and_then(|cart| cart.expiry) {
    ///     println!("the cart expires in {:?}", expiry.remaining);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Answer<Option<Entry>>> {
        let key = checked_key(key)?;
        Ok(self.get_state(&key).await?.map(|state| state.into_entry(key)))
    }

    /// Like [`Keyspace::get_entry`], but also returns the empty value of a key that does not exist, such as a
    /// sum of 0.
    pub async fn get_state(&self, key: impl AsRef<[u8]>) -> Result<Answer<KeyState>> {
        let key = checked_key(key)?;
        if let Some(hit) = self.get_cached(&key) {
            return Ok(hit);
        }
        let get = |_: &_| Wire::Get(v1::Get { key: key.clone() });
        self.send(&Call::read("get", self, &key, &get)).await?.try_map(|result| match result {
            Some(v1::reply::Result::Get(result)) => KeyState::from_wire(result),
            _ => Err(unexpected_reply("get", false)),
        })
    }

    /// Like [`Keyspace::scan`], but also returns the expiry of each key.
    pub async fn scan_entries(&self, scan: Scan) -> Result<Answer<EntryPage>> {
        if let Some(hit) = scan.read_cached(self) {
            return Ok(hit.map(|(entries, next)| EntryPage { entries, next, skipped: 0 }));
        }
        let answer = scan::run(self, scan, Entry::of_row).await?;
        Ok(answer.map(|(entries, next, skipped)| EntryPage { entries, next, skipped }))
    }

    /// Reads 1 to 128 keys of any ranges, and returns one result for each key, in the same order.
    ///
    /// At strict and sequential, the results are those of one moment: they have all writes of a transaction
    /// or none. At causal, they include each other's dependencies unless the receipt has
    /// [`not_closed`](crate::Receipt::not_closed). At eventual, the keys are read independently.
    ///
    /// ```no_run
    /// # async fn example(accounts: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// for account in accounts.get_many(["ada/checking", "ada/savings"]).await?.value {
    ///     println!("{:?}", account.as_ref().and_then(|account| account.bytes()));
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Answer<Vec<Option<Entry>>>> {
        let keys = checked_keys(keys)?;
        Ok(self.read_many(&keys).await?.map(|states| {
            states.into_iter().zip(keys).map(|(state, key)| state.into_entry(key)).collect()
        }))
    }

    /// Like [`Keyspace::get_many`], but also returns the empty values of keys that do not exist.
    pub async fn get_states(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Answer<Vec<KeyState>>> {
        let keys = checked_keys(keys)?;
        self.read_many(&keys).await
    }

    async fn read_many(&self, keys: &[Bytes]) -> Result<Answer<Vec<KeyState>>> {
        let get = |_: &_| Wire::GetMany(v1::GetMany { keys: keys.to_vec() });
        let answer = self.send(&Call::read("read of several keys", self, &keys[0], &get)).await?;
        answer.try_map(|result| match result {
            Some(v1::reply::Result::GetMany(many)) if many.results.len() == keys.len() => {
                many.results.into_iter().map(KeyState::from_wire).collect()
            }
            _ => Err(unexpected_reply("read of several keys", false)),
        })
    }
}

/// Copies the keys of one read. The result is never empty.
fn checked_keys(keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<Vec<Bytes>> {
    let keys = keys.into_iter().take(KEYS_MAX + 1).map(checked_key).collect::<Result<Vec<_>>>()?;
    if keys.is_empty() {
        return Err(Error::new(Reason::ArgumentInvalid, "the read has no keys: name at least one"));
    }
    if keys.len() > KEYS_MAX {
        let message = format!("the read has more than {KEYS_MAX} keys: split it, or use a scan");
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(keys)
}
