//! Adds to sets, maps and counters with a TTL, and reads them before and after their expiry.
//!
//! Each epoch has its own key. Most adds go to the current epoch, so that keys get the time to expire. The other adds
//! refresh an older key, or begin its next life. Each add to a counter sets its own bit, so a sum shows its adds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use latitude_checker::history::{MicroOp, Value};
use latitude_checker::lives::{Add, Read};
use latitude_client::wire::ValueType;
use latitude_client::{Error, Keyspace, Level};
use rand::RngExt;

use super::actor::{Actor, may_apply};
use super::expiry::{EPOCHS_READ, call, epoch, key};
use crate::load::transport::read;
use crate::load::values::{bytes_of, value_of};
use crate::record::Record;

pub(crate) const TTL: Duration = Duration::from_millis(2_500);
pub(crate) const KEYSPACES: [(&str, ValueType); 3] = [
    ("expiry-set", ValueType::Set),
    ("expiry-map", ValueType::Map),
    ("expiry-counter", ValueType::Counter),
];
pub(super) const CLIENTS: usize = 3;
/// The most adds of one client to one key. Those of all clients have a bit in a sum.
const ADDS_MAX: i64 = 20;

/// Runs one of the [`CLIENTS`], which have consecutive ids.
pub(super) async fn add_and_read(mut actor: Actor) -> Result<()> {
    let first_element = (actor.id % CLIENTS) as i64 * ADDS_MAX;
    let mut added = BTreeMap::new();
    while actor.turn().await {
        let (level, drawn) = (actor.random_level(), actor.random.random_range(0..100));
        let (epoch, age) = (epoch(&actor), if drawn < 20 { 0 } else { EPOCHS_READ });
        let key = key(actor.random.random_range(epoch.saturating_sub(age)..=epoch));
        let (name, value_type) = KEYSPACES[actor.random.random_range(0..KEYSPACES.len())];
        let of = Of { keyspace: actor.keyspace(name, level), value_type, key, level };
        let count = added.entry(of.name()).or_insert(0);
        if drawn < 30 && *count < ADDS_MAX {
            Box::pin(of.add(&mut actor, first_element + *count)).await?;
            *count += 1;
        } else {
            Box::pin(of.read(&mut actor)).await?;
        }
    }
    Ok(())
}

/// The key and the level of an operation.
struct Of {
    keyspace: Keyspace,
    value_type: ValueType,
    key: String,
    level: Level,
}

impl Of {
    fn name(&self) -> String {
        format!("{}/{}", self.keyspace.name(), self.key)
    }

    async fn add(&self, actor: &mut Actor, element: i64) -> Result<()> {
        let start = actor.begin(self.level, MicroOp::Add { key: self.name(), amount: element })?;
        let (keyspace, key) = (self.keyspace.clone().with_ttl(TTL), &self.key);
        let result = match self.value_type {
            ValueType::Set => keyspace.set_add(key, bytes_of(element)).await.map(drop),
            ValueType::Map => keyspace.map_put(key, bytes_of(element), "").await.map(drop),
            _ => keyspace.add(key, 1i64 << element).await.map(drop),
        };
        let call = call(actor, self.level, start);
        let add = Add { key: self.name(), element, is_acknowledged: result.is_ok(), call };
        actor.end(result.as_ref().err(), may_apply(&result).then_some(Record::Add(add)).as_slice())
    }

    async fn read(&self, actor: &mut Actor) -> Result<()> {
        let start = actor.begin(self.level, read(&self.name(), Value::Absent))?;
        match self.elements().await {
            Ok(elements) => {
                let call = call(actor, self.level, start);
                let read = Read { key: self.name(), elements: elements?, call };
                actor.end(None, &[Record::Elements(read)])
            }
            Err(error) => actor.end(Some(&error), &[]),
        }
    }

    /// The inner error is a value that no client can have written.
    async fn elements(&self) -> Result<Result<BTreeSet<i64>>, Error> {
        let (keyspace, key) = (&self.keyspace, &self.key);
        Ok(match self.value_type {
            ValueType::Set => {
                keyspace.members(key).await?.value.iter().map(|name| value_of(name)).collect()
            }
            ValueType::Map => {
                keyspace.fields(key).await?.value.iter().map(|(name, _)| value_of(name)).collect()
            }
            _ => {
                let sum = keyspace.counter(key).await?.value;
                Ok((0..64).filter(|bit| (sum >> bit) & 1 == 1).collect())
            }
        })
    }
}
