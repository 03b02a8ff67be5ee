//! The clients of the workload. An *order* is a transaction that adds 1 to [`SOLD`], [`SALE`] and [`PAID`].

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use latitude_client::wire::command::Operation as Wire;
use latitude_client::{
    Commit, Event, Keyspace, Level, Operation, Scan, Session, Timestamp, Transaction, wire,
};
use tokio::time::sleep;

use super::judge::Property;
use super::{NODES, Run};
use crate::directed::script::{SECOND, command, get};
use crate::directed::transaction_workloads::balance;
use crate::directed::transactions::{add, commit};

/// Counters in two ranges, which are equal at every moment.
pub(super) const SOLD: &str = "a";
pub(super) const PAID: &str = "x";
/// A counter with a TTL that transactions write.
pub(super) const SALE: &str = "b";
/// A counter with a TTL that transactions only check or scan.
pub(super) const PERMIT: &str = "c";
/// A register with a TTL, and its keyspace.
const TOKEN: &str = "token";
const REGISTERS: &str = "default";

const TIMEOUT: Duration = Duration::from_secs(4);
/// The two seconds of contract 1.6 rule 2, and the time until a reader sees the removal.
const LATE_MAX: Duration = Duration::from_millis(2_500);
/// The id of an HTTP write with a chosen key is this old.
const CLOCK_LAG_MS: u64 = 60_000;

impl Run<'_> {
    fn counters(&self, level: Level) -> Keyspace {
        self.script.at(level).with_timeout(TIMEOUT)
    }

    fn registers(&self, level: Level) -> Keyspace {
        let registers = self.script.host.client.keyspace(REGISTERS);
        registers.with_level(level).without_session().with_timeout(TIMEOUT)
    }

    pub(super) async fn prepare(&self) -> Result<()> {
        for key in [SOLD, PAID, PERMIT] {
            self.script.strict().add(key, 0).await?;
        }
        // A new leader expires nothing for 5 s.
        sleep(3 * SECOND).await;
        Ok(())
    }

    /// Repeats a request until it succeeds.
    async fn succeed<T>(
        &self,
        client: &str,
        request: impl AsyncFn() -> latitude_client::Result<T>,
    ) -> T {
        self.judge.progress(client);
        loop {
            match Box::pin(request()).await {
                Ok(reply) => return reply,
                Err(_) => self.pause(50).await,
            }
        }
    }

    async fn count_order<T>(
        &self,
        order: impl Future<Output = latitude_client::Result<T>>,
    ) -> latitude_client::Result<T> {
        self.possible_orders.update(|count| count + 1);
        let result = order.await;
        match &result {
            Ok(_) => self.committed_orders.update(|count| count + 1),
            Err(error) if error.may_have_applied() => {}
            Err(_) => self.possible_orders.update(|count| count - 1),
        }
        result
    }

    pub(super) async fn order(&self) -> Result<()> {
        let counters = self.counters(Level::Strict);
        let adds = [SOLD, SALE, PAID].map(|key| Operation::add(key, 1));
        let part = adds.into_iter().fold(Transaction::new(), Transaction::write);
        let order = Commit::new().on(&counters, part);
        loop {
            let send = async || self.count_order(Box::pin(counters.commit(order.clone()))).await;
            self.succeed("orders", send).await;
        }
    }

    pub(super) async fn order_with_slow_clock(&self, client: u32) -> Result<()> {
        let send = self.script.host.connect(client % NODES + 1)?;
        let order = async || {
            let id = wire::OperationId {
                birth: Timestamp::from_unix_ms(self.script.host.unix_ms() - CLOCK_LAG_MS).0,
                client: self.below(u32::MAX).to_be_bytes().repeat(4).into(),
                sequence: 1,
                answered_below: 1,
            };
            let order = commit([SOLD, SALE, PAID].map(|key| add(key, 1)).into());
            let timeout_ms = TIMEOUT.as_millis() as u32;
            self.count_order(send(wire::Command { id: Some(id), timeout_ms, ..order })).await
        };
        loop {
            self.succeed(&format!("slow clock {client}"), &order).await;
        }
    }

    /// The shared locks of several such clients overlap.
    pub(super) async fn check_permit(&self, client: u32) -> Result<()> {
        let (counters, name) = (self.counters(Level::Strict), format!("visitor {client}"));
        let part = Transaction::new().if_exists(PERMIT).write(Operation::add(&name, 1));
        let visit = Commit::new().on(&counters, part);
        self.pause(300).await;
        loop {
            self.succeed(&name, async || counters.commit(visit.clone()).await).await;
            self.pause(30).await;
        }
    }

    /// The span locks of several such clients overlap. The split at [`PERMIT`] divides them.
    pub(super) async fn scan_permits(&self, client: u32) -> Result<()> {
        let (counters, name) = (&self.counters(Level::Strict), &format!("scanner {client}"));
        let visit = async || {
            let transaction = counters.transaction(|tx| async move {
                let permits = tx.scan(counters, Scan::span(SALE, "d").after(SALE)).await?;
                tx.add(counters, name, permits.len() as i64);
                Ok(())
            });
            Box::pin(transaction).await
        };
        self.pause(300).await;
        loop {
            self.succeed(name, &visit).await;
            self.pause(30).await;
        }
    }

    /// Sends log writes that take no lock.
    pub(super) async fn touch(&self) -> Result<()> {
        let counters = self.counters(Level::Strict);
        loop {
            self.succeed("touches", async || counters.touch(SOLD, 3_600 * SECOND).await).await;
            self.pause(1_000).await;
        }
    }

    /// The strict read of the session needs the fold of its write.
    pub(super) async fn write_causally(&self) -> Result<()> {
        let causal = self.counters(Level::Causal).with_session(Session::new());
        let strict = causal.clone().with_level(Level::Strict);
        loop {
            let key = [SOLD, PAID][self.below(2) as usize];
            self.succeed("folds", async || causal.add(key, 0).await).await;
            self.succeed("folds", async || strict.counter(key).await).await;
            self.pause(500).await;
        }
    }

    pub(super) async fn read_totals(&self) -> Result<()> {
        loop {
            let level = [Level::Strict, Level::Sequential][self.below(2) as usize];
            let sums = self.succeed("reads", async || totals(self.counters(level)).await).await;
            self.check_equal(sums, &format!("a {level:?} read"));
            self.pause(1_000).await;
        }
    }

    /// The span has locked, due and unfolded keys.
    pub(super) async fn scan_totals(&self) -> Result<()> {
        loop {
            let level = [Level::Strict, Level::Sequential][self.below(2) as usize];
            let scan = async || self.counters(level).scan_entries(Scan::all().snapshot()).await;
            let entries = self.succeed("snapshots", scan).await.value.entries;
            let sum = |key: &str| entries.iter().find(|entry| entry.key == key).map(balance);
            self.check_equal([SOLD, PAID].map(sum), &format!("a {level:?} snapshot"));
            self.pause(1_000).await;
        }
    }

    fn check_equal(&self, [sold, paid]: [Option<i64>; 2], reader: &str) {
        if sold.is_none() || sold != paid {
            let example = format!("{reader} has {sold:?} sold and {paid:?} paid");
            self.judge.violated(Property::TransactionsAreAtomic, example);
        }
    }

    /// Checks that each acknowledged order counts once, and no aborted one.
    pub(super) async fn check_orders(&self) -> Result<()> {
        let sums = totals(self.script.strict()).await.context("the last read")?;
        self.check_equal(sums, "the last read");
        let orders = self.committed_orders.get()..=self.possible_orders.get();
        if !sums[0].is_some_and(|sold| orders.contains(&sold)) {
            let example = format!("{sums:?} after {orders:?} orders");
            self.judge.violated(Property::TransactionsAreAtomic, example);
        }
        Ok(())
    }

    /// Watches the counters as a backup does, and checks every moment that a restore could choose.
    pub(super) async fn back_up(&self) -> Result<()> {
        self.judge.progress("backups");
        let mut watch =
            self.script.at(Level::Sequential).watch("").with_barrier().initial().await?;
        let mut history = BTreeMap::<Bytes, BTreeMap<Timestamp, i64>>::new();
        let mut from = Timestamp::ZERO;
        loop {
            let changes = watch.next().await.context("the watch of the backup")?;
            from = from.max(changes.merged_to.unwrap_or_default());
            for event in changes.events {
                if let Event::Put { entry, .. } = event {
                    let states = history.entry(entry.key.clone()).or_default();
                    states.insert(entry.changed, balance(&entry));
                }
            }
            let Some(to) = changes.complete_to else { continue };
            let times = history.values().flat_map(BTreeMap::keys).copied().chain([to]);
            for moment in times.filter(|time| (from..=to).contains(time)) {
                let restored =
                    |key: &str| Some(*history.get(key.as_bytes())?.range(..=moment).next_back()?.1);
                self.check_equal([SOLD, PAID].map(restored), &format!("a restore of {moment}"));
                self.judge.progress("backups");
            }
            from = from.max(to.next());
            self.pause(1_000).await;
            watch.start_barrier();
        }
    }

    /// Gives a counter a TTL whenever it has none, and measures the delay of its removal. Causal requests pass the
    /// locks, and show a due counter.
    pub(super) async fn expire(&self, key: &str) -> Result<()> {
        let causal = self.counters(Level::Causal).with_session(Session::new());
        let (expiring, client) = (causal.clone().with_ttl(2 * SECOND), format!("TTLs of {key}"));
        loop {
            let entry = self.succeed(&client, async || causal.get_entry(key).await).await.value;
            let Some(expiry) = entry.and_then(|entry| entry.expiry) else {
                self.succeed(&client, async || expiring.add(key, 1).await).await;
                continue;
            };
            let now = UNIX_EPOCH + Duration::from_millis(self.script.host.unix_ms());
            let late = now.duration_since(expiry.at).unwrap_or_default();
            if late.min(self.judge.calm_for()) > LATE_MAX {
                let example = format!("{key} is {late:?} late at {:?}", self.script.host.now());
                self.judge.violated(Property::DueKeysExpire, example);
            }
            sleep(SECOND / 4).await;
        }
    }

    /// Reads a due register by each strict path, while another request replaces or touches it.
    pub(super) async fn race_with_expiry(&self) -> Result<()> {
        let host = &self.script.host;
        let nodes = (1..=NODES).map(|node| host.connect(node)).collect::<Result<Vec<_>, _>>()?;
        let expiring = self.registers(Level::Strict).with_ttl(Duration::from_millis(1));
        loop {
            self.succeed("tokens", async || expiring.put(TOKEN, "old").await).await;
            let (send, path) = (&nodes[self.below(NODES) as usize], self.read_of_token());
            let read = command(Level::Strict, path.clone());
            let read = Box::pin(send(wire::Command { keyspace: REGISTERS.into(), ..read }));
            let began_ms = host.unix_ms();
            let (reply, ()) = futures::join!(read, Box::pin(self.refresh_token()));
            let Ok(reply) = reply else { continue };
            if expiry_in(reply)?.is_some_and(|expiry| expiry.at_unix_ms < began_ms) {
                let example = format!("{path:?}, at {:?}", host.now());
                self.judge.violated(Property::StrictReadsOmitDueRegisters, example);
            }
        }
    }

    fn read_of_token(&self) -> Wire {
        match self.below(9) {
            0 => get(TOKEN),
            1 => Wire::Scan(wire::Scan { keys_only: self.below(2) == 0, ..Default::default() }),
            2 => {
                Wire::Query(wire::Query { scan: Some(wire::Scan::default()), ..Default::default() })
            }
            3 => Wire::Scan(wire::Scan { full_page: true, ..Default::default() }),
            4 => Wire::Scan(wire::Scan { snapshot: true, ..Default::default() }),
            5 => Wire::Scan(wire::Scan { report_marks: true, ..Default::default() }),
            _ => Wire::GetMany(wire::GetMany { keys: vec![TOKEN.into(), "other".into()] }),
        }
    }

    async fn refresh_token(&self) {
        self.pause(100).await;
        let registers = self.registers([Level::Strict, Level::Causal][self.below(2) as usize]);
        match self.below(6) {
            0 => drop(registers.touch(TOKEN, SECOND).await),
            1 => {
                let login = Commit::new()
                    .on(&registers, Transaction::new().put(TOKEN, "new"))
                    .on(&self.counters(Level::Strict), Transaction::new().if_exists(PERMIT));
                drop(registers.commit(login).await);
            }
            _ => drop(registers.put(TOKEN, "new").await),
        }
    }
}

async fn totals(counters: Keyspace) -> latitude_client::Result<[Option<i64>; 2]> {
    let entries = counters.get_many([SOLD, PAID]).await?.value;
    Ok([0, 1].map(|index| entries[index].as_ref().map(balance)))
}

/// The expiry of the first key in the reply to a read.
fn expiry_in(reply: wire::Reply) -> Result<Option<wire::Expiry>> {
    Ok(match reply.result {
        Some(wire::reply::Result::Get(got)) => got.expiry,
        Some(wire::reply::Result::GetMany(many)) => many.results[0].expiry,
        Some(wire::reply::Result::Scan(page)) => page.rows.first().and_then(|row| row.expiry),
        other => bail!("{other:?} is not the result of a read"),
    })
}
