//! Puts keys with a TTL, and reads them before and after their expiry.
//!
//! Each epoch has its own keys. Most puts go to the current epoch, so that keys get the time to expire. The other
//! puts refresh older keys, and race with their expiry.

use std::time::Duration;

use anyhow::Result;
use latitude_checker::expiry::{Call, Put, Read};
use latitude_checker::history::{MicroOp, Value};
use latitude_client::Level;
use rand::RngExt;

use super::actor::{Actor, checked, may_apply};
use super::{Content, number_of};
use crate::load::keys::LETTERS;
use crate::load::transport::{read, version};
use crate::load::values::bytes_of;
use crate::record::Record;

const EPOCH_SECONDS: u64 = 2;
const KEYS_PER_EPOCH: u64 = 3;
/// The number of earlier epochs whose keys are still used. They last longer than the longest TTL.
pub(super) const EPOCHS_READ: u64 = 4;
const TTL_MS: std::ops::Range<u64> = 200..5_000;

pub(super) async fn put_and_read(mut actor: Actor) -> Result<()> {
    while actor.turn().await {
        let (level, drawn) = (actor.random_level(), actor.random.random_range(0..100));
        let (epoch, age) = (epoch(&actor), if drawn < 12 { 0 } else { EPOCHS_READ });
        let numbers = epoch.saturating_sub(age) * KEYS_PER_EPOCH..(epoch + 1) * KEYS_PER_EPOCH;
        let key = key(actor.random.random_range(numbers));
        match drawn {
            ..15 => put(&mut actor, level, key).await?,
            _ => get(&mut actor, level, key).await?,
        }
    }
    Ok(())
}

async fn put(actor: &mut Actor, level: Level, key: String) -> Result<()> {
    let ttl = Duration::from_millis(actor.random.random_range(TTL_MS));
    let (ttl, value) = (actor.random.random_ratio(7, 8).then_some(ttl), actor.unique_value());
    let keyspace = ttl.into_iter().fold(actor.at(level), |keyspace, ttl| keyspace.with_ttl(ttl));
    let start = actor.begin(level, MicroOp::Write { key: key.clone(), value })?;
    let result = keyspace.put(&key, bytes_of(value)).await;
    let version = result.as_ref().ok().and_then(|answer| version(&answer.value));
    let put = Record::Put(Put { key, value, ttl, version, call: call(actor, level, start) });
    actor.end(result.as_ref().err(), may_apply(&result).then_some(put).as_slice())
}

async fn get(actor: &mut Actor, level: Level, key: String) -> Result<()> {
    let start = actor.begin(level, read(&key, Value::Absent))?;
    match actor.at(level).get_entry(&key).await {
        Ok(answer) => {
            let value = answer.value.as_ref().map(number_of).transpose()?;
            let read = Read { key, value, is_final: false, call: call(actor, level, start) };
            actor.end(None, &[Record::Read(read)])
        }
        Err(error) => actor.end(Some(&error), &[]),
    }
}

/// Records the final scan as a read of every key that the load may have written.
pub(super) fn record_final_reads(actor: &mut Actor, base: &Content) -> Result<()> {
    let start = actor.begin(Level::Strict, read("", Value::Absent))?;
    let call = call(actor, Level::Strict, start);
    let reads = (0..(epoch(actor) + 1) * KEYS_PER_EPOCH).map(key).map(|key| {
        Record::Read(Read { value: base.get(&key).copied(), key, is_final: true, call })
    });
    actor.end(None, &reads.collect::<Vec<_>>())
}

pub(super) fn epoch(actor: &Actor) -> u64 {
    actor.now().as_secs() / EPOCH_SECONDS
}

pub(super) fn key(number: u64) -> String {
    format!("{}-{number}", char::from(LETTERS[number as usize % LETTERS.len()]))
}

pub(super) fn call(actor: &Actor, level: Level, start: Duration) -> Call {
    Call { session: actor.id as u64, level: checked(level), start, end: actor.now() }
}
