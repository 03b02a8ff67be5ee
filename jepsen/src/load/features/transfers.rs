//! Moves money between the accounts of a group with transactions, and reads several keys at one moment.
//!
//! A bank is always in one range. Only the [chain](latitude_checker::bank) makes a read span several ranges.

use anyhow::Result;
use latitude_checker::bank::Read;
use latitude_checker::history::{MicroOp, Value};
use latitude_client::{Entry, Transaction};
use rand::{Rng, RngExt};

use super::actor::{Actor, checked};
use super::number_of;
use crate::load::transport::read;
use crate::load::values::bytes_of;
use crate::record::Record;

/// The money in each bank.
pub(crate) const TOTAL: i64 = 100;
/// Ends the name of the bank in an account's key.
pub(crate) const GROUP_SEPARATOR: &str = "/";
const BANKS: [&str; 2] = ["9-bank", "e-bank"];
const ACCOUNTS: usize = 4;
/// The keys of the chain, in the order of their writes. Each is in another range.
const CHAIN: [&str; 3] = ["m-chain", "0-chain", "Q-chain"];

/// Returns the key of any account.
pub(crate) fn random_account(random: &mut impl Rng) -> String {
    account(BANKS[random.random_range(0..BANKS.len())], random.random_range(0..ACCOUNTS))
}

fn account(bank: &str, number: usize) -> String {
    format!("{bank}{GROUP_SEPARATOR}{number}")
}

pub(super) async fn transfer_and_read(mut actor: Actor) -> Result<()> {
    while actor.turn().await {
        if actor.random.random_ratio(1, 3) {
            read_keys(&mut actor, "chain", &CHAIN.map(str::to_owned), Record::Chain).await?;
            continue;
        }
        let bank = BANKS[actor.random.random_range(0..BANKS.len())];
        let keys: Vec<String> = (0..ACCOUNTS).map(|number| account(bank, number)).collect();
        let Some(entries) = read_keys(&mut actor, bank, &keys, Record::Bank).await? else {
            continue;
        };
        if actor.turn().await {
            let transaction = transfer(&keys, &entries, &mut actor.random)?;
            transact(&mut actor, bank, transaction).await?;
        }
    }
    Ok(())
}

/// Builds a transfer that applies only if its two accounts are unchanged. It opens a bank that is still empty.
fn transfer(
    keys: &[String],
    entries: &[Option<Entry>],
    random: &mut impl Rng,
) -> Result<Transaction> {
    if entries.iter().all(Option::is_none) {
        return Ok(Transaction::new().if_absent(&keys[0]).put(&keys[0], bytes_of(TOTAL)));
    }
    let from = random.random_range(0..ACCOUNTS);
    let to = (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS;
    let amount = random.random_range(0..=balance(&entries[from])?.max(0));
    let mut transaction = Transaction::new();
    for (at, change) in [(from, -amount), (to, amount)] {
        let (key, old) = (&keys[at], balance(&entries[at])?);
        transaction = match (&entries[at], random.random_range(0..3)) {
            (Some(_), 0) => transaction.if_value(key, bytes_of(old)),
            (Some(entry), 1) => transaction.if_version(key, entry.version),
            (entry, _) => transaction.if_unchanged(key, entry.as_ref()),
        };
        // An empty account is deleted, except the first: its absence means that the bank is not open yet.
        transaction = match old + change {
            0 if at != 0 => transaction.delete(key),
            new => transaction.put(key, bytes_of(new)),
        };
    }
    Ok(transaction)
}

/// Writes 1 to each key of the chain, then 2, and so on.
pub(super) async fn write_chain(mut actor: Actor) -> Result<()> {
    let mut written = 0;
    while actor.turn().await {
        let (key, old) = (CHAIN[written % CHAIN.len()], (written / CHAIN.len()) as i64);
        // The condition makes it safe to repeat a write whose outcome is unknown.
        let transaction = match old {
            0 => Transaction::new().if_absent(key),
            _ => Transaction::new().if_value(key, bytes_of(old)),
        };
        let transaction = transaction.put(key, bytes_of(old + 1));
        written += usize::from(transact(&mut actor, key, transaction).await?);
    }
    Ok(())
}

/// Returns `false` after an error.
async fn transact(actor: &mut Actor, name: &str, transaction: Transaction) -> Result<bool> {
    let level = actor.random_level();
    actor.begin(level, MicroOp::Write { key: name.to_owned(), value: actor.unique_value() })?;
    let result = actor.at(level).transact(transaction).await;
    actor.end(result.as_ref().err(), &[])?;
    Ok(result.is_ok())
}

/// Reads keys at one moment, and records their values if one exists. Returns `None` after an error.
async fn read_keys(
    actor: &mut Actor,
    name: &str,
    keys: &[String],
    record: fn(Read) -> Record,
) -> Result<Option<Vec<Option<Entry>>>> {
    let level = actor.random_level();
    actor.begin(level, read(name, Value::Absent))?;
    let entries = match actor.at(level).get_many(keys).await {
        Ok(answer) => answer.value,
        Err(error) => return actor.end(Some(&error), &[]).map(|()| None),
    };
    let values = entries.iter().map(balance).collect::<Result<_>>()?;
    let read = Read { name: name.to_owned(), level: checked(level), at: actor.now(), values };
    let exists = entries.iter().any(Option::is_some);
    actor.end(None, exists.then(|| record(read)).as_slice())?;
    Ok(Some(entries))
}

fn balance(entry: &Option<Entry>) -> Result<i64> {
    entry.as_ref().map_or(Ok(0), number_of)
}
