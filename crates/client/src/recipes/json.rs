//! Registers that hold JSON.

use latitude_types::{Error, Reason, Result, WriteTime};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::keyspace::Keyspace;
use crate::model::answer::Answer;
use crate::model::entry::{Entry, EntryValue};
use crate::model::typed::wrong_type;
use crate::recipes::transaction::Tx;

impl Keyspace {
    /// Writes a value as compact JSON, which [filters](crate::Scan::filter) can read.
    pub async fn put_json(
        &self,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Answer<WriteTime>> {
        let json = encode(key.as_ref(), value)?;
        self.put(key, json).await
    }

    /// Reads a register, and parses it with [`Entry::json`]. The value is `None` if the key does not exist.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Answer<Option<T>>> {
        self.get_entry(key).await?.try_map(|entry| entry.as_ref().map(Entry::json).transpose())
    }
}

impl Tx {
    /// Like [`Tx::put`], with a value that is written as compact JSON.
    pub fn put_json(
        &self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<()> {
        self.put(keyspace, &key, encode(key.as_ref(), value)?);
        Ok(())
    }

    /// Like [`Tx::get`], and parses the value as [`Entry::json`] does.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>> {
        let key = key.as_ref();
        self.get(keyspace, key).await?.map(|json| decode(key, &json)).transpose()
    }
}

impl Entry {
    /// Parses the value of a register. Fails with [`Reason::ArgumentInvalid`] if it is not the JSON of a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        match &self.value {
            EntryValue::Register(bytes) => decode(&self.key, bytes),
            EntryValue::Typed(typed) => Err(wrong_type("register", typed)),
        }
    }
}

fn encode(key: &[u8], value: &(impl Serialize + ?Sized)) -> Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(|error| invalid(key, "cannot be written as JSON", &error))
}

fn decode<T: DeserializeOwned>(key: &[u8], json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| invalid(key, "is not the expected JSON", &error))
}

fn invalid(key: &[u8], problem: &str, cause: &serde_json::Error) -> Error {
    let message = format!("the value of the key \"{}\" {problem}: {cause}", key.escape_ascii());
    Error::new(Reason::ArgumentInvalid, message)
}
