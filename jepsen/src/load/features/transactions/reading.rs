//! Reading functions on the bank, and on an [index](latitude_checker::reading) beside the lists.

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_checker::history::{MicroOp, Value};
use latitude_checker::reading::{Call, IndexRead};
use latitude_client::{Commit, Error, Keyspace, Level, Reason, Scan, Transaction};
use rand::RngExt;

use super::{Actor, KEYS, OPENING_BALANCES, keys};
use crate::load::Workload;
use crate::load::features::number_of;
use crate::load::keys::LETTERS;
use crate::load::transport::read;
use crate::load::values::{bytes_of, value_of};
use crate::record::Record;

/// The prefixes of the index's entries, in two ranges.
const SHELVES: [&str; 2] = ["9-index-", "e-index-"];
const ITEMS: usize = 4;

fn row_key(item: usize) -> String {
    format!("{}-row", char::from(LETTERS[item * KEYS / ITEMS]))
}

/// Moves an item to a random shelf with a new value, or deletes it.
pub(super) async fn write_item(actor: &mut Actor) -> Result<()> {
    let (item, value) = (actor.random.random_range(0..ITEMS), actor.unique_value());
    let chosen = SHELVES.get(actor.random.random_range(0..=SHELVES.len()));
    let entries = SHELVES.map(|shelf| (format!("{shelf}{item}"), chosen == Some(&shelf)));
    let mut writes = Transaction::new();
    for (key, exists) in entries.into_iter().chain([(row_key(item), chosen.is_some())]) {
        writes = if exists { writes.put(key, bytes_of(value)) } else { writes.delete(key) };
    }
    actor.begin(Level::Strict, MicroOp::Write { key: row_key(item), value })?;
    let keyspace = actor.at(Level::Strict);
    let result = Box::pin(keyspace.commit(Commit::new().on(&keyspace, writes))).await;
    actor.end(result.as_ref().err(), &[])
}

/// Calls the workload's reading function at strict or sequential, and records the call.
pub(super) async fn call(actor: &mut Actor) -> Result<Call> {
    let level = if actor.random.random() { Level::Strict } else { Level::Sequential };
    actor.begin(level, read("function", Value::Absent))?;
    let keyspace = actor.at(level);
    let result = match actor.shared.workload {
        Workload::TxnBank => {
            Box::pin(read_bank(&keyspace, actor.random.random_range(0..KEYS))).await
        }
        _ => Box::pin(read_index(&keyspace)).await,
    };
    let error = match result {
        Ok(record) => {
            return actor.end(None, &[record, Record::Call(Call::Served)]).map(|()| Call::Served);
        }
        Err(error) => error.downcast::<Error>()?,
    };
    let call = match error.reason {
        Reason::Conflict => Call::Conflict,
        _ => Call::Failed,
    };
    actor.end(Some(&error), &[Record::Call(call)]).map(|()| call)
}

/// Checks that the healed cluster serves the function.
pub(super) async fn read_back(actor: &mut Actor, time_limit: Duration) -> Result<()> {
    let deadline = actor.now() + time_limit;
    while call(actor).await? == Call::Failed {
        ensure!(actor.now() < deadline, "no reading function was served within {time_limit:?}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Reads one account, and then the others, so that transfers commit between the requests.
async fn read_bank(bank: &Keyspace, first: usize) -> Result<Record> {
    let function = bank.try_read(|view| async move {
        let (accounts, mut balances) = (keys(0), OPENING_BALANCES.to_vec());
        view.counter(bank, &accounts[first]).await?;
        view.get_many(bank, &accounts).await?;
        for (balance, account) in balances.iter_mut().zip(&accounts) {
            *balance += view.counter(bank, account).await?;
        }
        Ok(Record::Balances(balances))
    });
    function.await
}

async fn read_index(keyspace: &Keyspace) -> Result<Record> {
    let function = keyspace.try_read(|view| async move {
        let mut read = IndexRead::default();
        for shelf in SHELVES {
            for entry in view.scan(keyspace, Scan::prefix(shelf)).await? {
                read.entries.push(number_of(&entry)?);
            }
        }
        let rows: Vec<_> = (0..ITEMS).map(row_key).collect();
        view.get_many(keyspace, &rows).await?;
        for key in &rows {
            if let Some(row) = view.get(keyspace, key).await? {
                read.rows.push(value_of(&row)?);
            }
        }
        Ok(Record::Index(read))
    });
    function.await
}
