//! Transfers and orders on Latitude and on etcd. Balances and the stock start at zero, and can be negative.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use latitude_client::{Commit, Keyspace, Operation, Transaction, Tx, TypedValue};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::connection::Connection;
use crate::peer::Etcd;

/// The bound of the stock, which no run reaches.
const STOCK_MIN: i64 = -1_000_000_000;

/// One client.
pub(super) struct Shop<'a> {
    pub(super) connection: &'a Connection,
    /// Latitude's keyspace of the accounts or of the stock.
    pub(super) keyspace: &'static str,
    pub(super) rng: SmallRng,
}

impl Shop<'_> {
    /// Moves 1 from the first account to the second. Returns the number of attempts.
    pub(super) async fn transfer(&mut self, accounts: &[String; 2]) -> Result<u32> {
        match self.connection {
            Connection::Latitude(handle) => {
                let (keyspace, mut runs) = (handle.client().keyspace(self.keyspace), 0);
                let function = |tx| {
                    runs += 1;
                    transfer(tx, &keyspace, accounts)
                };
                handle.try_transaction(function).await?;
                Ok(runs)
            }
            peer => add(peer.etcd(), accounts, &[-1, 1], None, &mut self.rng).await,
        }
    }

    /// Stores an order, and takes 1 from the stock of an item. Returns the number of attempts.
    pub(super) async fn order(&mut self, order: String, item: String) -> Result<u32> {
        match self.connection {
            Connection::Latitude(orders) => {
                let take = Operation::add_within(&item, -1, Some(STOCK_MIN), None);
                let commit = Commit::new()
                    .on(orders, Transaction::new().put(order, item))
                    .on(&orders.client().keyspace(self.keyspace), Transaction::new().write(take));
                let answer = orders.commit(commit).await?;
                ensure!(answer.value.is_applied(), "an order failed: {:?}", answer.value);
                Ok(answer.attempts)
            }
            peer => {
                let put = Some((order, item.clone()));
                add(peer.etcd(), &[item], &[-1], put, &mut self.rng).await
            }
        }
    }

    /// The sum of some accounts or stocks.
    pub(super) async fn total(&self, keys: &[String]) -> Result<i64> {
        match self.connection {
            Connection::Latitude(handle) => {
                let states = handle.client().keyspace(self.keyspace).get_states(keys).await?.value;
                states.iter().map(|state| balance(&state.held.value)).sum()
            }
            peer => peer.etcd().get_many(keys).await?.iter().map(|(value, _)| number(value)).sum(),
        }
    }
}

async fn transfer(tx: Tx, keyspace: &Keyspace, accounts: &[String; 2]) -> Result<()> {
    let values = tx.get_many(keyspace, accounts).await?;
    for ((account, value), amount) in accounts.iter().zip(values).zip([-1, 1]) {
        tx.put(keyspace, account, (balance(&value)? + amount).to_string());
    }
    Ok(())
}

/// Adds an amount to each key of etcd, together with `put`. After a conflict, it pauses as Latitude's SDK does.
async fn add(
    etcd: &Etcd,
    keys: &[String],
    amounts: &[i64],
    put: Option<(String, String)>,
    rng: &mut SmallRng,
) -> Result<u32> {
    let mut attempts: u32 = 1;
    loop {
        let (mut unchanged, mut puts) = (Vec::new(), Vec::from_iter(put.clone()));
        let rows = etcd.get_many(keys).await?;
        for ((key, amount), (value, revision)) in keys.iter().zip(amounts).zip(rows) {
            unchanged.push((key.clone(), revision));
            puts.push((key.clone(), (number(&value)? + amount).to_string()));
        }
        if etcd.commit(unchanged, puts).await? {
            return Ok(attempts);
        }
        let pause = Duration::from_millis(2u64.saturating_pow(attempts).min(500));
        sleep(pause.mul_f64(rng.random_range(0.5..1.0))).await;
        attempts += 1;
    }
}

fn balance(value: &TypedValue) -> Result<i64> {
    match value {
        TypedValue::Register(bytes) => number(bytes.as_deref().unwrap_or_default()),
        TypedValue::Counter(sum) => Ok(*sum),
        other => bail!("a {} is no balance", other.type_name()),
    }
}

fn number(text: &[u8]) -> Result<i64> {
    Ok(if text.is_empty() { 0 } else { String::from_utf8_lossy(text).parse()? })
}
