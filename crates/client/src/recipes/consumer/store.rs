//! The keys of a consumer, which are one group in the keyspace `consumers`.
//!
//! | key | value |
//! | --- | --- |
//! | `NAME/lock` | the label of the runner |
//! | `NAME/state` | [`State`] |
//! | `NAME/retry` | empty; it requests a retry of the dead letters |
//! | `NAME/dead/HASH` | [`Letter`], under a hash of its key, because a key may be too long to append |

use bytes::Bytes;
use latitude_rpc::consumer::{Letter, NAME_LEN_MAX, State, is_name};
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, Level, Reason, Result, Timestamp, WriteTime};
use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use super::{CONSUMERS, Consumer};
use crate::api::client::Client;
use crate::api::keyspace::Keyspace;
use crate::api::scan::Scan;
use crate::api::watch::{Event, Position};
use crate::model::entry::Row;

/// An event that the handler has rejected. It has no value, because the keyspace `consumers` has other readers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The event's key.
    pub key: Bytes,
    /// The commit timestamp of the change.
    pub changed: Timestamp,
    /// The version of the value or of the deletion.
    pub version: WriteTime,
    /// The handler's reason.
    pub status: String,
    /// Whether the event was a deletion or an expiry.
    pub is_deletion: bool,
}

/// Checks that a runner follows the same keys as the stored consumer.
pub(super) fn check_keys(state: &State, consumer: &Consumer) -> Result<()> {
    if state.keyspace == consumer.keyspace.name() && state.prefix == consumer.prefix {
        return Ok(());
    }
    let message = format!(
        "the consumer {} follows the prefix \"{}\" in the keyspace {:?}: use another name, or drop it first",
        consumer.name,
        state.prefix.escape_ascii(),
        state.keyspace
    );
    Err(Error::new(Reason::ArgumentInvalid, message))
}

pub(super) fn stored_position(state: &State) -> Result<Option<Position>> {
    (!state.position.is_empty()).then(|| Position::from_bytes(&state.position)).transpose()
}

impl DeadLetter {
    /// `None` for a reset, which has no key.
    pub(super) fn of(event: &Event, status: String) -> Option<Self> {
        let (key, changed, version) = match event {
            Event::Put { entry, .. } => (&entry.key, entry.changed, entry.version),
            Event::Delete { key, changed, version, .. } => (key, *changed, *version),
            Event::Reset { .. } => return None,
        };
        let is_deletion = matches!(event, Event::Delete { .. });
        Some(Self { key: key.clone(), changed, version, status, is_deletion })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let Self { key, changed, version, status, is_deletion } = self;
        Letter { key, changed: changed.0, version: Some(version.to_wire()), status, is_deletion }
            .encode_to_vec()
    }

    pub(super) fn decode(row: &Row) -> Result<Self> {
        let Letter { key, changed, version, status, is_deletion } = decode(&row.key, &row.value)?;
        let version = WriteTime::from_wire(&version.unwrap_or_default())?;
        Ok(Self { key, changed: Timestamp(changed), version, status, is_deletion })
    }
}

#[derive(Debug)]
pub(super) struct Store {
    pub(super) keys: Keyspace,
    pub(super) name: String,
}

impl Store {
    pub(super) fn new(client: &Client, name: &str) -> Result<Self> {
        if !is_name(name) {
            let message = format!(
                "\"{name:.80}\" is not the name of a consumer: use 1 to {NAME_LEN_MAX} letters, digits, '-', '_' and '.'"
            );
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        Ok(Self { keys: Self::keyspace(client), name: name.to_owned() })
    }

    pub(super) fn keyspace(client: &Client) -> Keyspace {
        client.keyspace(CONSUMERS).with_level(Level::Strict).without_session()
    }

    pub(super) fn key(&self, suffix: &str) -> String {
        format!("{}/{suffix}", self.name)
    }

    pub(super) fn letter_key(&self, key: &[u8]) -> String {
        self.key(&format!("dead/{:032x}", xxh3_128(key)))
    }

    pub(super) fn letters(&self) -> Scan {
        Scan::prefix(self.key("dead/"))
    }

    /// `None` if the consumer has never run.
    pub(super) async fn state(&self) -> Result<Option<State>> {
        let key = self.key("state");
        match self.keys.get(&key).await {
            Ok(answer) => {
                answer.value.map(|value| decode(key.as_bytes(), &value.bytes)).transpose()
            }
            Err(error) if error.reason == Reason::KeyspaceUnknown => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The version of the lock that has this fence. Writes require it, so that a former runner changes nothing.
    pub(super) async fn lock_version(&self, fence: u64) -> Result<WriteTime> {
        let lock = self.keys.get(self.key("lock")).await?.value;
        lock.map(|lock| lock.version)
            .filter(|version| version.time.0 == fence)
            .ok_or_else(|| self.lock_lost())
    }

    pub(super) fn lock_lost(&self) -> Error {
        Error::new(Reason::LockLost, format!("the lock of the consumer {} was lost", self.name))
    }
}

fn decode<T: Message + Default>(key: &[u8], value: &[u8]) -> Result<T> {
    T::decode(value).map_err(|_| {
        let message = format!(
            "the key \"{}\" in the keyspace {CONSUMERS:?} was not written by a consumer: drop the consumer",
            key.escape_ascii()
        );
        Error::new(Reason::ArgumentInvalid, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_forms_do_not_change() {
        let state = State {
            keyspace: "k".into(),
            prefix: "p".into(),
            position: "x".into(),
            error: "e".into(),
            ..State::default()
        };
        assert_eq!(decode(b"", b"\x0a\x01k\x12\x01p\x1a\x01x\x22\x01e"), Ok(state));
        let newer = State { began: 1, waiting_since: 2, handled: "h".into(), ..State::default() };
        assert_eq!(
            decode(b"", b"\x29\x01\0\0\0\0\0\0\0\x31\x02\0\0\0\0\0\0\0\x3a\x01h"),
            Ok(newer)
        );
        let letter = Letter {
            key: "k".into(),
            changed: 7,
            version: Some(Default::default()),
            status: "s".into(),
            is_deletion: true,
        };
        assert_eq!(
            decode(b"", b"\x0a\x01k\x11\x07\0\0\0\0\0\0\0\x1a\0\x22\x01s\x28\x01"),
            Ok(letter)
        );
    }
}
