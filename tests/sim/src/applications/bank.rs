//! Banks, each in one group, and chains of writes over several ranges. [`latitude_checker::bank`] explains both.

use std::cell::RefCell;

use anyhow::{Result, ensure};
use latitude_checker::bank::{self, Read};
use latitude_checker::reading::{Call, check_calls};
use latitude_client::{Entry, Level, Reason, Session, Transaction};
use rand::RngExt;

use super::{Actor, CLIENTS, checked_level, number, verdict};
use crate::cluster::ClientHost;
use crate::violation::Check;

pub(super) const KEYSPACE: &str = "bank";
const BANKS: usize = 4;
const ACCOUNTS: [&str; 3] = ["a", "b", "c"];
/// The first balance of each account.
const BALANCE: i64 = 100;

/// The reads of all clients.
#[derive(Default)]
pub(super) struct Bank {
    balances: RefCell<Vec<Read>>,
    chains: RefCell<Vec<Read>>,
    calls: RefCell<Vec<Call>>,
}

fn accounts(bank: usize) -> [String; 3] {
    ACCOUNTS.map(|account| format!("{bank}/{account}"))
}

/// The keys of a client's chain: one in each group.
fn links(client: u64) -> Vec<String> {
    (0..BANKS).map(|group| format!("{group}/chain-{client}")).collect()
}

pub(super) async fn open_accounts(host: &ClientHost) -> Result<()> {
    for bank in 0..BANKS {
        let open = |all: Transaction, account| all.put(account, BALANCE.to_string());
        let open = accounts(bank).into_iter().fold(Transaction::new(), open);
        ensure!(host.client.keyspace(KEYSPACE).transact(open).await?.value.is_applied());
    }
    Ok(())
}

/// Reads keys at one moment. `None` if the read fails.
async fn read(
    actor: &mut Actor<'_>,
    name: String,
    keys: &[String],
) -> Result<Option<(Read, Vec<Option<Entry>>)>> {
    let level = actor.one_of(&[Level::Strict, Level::Sequential]);
    let Ok(read) = actor.keyspace(KEYSPACE, level).get_many(keys).await else { return Ok(None) };
    let value = |entry: &Option<Entry>| {
        entry.as_ref().and_then(Entry::bytes).map_or(Ok(0), |bytes| number(bytes))
    };
    let values = read.value.iter().map(value).collect::<Result<_>>()?;
    Ok(Some((Read { name, level: checked_level(level), at: actor.host.now(), values }, read.value)))
}

impl Bank {
    /// Reads all banks, and moves money within one of them if its two accounts are unchanged.
    pub(super) async fn transfer(&self, mut actor: Actor<'_>) -> Result<()> {
        let keys: Vec<_> = (0..BANKS).flat_map(accounts).collect();
        while actor.goes_on().await {
            let Some((all, entries)) = read(&mut actor, String::new(), &keys).await? else {
                continue;
            };
            for (bank, values) in all.values.chunks(ACCOUNTS.len()).enumerate() {
                let (name, values) = (format!("bank {bank}"), values.to_vec());
                self.balances.borrow_mut().push(Read { name, values, ..all.clone() });
            }
            let from = actor.random.random_range(0..keys.len());
            let to = from - from % ACCOUNTS.len() + (from + 1) % ACCOUNTS.len();
            let amount = actor.random.random_range(0..=all.values[from].max(0));
            let transfer = Transaction::new()
                .if_unchanged(&keys[from], entries[from].as_ref())
                .if_value(&keys[to], all.values[to].to_string())
                .put(&keys[from], (all.values[from] - amount).to_string())
                .put(&keys[to], (all.values[to] + amount).to_string());
            // The sum is constant after any outcome.
            drop(actor.keyspace(KEYSPACE, Level::Strict).transact(transfer).await);
        }
        Ok(())
    }

    /// Extends the client's own chain by one write at a time, and reads the chains of all clients.
    pub(super) async fn chain(&self, mut actor: Actor<'_>) -> Result<()> {
        let (own, mut written) = (links(actor.client), 0);
        let writer = actor.keyspace(KEYSPACE, Level::Strict).with_session(Session::new());
        while actor.goes_on().await {
            // The condition keeps a late copy of a failed write from taking effect in a later round.
            let (key, round) = (&own[written % BANKS], written / BANKS);
            let next = match round {
                0 => Transaction::new().if_absent(key),
                _ => Transaction::new().if_value(key, round.to_string()),
            };
            // If the condition fails, an earlier copy was applied.
            if writer.transact(next.put(key, (round + 1).to_string())).await.is_ok() {
                written += 1;
            }
            let client = actor.random.random_range(0..u64::from(CLIENTS));
            if actor.random.random_ratio(1, 4) {
                Box::pin(self.read_in_function(&mut actor, client)).await?;
                continue;
            }
            let read = read(&mut actor, format!("chain {client}"), &links(client)).await?;
            self.chains.borrow_mut().extend(read.map(|(read, _)| read));
        }
        Ok(())
    }

    /// Reads a bank and a client's chain in one reading function, with a request for each key.
    async fn read_in_function(&self, actor: &mut Actor<'_>, client: u64) -> Result<()> {
        let level = actor.one_of(&[Level::Strict, Level::Sequential]);
        let bank = actor.random.random_range(0..BANKS);
        let (keyspace, keys) =
            (&actor.keyspace(KEYSPACE, level), &[accounts(bank).to_vec(), links(client)].concat());
        let function = keyspace.read(|view| async move {
            let mut values = Vec::new();
            for key in keys {
                values.push(view.get(keyspace, key).await?);
            }
            Ok(values)
        });
        let result = Box::pin(function).await;
        self.calls.borrow_mut().push(match result.as_ref().map_err(|error| error.reason) {
            Ok(_) => Call::Served,
            Err(Reason::Conflict) => Call::Conflict,
            Err(_) => Call::Failed,
        });
        let Ok(values) = result else { return Ok(()) };
        let values = values.iter().map(|value| value.as_deref().map_or(Ok(0), number));
        let mut balances = values.collect::<Result<Vec<_>>>()?;
        let chain = balances.split_off(ACCOUNTS.len());
        let read =
            |name, values| Read { name, level: checked_level(level), at: actor.host.now(), values };
        self.balances.borrow_mut().push(read(format!("bank {bank}"), balances));
        self.chains.borrow_mut().push(read(format!("chain {client}"), chain));
        Ok(())
    }

    pub(super) fn judge(&self) -> Result<()> {
        verdict(Check::Moments, check_calls(&self.calls.borrow()))?;
        verdict(
            Check::Moments,
            bank::check(&self.balances.borrow(), BALANCE * ACCOUNTS.len() as i64),
        )?;
        verdict(Check::Moments, bank::check_chains(&self.chains.borrow()))
    }
}
