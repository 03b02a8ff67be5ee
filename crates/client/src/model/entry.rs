//! Entries, which are keys with their value, version and expiry.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, Reason, Result, Timestamp, WriteTime};

use crate::model::answer::unexpected_reply;
use crate::model::typed::{Held, TypedValue};

/// The most keys in one read.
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
    ///
    /// [`Scan::keys_only`]: crate::Scan::keys_only
    pub value: EntryValue,
    /// The value's version.
    pub version: WriteTime,
    /// When the key expires. `None` if it has no TTL.
    pub expiry: Option<Expiry>,
    /// The commit timestamp of the key's last change in the Raft log, or [`Timestamp::ZERO`] if it is unknown.
    /// Watches report it, and so does [`Keyspace::get_many`] at strict and sequential.
    ///
    /// [`Keyspace::get_many`]: crate::Keyspace::get_many
    pub changed: Timestamp,
    /// The sum of a counter that does not fit into 64 bits. `value` then has only the nearest limit. Only watches
    /// report such a counter: a read of it fails with [`Reason::Overflow`].
    pub exact_counter: Option<i128>,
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
///
/// [`Keyspace::get_state`]: crate::Keyspace::get_state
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

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The key.
    pub key: Bytes,
    /// The value in a register keyspace. Empty with [`Scan::keys_only`].
    ///
    /// [`Scan::keys_only`]: crate::Scan::keys_only
    pub value: Bytes,
    /// The value in a keyspace of any other type. `None` with [`Scan::keys_only`].
    ///
    /// [`Scan::keys_only`]: crate::Scan::keys_only
    pub typed: Option<TypedValue>,
    /// The value's version.
    pub version: WriteTime,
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
            exact_counter: None,
        })
    }
}

impl FromWire<v1::Row> for Row {
    fn from_wire(wire: v1::Row) -> Result<Self> {
        let version = wire.version.as_ref().ok_or_else(|| unexpected_reply("scan", false))?;
        let version = WriteTime::from_wire(version)?;
        let typed = wire.typed.map(TypedValue::from_wire).transpose()?;
        Ok(Self { key: wire.key, value: wire.value, typed, version })
    }
}

impl Row {
    /// The approximate size of the value, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.value.len() + self.typed.as_ref().map_or(0, TypedValue::size)
    }
}

impl KeyState {
    /// `None` if the key does not exist.
    pub(crate) fn into_entry(self, key: Bytes) -> Option<Entry> {
        let Self { held: Held { value, version }, expiry, changed } = self;
        let value = match value {
            TypedValue::Register(bytes) => EntryValue::Register(bytes?),
            typed => EntryValue::Typed(typed),
        };
        Some(Entry { key, value, version: version?, expiry, changed, exact_counter: None })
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
