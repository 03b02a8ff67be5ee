//! Runs transactions over several ranges: appends to lists, and transfers between counters. Causal writers use the same
//! ranges.

mod reading;
mod scans;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use latitude_checker::history::{MicroOp, Value};
use latitude_checker::serializable::{Access, End, Transfer, Txn};
use latitude_client::{
    Commit, Entry, EntryValue, Keyspace, Level, Operation, Scan, Transaction, TypedValue,
};
use rand::RngExt;
use rand::seq::SliceRandom;

use super::actor::Actor;
use crate::load::Workload;
use crate::load::keys::LETTERS;
use crate::load::transport::read;
use crate::load::values::{bytes_of, bytes_of_list, list_of};
use crate::record::Record;
use crate::target::eventually;

/// The first balances. A counter holds the difference from it, so the bank needs no opening.
pub(crate) const OPENING_BALANCES: [i64; KEYS] = [20; KEYS];
/// The number of accounts, and of lists in a generation.
const KEYS: usize = LETTERS.len();
/// A new generation of lists begins after this many unique values, so that lists stay short.
const GENERATION_VALUES: i64 = 1000;
/// Ends the key beside a list that causal writers use.
const CAUSAL_SUFFIX: &str = "-causal";

/// The keys of a generation, spread over the ranges. The accounts are generation 0.
fn keys(generation: i64) -> Vec<String> {
    LETTERS.iter().map(|first| format!("{}-txn-{generation}", char::from(*first))).collect()
}

/// Reads two to four lists, and appends to some of them if none has changed. Every third transaction scans instead.
/// Some turns write and read the index.
pub(super) async fn append(mut actor: Actor) -> Result<()> {
    while actor.turn().await {
        if actor.random.random_ratio(1, 4) {
            reading::write_item(&mut actor).await?;
            reading::call(&mut actor).await?;
            continue;
        }
        let mut keys = keys(actor.unique_value() / GENERATION_VALUES);
        keys.shuffle(&mut actor.random);
        keys.truncate(actor.random.random_range(2..=4));
        if actor.random.random_ratio(1, 3) {
            Box::pin(scans::scan_and_insert(&mut actor, &keys)).await?;
            continue;
        }
        let Some(entries) = snapshot(&mut actor, Level::Strict, &keys).await? else { continue };
        let (mut transaction, mut steps) = (Transaction::new(), reads(&keys, &entries)?);
        for (key, entry) in keys.into_iter().zip(&entries) {
            transaction = transaction.if_unchanged(&key, entry.as_ref());
            if actor.random.random_ratio(2, 3) {
                let element = actor.unique_value();
                let list = [list(entry.as_ref())?, vec![element]].concat();
                transaction = transaction.put(&key, bytes_of_list(&list));
                steps.push(Access::Append { key, element: element.cast_unsigned() });
            }
        }
        let invoked = actor.now();
        commit(&mut actor, transaction, |actor, end| txn(actor, invoked, end, steps)).await?;
    }
    Ok(())
}

/// Transfers money with a bounded add, or reads all accounts.
pub(super) async fn transfer(mut actor: Actor) -> Result<()> {
    let accounts = keys(0);
    while actor.turn().await {
        if actor.random.random_ratio(1, 6) {
            reading::call(&mut actor).await?;
            continue;
        }
        if actor.random.random_ratio(1, 3) {
            let level = if actor.random.random() { Level::Strict } else { Level::Sequential };
            snapshot(&mut actor, level, &accounts).await?;
            continue;
        }
        let from = actor.random.random_range(0..KEYS);
        let to = (from + actor.random.random_range(1..KEYS)) % KEYS;
        let amount: i64 = actor.random.random_range(1..=10);
        let transaction = Transaction::new()
            .write(Operation::add_within(
                &accounts[from],
                -amount,
                Some(-OPENING_BALANCES[from]),
                None,
            ))
            .write(Operation::add(&accounts[to], amount));
        commit(&mut actor, transaction, |_, end| {
            Record::Transfer(Transfer { from, to, amount, end })
        })
        .await?;
    }
    Ok(())
}

/// Adds zero to accounts, so that folds stop at their locks. A put would destroy a list, so it goes to a key beside it.
pub(super) async fn write_causally(mut actor: Actor) -> Result<()> {
    let keys = keys(0);
    while actor.turn().await {
        if !actor.shared.target.allows_local_writes() {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        let (key, value) = (&keys[actor.random.random_range(0..KEYS)], actor.unique_value());
        actor.begin(Level::Causal, MicroOp::Write { key: key.clone(), value })?;
        let keyspace = actor.at(Level::Causal);
        let error = match actor.shared.workload {
            Workload::TxnBank => keyspace.add(key, 0).await.err(),
            _ => keyspace.put(format!("{key}{CAUSAL_SUFFIX}"), bytes_of(value)).await.err(),
        };
        actor.end(error.as_ref(), &[])?;
    }
    Ok(())
}

/// Records the final state. That fails if a written key stays locked.
pub(super) async fn read_back(mut actor: Actor, time_limit: Duration) -> Result<()> {
    reading::read_back(&mut actor, time_limit).await?;
    if actor.shared.workload == Workload::TxnAppend {
        for key in (0..=actor.unique_value() / GENERATION_VALUES).flat_map(keys) {
            Box::pin(scans::read_back(&mut actor, &key, time_limit)).await?;
        }
        return Ok(());
    }
    let (keyspace, keys) = (actor.at(Level::Strict), keys(0));
    let invoked = actor.begin(Level::Strict, read(&keys[0], Value::Absent))?;
    let get = async || anyhow::Ok(keyspace.get_many(&keys).await?.value);
    let entries = eventually("every key can be read", time_limit, get).await?;
    let record = observed(&actor, invoked, &keys, &entries)?;
    actor.end(None, &[record])
}

async fn commit(
    actor: &mut Actor,
    transaction: Transaction,
    record: impl FnOnce(&Actor, End) -> Record,
) -> Result<()> {
    actor.begin(
        Level::Strict,
        MicroOp::Write { key: "txn".to_owned(), value: actor.unique_value() },
    )?;
    let keyspace = actor.at(Level::Strict);
    let result = Box::pin(keyspace.commit(Commit::new().on(&keyspace, transaction))).await;
    let end = match &result {
        Ok(answer) if answer.value.is_applied() => End::Committed,
        Err(error) if error.may_have_applied() => End::Unknown,
        _ => End::Aborted,
    };
    let record = record(actor, end);
    actor.end(result.as_ref().err(), &[record])
}

/// Reads keys at one moment, and records their values. Returns `None` after an error.
async fn snapshot(
    actor: &mut Actor,
    level: Level,
    keys: &[String],
) -> Result<Option<Vec<Option<Entry>>>> {
    let invoked = actor.begin(level, read(&keys[0], Value::Absent))?;
    let keyspace = actor.at(level);
    let result = match actor.shared.workload == Workload::TxnBank && actor.random.random() {
        true => Box::pin(find_in_snapshot(&keyspace, keys)).await,
        false => keyspace.get_many(keys).await.map(|answer| answer.value),
    };
    let entries = match result {
        Ok(entries) => entries,
        Err(error) => return actor.end(Some(&error), &[]).map(|()| None),
    };
    // The moment of a read need not follow real time (spec 1.8), so lists count one by one until a commit confirms them.
    let width = if actor.shared.workload == Workload::TxnAppend { 1 } else { KEYS };
    let parts = keys.chunks(width).zip(entries.chunks(width));
    let records = parts.map(|(keys, entries)| observed(actor, invoked, keys, entries));
    let records = records.collect::<Result<Vec<_>>>()?;
    actor.end(None, &records)?;
    Ok(Some(entries))
}

async fn find_in_snapshot(
    keyspace: &Keyspace,
    keys: &[String],
) -> latitude_client::Result<Vec<Option<Entry>>> {
    let entries = keyspace.scan_entries(Scan::all().snapshot()).await?.value.entries;
    Ok(keys.iter().map(|key| entries.iter().find(|entry| entry.key == *key).cloned()).collect())
}

fn observed(
    actor: &Actor,
    invoked: Duration,
    keys: &[String],
    entries: &[Option<Entry>],
) -> Result<Record> {
    if actor.shared.workload == Workload::TxnAppend {
        return Ok(txn(actor, invoked, End::Committed, reads(keys, entries)?));
    }
    let mut balances = OPENING_BALANCES.to_vec();
    for (balance, entry) in balances.iter_mut().zip(entries) {
        match entry.as_ref().map(|entry| &entry.value) {
            None => {}
            Some(EntryValue::Typed(TypedValue::Counter(sum))) => *balance += sum,
            Some(other) => bail!("an account is not a counter: {other:?}"),
        }
    }
    Ok(Record::Balances(balances))
}

fn txn(actor: &Actor, invoked: Duration, end: End, steps: Vec<Access>) -> Record {
    let [invoked, completed] = [invoked, actor.now()].map(|time| time.as_nanos() as u64);
    Record::Txn(Txn { process: actor.id as u64, invoked, completed, end, steps })
}

fn reads(keys: &[String], entries: &[Option<Entry>]) -> Result<Vec<Access>> {
    let read = |(key, entry): (&String, &Option<Entry>)| {
        let list = list(entry.as_ref())?.into_iter().map(i64::cast_unsigned).collect();
        Ok(Access::Read { key: key.clone(), list })
    };
    keys.iter().zip(entries).map(read).collect()
}

fn list(entry: Option<&Entry>) -> Result<Vec<i64>> {
    entry
        .map_or(Ok(Vec::new()), |entry| list_of(entry.bytes().context("a list is not a register")?))
}
