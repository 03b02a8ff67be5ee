//! Guests race for rooms, and auditors sum up a bank at one moment, during kills, cuts, splits and moves.
//!
//! Each region has a *desk* in a range of its own. A guest scans a room's bookings at all desks, and books at its own
//! desk if there is none. No two guests write the same key, so only the spans keep them apart.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use latitude_client::wire::{CreateKeyspaceRequest, ValueType};
use latitude_client::{
    Client, Commit, Entry, EntryValue, Keyspace, Level, NodeId, Operation, RangeId, Reason, Scan,
    Transaction, TypedValue, key,
};
use latitude_testbed::{AP, EU, RoundTrips, US};
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{Fixture, eventually, regions};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

/// The faults repeat until this many races have ended. By default, each fault happens once.
const RACES_VAR: &str = "LATITUDE_RACES";
const RACES_AT_ONCE: usize = 4;
const ROOMS: &str = "rooms";
const BANK: &str = "bank";
const ACCOUNTS: usize = 1_000;
const BANK_RANGES: usize = 12;
const BALANCE: i64 = 100;
/// Short enough that a client in an isolated region abandons its transaction.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

struct Run<'a> {
    fixture: &'a Fixture,
    /// One in each region.
    clients: [Client; 3],
    random: RefCell<SmallRng>,
    next_room: Cell<usize>,
    /// The key of each room's booking, according to its guests.
    winners: RefCell<BTreeMap<usize, Bytes>>,
    transfers: Cell<usize>,
    snapshots: Cell<usize>,
    functions: Cell<usize>,
    is_over: Cell<bool>,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_room_has_one_winner_and_a_snapshot_has_the_exact_total() -> Result<()> {
    let races = std::env::var(RACES_VAR).map_or(Ok(1), |text| text.parse()).context(RACES_VAR)?;
    let near = Duration::from_millis(4);
    let links = RoundTrips::default().with(EU, US, near).with(US, AP, near).with(EU, AP, near);
    let flags = ["--round-trip-max", "20ms", "--rebalance", "false"];
    let fixture = Fixture::start("scan-faults", |cluster| {
        cluster.nodes_in(&[EU, US, AP, AP]).wan(links).flags(flags)
    });
    let fixture = fixture.await?;
    let run = Run {
        fixture: &fixture,
        clients: regions().map(|region| fixture.client(region)),
        random: SmallRng::seed_from_u64(1).into(),
        next_room: 0.into(),
        winners: RefCell::default(),
        transfers: 0.into(),
        snapshots: 0.into(),
        functions: 0.into(),
        is_over: false.into(),
    };
    Box::pin(run.prepare()).await?;
    let phases = async {
        Box::pin(run.every_snapshot_succeeds()).await.context("without faults")?;
        tokio::try_join!(
            try_join_all((0..RACES_AT_ONCE).map(|_| run.hold_races())),
            try_join_all(run.clients.iter().map(|client| run.audit(client))),
            try_join_all(run.clients.iter().map(|client| run.call_functions(client))),
            Box::pin(run.inject_faults(races)),
        )
    };
    tokio::try_join!(phases, try_join_all(run.clients.iter().map(|client| run.transfer(client))))?;
    Box::pin(run.only_the_winners_are_stored()).await?;
    eprintln!("races, transfers, snapshots and functions: {:?}", run.counts());
    fixture.passed();
    Ok(())
}

impl Run<'_> {
    fn below(&self, end: usize) -> usize {
        self.random.borrow_mut().random_range(0..end)
    }

    fn counts(&self) -> [usize; 4] {
        [
            self.winners.borrow().len(),
            self.transfers.get(),
            self.snapshots.get(),
            self.functions.get(),
        ]
    }

    async fn prepare(&self) -> Result<()> {
        let bounds = (1..BANK_RANGES).map(|range| key!(range * ACCOUNTS / BANK_RANGES));
        for (name, value_type, split_at) in [
            (ROOMS, ValueType::Register, vec![Bytes::from(EU), Bytes::from(US)]),
            (BANK, ValueType::Counter, bounds.map(Bytes::from).collect()),
        ] {
            let (name, r#type) = (name.into(), value_type as i32);
            let request = CreateKeyspaceRequest { name, r#type, split_at, ..Default::default() };
            self.clients[0].admin().create_keyspace(request).await?;
        }
        let bank = strict(&self.clients[0], BANK);
        add_all(&bank, (0..ACCOUNTS).map(|account| (account, BALANCE))).await?;
        // Afterwards, no sequential read finds an empty bank.
        self.fixture.target().replicas_equal(BANK, TIMEOUT).await?;
        Ok(())
    }

    async fn transfer(&self, client: &Client) -> Result<()> {
        let bank = strict(client, BANK).with_timeout(REQUEST_TIMEOUT);
        while !self.is_over.get() {
            let (from, amount) = (self.below(ACCOUNTS), 1 + self.below(50) as i64);
            let to = (from + 1 + self.below(ACCOUNTS - 1)) % ACCOUNTS;
            if add_all(&bank, [(from, -amount), (to, amount)]).await.is_ok() {
                self.transfers.update(|count| count + 1);
            }
            sleep(Duration::from_millis(self.below(40) as u64)).await;
        }
        Ok(())
    }

    /// A plain strict scan of 1,000 rows fits one page. It is a snapshot too, unless its assembly takes seconds.
    async fn every_snapshot_succeeds(&self) -> Result<()> {
        let mut full_pages = 0;
        for client in self.clients.iter().cycle().take(9) {
            let bank = strict(client, BANK);
            self.check_total(&bank.scan_entries(Scan::all().snapshot()).await?.value.entries)?;
            let plain = bank.scan_entries(Scan::all()).await?.value;
            if plain.snapshot {
                self.check_total(&plain.entries).context("a plain scan")?;
                full_pages += 1;
            }
        }
        ensure!(full_pages >= 5, "only {full_pages} of 9 plain scans are snapshots");
        ensure!(self.transfers.get() > 0, "no transfer has committed beside the snapshots");
        Ok(())
    }

    async fn audit(&self, client: &Client) -> Result<()> {
        while !self.is_over.get() {
            let level = [Level::Strict, Level::Sequential][self.below(2)];
            let bank = client.keyspace(BANK).with_level(level).with_timeout(REQUEST_TIMEOUT);
            let scan = if self.below(2) == 0 { Scan::all() } else { Scan::all().reverse() };
            if let Ok(page) = bank.scan_entries(scan.snapshot()).await {
                self.check_total(&page.value.entries).with_context(|| format!("at {level:?}"))?;
                self.snapshots.update(|count| count + 1);
            }
            sleep(Duration::from_millis(self.below(600) as u64)).await;
        }
        Ok(())
    }

    /// A function needs a request for each range, and may run several times, so it gets a longer timeout.
    async fn call_functions(&self, client: &Client) -> Result<()> {
        while !self.is_over.get() {
            let level = [Level::Strict, Level::Sequential][self.below(2)];
            let bank = client.keyspace(BANK).with_level(level).with_timeout(4 * REQUEST_TIMEOUT);
            Box::pin(self.audit_in_function(&bank))
                .await
                .with_context(|| format!("a function at {level:?}"))?;
            sleep(Duration::from_millis(self.below(600) as u64)).await;
        }
        Ok(())
    }

    /// Reads the bank with two scans of one reading function.
    async fn audit_in_function(&self, bank: &Keyspace) -> Result<()> {
        let middle = 1 + self.below(ACCOUNTS - 1);
        let function = bank.read(|view| async move {
            let mut accounts = Vec::new();
            for (start, end) in [(middle, ACCOUNTS), (0, middle)] {
                accounts.extend(view.scan(bank, Scan::span(key!(start), key!(end))).await?);
            }
            Ok(accounts)
        });
        match Box::pin(function).await {
            Ok(accounts) => {
                self.check_total(&accounts)?;
                self.functions.update(|count| count + 1);
            }
            Err(error) => {
                ensure!(error.reason != Reason::Conflict, "{error}");
                eprintln!("a function has failed: {error}");
            }
        }
        Ok(())
    }

    fn check_total(&self, accounts: &[Entry]) -> Result<()> {
        let balances = accounts.iter().map(|account| match account.value {
            EntryValue::Typed(TypedValue::Counter(balance)) => Some(balance),
            _ => None,
        });
        let (count, total) = (accounts.len(), balances.sum::<Option<i64>>());
        let is_exact = count == ACCOUNTS && total == Some(BALANCE * ACCOUNTS as i64);
        ensure!(is_exact, "a snapshot has {count} accounts with a total of {total:?}");
        Ok(())
    }

    async fn hold_races(&self) -> Result<()> {
        while !self.is_over.get() {
            let room = self.next_room.replace(self.next_room.get() + 1);
            let race = async || {
                let guests = self.clients.iter().zip(regions());
                let results = join_all(guests.map(|(client, desk)| book(client, desk, room))).await;
                ensure!(results.iter().any(Result::is_ok), "room {room}: {results:?}");
                Ok(results.into_iter().flatten().flatten().collect::<Vec<_>>())
            };
            let mut bookings = eventually("a guest learns the winner", race).await?;
            bookings.dedup();
            ensure!(bookings.len() == 1, "room {room} has the winners {bookings:?}");
            self.winners.borrow_mut().insert(room, bookings.remove(0));
        }
        Ok(())
    }

    /// A guest that has timed out may have booked too.
    async fn only_the_winners_are_stored(&self) -> Result<()> {
        let rooms = strict(&self.clients[0], ROOMS);
        let rows = rooms.scan(Scan::all().limit(usize::MAX)).await?.value.rows;
        let stored: Vec<_> = rows.into_iter().map(|row| row.key).collect();
        let mut winners: Vec<_> = self.winners.borrow().values().cloned().collect();
        winners.sort();
        ensure!(stored == winners, "the bookings are {stored:?}, but the winners {winners:?}");
        Ok(())
    }

    async fn inject_faults(&self, races: usize) -> Result<()> {
        let cluster = self.fixture.cluster();
        let wan = cluster.wan().context("the cluster has no WAN links")?;
        let mut round = 0;
        while self.counts()[0] < races {
            self.all_make_progress("before the faults").await?;
            // The first bound divides the span of a race that is about to begin.
            let (desk, room) = (regions()[round % 3], self.next_room.get());
            self.split_and_move(ROOMS, &key!(desk, room, "a")).await?;
            self.split_and_move(BANK, &key!(self.below(ACCOUNTS))).await?;

            let node = cluster.node(round % cluster.nodes().len());
            node.kill9().await?;
            self.all_make_progress(&format!("while {} is dead", node.name())).await?;
            node.restart(TIMEOUT).await?;
            self.fixture.live().await?;
            self.all_make_progress("after the restart").await?;

            let region = [US, EU][round % 2];
            wan.isolate(region);
            self.all_make_progress(&format!("while {region} is cut off")).await?;
            wan.heal_all();
            self.fixture.live().await?;
            round += 1;
        }
        self.all_make_progress("after the faults").await?;
        eprintln!("rounds of faults: {round}");
        self.is_over.set(true);
        Ok(())
    }

    /// Waits for more successes of each kind than can be in flight now.
    async fn all_make_progress(&self, phase: &str) -> Result<()> {
        let wanted = self.counts().map(|count| count + RACES_AT_ONCE + 1);
        eventually(
            &format!("races, transfers, snapshots and functions succeed {phase}"),
            async || {
                let counts = self.counts();
                let is_reached = counts.iter().zip(&wanted).all(|(count, wanted)| count >= wanted);
                ensure!(is_reached, "{counts:?} of {wanted:?}");
                Ok(())
            },
        )
        .await
    }

    /// Starts a range at `key`, and moves one of its replicas to the node that has none.
    async fn split_and_move(&self, keyspace: &str, key: &str) -> Result<()> {
        let admin = self.clients[0].admin();
        let in_ap = [self.fixture.number(2).await?, self.fixture.number(3).await?];
        let change = eventually("a range splits and moves", async || {
            admin.split_range(keyspace, key).await?;
            let ranges = admin.ranges(keyspace).await?;
            let range = ranges.iter().find(|range| range.start == key).context("no new range")?;
            let holds = |node: &u32| range.replicas.iter().any(|replica| replica.node == *node);
            let from = in_ap.into_iter().find(holds).context("no replica is in ap")?;
            let to = (1..=4).find(|node| !holds(node)).context("every node has a replica")?;
            let range = RangeId(range.range_id);
            let moved = admin.move_replica(range, NodeId(from), NodeId(to), TIMEOUT).await?;
            ensure!(moved.done, "{}", moved.waits_for);
            Ok(())
        });
        Box::pin(change).await
    }
}

fn strict(client: &Client, keyspace: &str) -> Keyspace {
    client.keyspace(keyspace).with_level(Level::Strict)
}

/// Adds amounts to accounts in one transaction.
async fn add_all(bank: &Keyspace, amounts: impl IntoIterator<Item = (usize, i64)>) -> Result<()> {
    let adds = amounts.into_iter().map(|(account, amount)| Operation::add(key!(account), amount));
    let commit = Commit::new().on(bank, adds.fold(Transaction::new(), Transaction::write));
    Box::pin(bank.commit(commit)).await?;
    Ok(())
}

/// Books a room if it is free. Returns the keys of its bookings afterwards.
async fn book(client: &Client, own_desk: &str, room: usize) -> Result<Vec<Bytes>> {
    let rooms = &strict(client, ROOMS).with_timeout(REQUEST_TIMEOUT);
    let transaction = rooms.transaction(|tx| async move {
        let scans =
            regions().into_iter().map(|desk| tx.scan(rooms, Scan::prefix(key!(desk, room))));
        let entries = try_join_all(scans).await?;
        let mut bookings: Vec<_> = entries.into_iter().flatten().map(|entry| entry.key).collect();
        if bookings.is_empty() {
            bookings.push(key!(own_desk, room, "guest").into());
            tx.put(rooms, &bookings[0], "booked");
        }
        Ok(bookings)
    });
    Ok(Box::pin(transaction).await?)
}
