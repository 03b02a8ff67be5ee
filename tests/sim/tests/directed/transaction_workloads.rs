//! A bank and appends to lists over many ranges, beside causal writers. Coordinators and leaders die after each step
//! of a transaction. One range loses its quorum. Ranges split and move while their keys are locked.

mod reading;
mod scans;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, try_join_all};
use latitude_checker::serializable::{Access, End, Transfer, Txn, check_appends, check_bank};
use latitude_client::{
    Commit, Entry, EntryValue, Event, Keyspace, Level, Operation, RangeId, Scan, Timestamp,
    Transaction, TypedValue, wire,
};
use latitude_range::Record;
use latitude_sim::Cluster;
use latitude_sim::cluster::Crash;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::script::{SECOND, Script, layout, play, split_at};
use crate::common::WITHIN;

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
const SPLITS: [&str; 3] = ["c", "e", "g"];
/// Ends the key beside a list that causal writers use.
const LOCAL_SUFFIX: &str = "/local";
const NODES: u32 = 4;
const CLIENTS: u64 = 3;
const BALANCE: i64 = 20;
const TOTAL: i64 = BALANCE * KEYS.len() as i64;
/// The longest time for which a key may stay locked while its ranges have quorums.
const LOCKED_MAX: Duration = Duration::from_secs(10);
/// A restarted node can count as unreachable for this long: 3 s for its clock, and 1 s until a peer reconnects.
const RETURN_MAX: Duration = Duration::from_secs(4);

/// The state that the clients of a run share.
struct Run<'a> {
    script: &'a Script,
    random: RefCell<SmallRng>,
    seed: u64,
    next_element: Cell<u64>,
    is_over: Cell<bool>,
}

/// How far a transaction over two ranges has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Progress {
    OneVote,
    BothVotes,
    OneFinish,
    BothFinishes,
}

/// The seeds of a test. `LATITUDE_TRANSACTION_SEEDS=n` runs n of them.
pub(super) fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("LATITUDE_TRANSACTION_SEEDS").map_or(1, |count| count.parse().unwrap())
}

impl<'a> Run<'a> {
    fn new(script: &'a Script, seed: u64) -> Self {
        eprintln!("seed {seed}");
        Self {
            script,
            seed,
            random: SmallRng::seed_from_u64(seed).into(),
            next_element: 0.into(),
            is_over: false.into(),
        }
    }

    fn below(&self, end: usize) -> usize {
        self.random.borrow_mut().random_range(0..end)
    }

    fn unique_element(&self) -> u64 {
        self.next_element.replace(self.next_element.get() + 1)
    }

    fn two_keys(&self) -> [usize; 2] {
        let first = self.below(KEYS.len());
        [first, (first + 1 + self.below(KEYS.len() - 1)) % KEYS.len()]
    }

    /// Pauses between two requests. Returns whether to go on.
    async fn goes_on(&self) -> bool {
        sleep(Duration::from_millis(self.below(300) as u64)).await;
        !self.is_over.get()
    }

    /// The timeout is short, so that clients leave transactions open.
    fn at(&self, level: Level) -> Keyspace {
        self.script.at(level).with_timeout(SECOND)
    }

    fn now(&self) -> u64 {
        self.script.host.now().as_micros() as u64
    }

    async fn commit(&self, part: Transaction) -> End {
        let keys = self.at(Level::Strict);
        match keys.commit(Commit::new().on(&keys, part)).await {
            Ok(answer) if answer.value.is_applied() => End::Committed,
            Err(error) if error.may_have_applied() => End::Unknown,
            _ => End::Aborted,
        }
    }

    /// Runs the clients under all faults, and waits until every transaction is settled.
    async fn under_faults(&self, clients: Vec<LocalBoxFuture<'_, Result<()>>>) -> Result<()> {
        let faults = async {
            Box::pin(self.inject_faults()).await?;
            self.is_over.set(true);
            anyhow::Ok(())
        };
        tokio::try_join!(try_join_all(clients), faults)?;
        self.unlocked_in_time("the end").await?;
        self.script.until("all records are deleted", |cluster| records(cluster).is_empty()).await
    }

    async fn inject_faults(&self) -> Result<()> {
        use Progress::{BothFinishes, BothVotes, OneFinish, OneVote};
        let script = self.script;
        // Two consecutive seeds kill both a coordinator and a leader after each step.
        let mut kills_coordinator = self.seed.is_multiple_of(2);
        for (progress, split) in
            [(OneVote, "b"), (BothVotes, "d"), (OneFinish, "f"), (BothFinishes, "h")]
        {
            let victim = self.crash_at(progress, kills_coordinator).await?;
            self.unlocked_in_time(&format!("the crash of n{victim} at {progress:?}")).await?;
            script.on(move |cluster| cluster.restart(victim)).await;
            sleep(SECOND).await;
            kills_coordinator = !kills_coordinator;
            self.until_locked(split).await?;
            script.split(split).await.context("split")?;
        }

        self.move_while_locked(KEYS[self.below(KEYS.len())]).await.context("move")?;

        let first = self.crash_at(BothVotes, false).await?;
        let second = first % NODES + 1;
        script.on(move |cluster| cluster.crash(second, Crash::PowerLost)).await;
        sleep(4 * SECOND).await;
        script.on(move |cluster| (cluster.restart(first), cluster.restart(second))).await;
        self.unlocked_in_time("the return of the quorums").await?;
        sleep(SECOND).await;
        Ok(())
    }

    async fn move_while_locked(&self, key: &'static str) -> Result<()> {
        let nodes = self.script.nodes_of(key).await?;
        let spare = (1..=NODES).find(|node| !nodes.contains(node)).context("no spare node")?;
        let deadline = self.script.host.now() + RETURN_MAX;
        loop {
            self.until_locked(key).await?;
            match self.script.place(key, [spare, nodes[1], nodes[2]]).await {
                // The spare node may have restarted just before.
                Err(error) if error.to_string().contains("is unreachable") => {
                    ensure!(self.script.host.now() < deadline, error);
                    sleep(SECOND / 10).await;
                }
                moved => return moved,
            }
        }
    }

    async fn until_locked(&self, key: &'static str) -> Result<()> {
        let locks = move |record: &Record| {
            record.writes.iter().any(|write| write.key.as_bytes() == key.as_bytes())
        };
        self.script
            .until("the key is locked", move |cluster| records(cluster).iter().any(locks))
            .await
    }

    /// Crashes the coordinator of the next transaction with this progress, or a leader on another node.
    async fn crash_at(&self, progress: Progress, kills_coordinator: bool) -> Result<u32> {
        let how = [Crash::Killed, Crash::PowerLost][self.below(2)];
        // Elections may have put all leaders on one node.
        let mut leaders = BTreeMap::new();
        let [_, follower, _] = self.script.nodes_of("h").await?;
        drop(self.script.lead("h", follower).await);
        for key in KEYS {
            leaders.insert(key.as_bytes(), self.script.range_of(key).await?.leader);
        }
        let crash = move |cluster: &mut Cluster| {
            let victim = with_progress(cluster, progress).into_iter().find_map(|record| {
                let coordinator = record.attempt.coordinator.0;
                let mut others = record
                    .attempt
                    .keys
                    .iter()
                    .filter_map(|(_, key)| leaders.get(&key.as_bytes()[..1]).copied());
                if kills_coordinator {
                    Some(coordinator)
                } else {
                    others.find(|node| *node != coordinator)
                }
            })?;
            cluster.crash(victim, how);
            Some(victim)
        };
        let deadline = self.script.host.now() + WITHIN;
        while self.script.host.now() < deadline {
            if let Some(victim) = self.script.on(crash.clone()).await {
                return Ok(victim);
            }
        }
        bail!("no transaction has reached {progress:?}")
    }

    /// Checks that the running nodes release the locks that they have now.
    async fn unlocked_in_time(&self, since: &str) -> Result<()> {
        let open = |cluster: &mut Cluster| -> BTreeSet<_> {
            let open = records(cluster).into_iter().filter(|record| record.committed.is_none());
            open.map(|record| record.id).collect()
        };
        let deadline = self.script.host.now() + LOCKED_MAX;
        // Followers apply the last votes, and restarted nodes open their stores.
        sleep(SECOND / 2).await;
        let mut left = self.script.on(open).await;
        while !left.is_empty() {
            ensure!(
                self.script.host.now() < deadline,
                "locked since {since}: {:?}",
                self.script.on(|cluster| records(cluster)).await
            );
            sleep(SECOND / 10).await;
            let now = self.script.on(open).await;
            left.retain(|id| now.contains(id));
        }
        Ok(())
    }
}

/// The records on all running nodes.
fn records(cluster: &Cluster) -> Vec<Record> {
    let records = cluster.nodes().into_iter().flat_map(|node| cluster.records(node));
    records.map(|(_, record)| record).collect()
}

/// A record of each transaction with this progress. A step counts once any replica has applied it.
fn with_progress(cluster: &Cluster, wanted: Progress) -> Vec<Record> {
    let mut transactions = BTreeMap::new();
    for (range, record) in cluster.nodes().into_iter().flat_map(|node| cluster.records(node)) {
        let finished_here = record.committed.map(|_| range);
        let (voted, finished, _) = transactions.entry(record.id).or_insert((
            BTreeSet::new(),
            BTreeSet::<RangeId>::new(),
            record,
        ));
        voted.insert(range);
        finished.extend(finished_here);
    }
    let matching = transactions.into_values().filter_map(|(voted, finished, record)| {
        let progress = match (voted.len(), finished.len()) {
            (1, 0) => Progress::OneVote,
            (_, 0) => Progress::BothVotes,
            (votes, finishes) if finishes < votes => Progress::OneFinish,
            _ => Progress::BothFinishes,
        };
        (progress == wanted).then_some(record)
    });
    matching.collect()
}

pub(super) fn balance(entry: &Entry) -> i64 {
    let EntryValue::Typed(TypedValue::Counter(sum)) = entry.value else { panic!("{entry:?}") };
    sum
}

async fn balances(accounts: Keyspace) -> Result<Vec<i64>> {
    Ok(accounts.get_many(KEYS).await?.value.iter().flatten().map(balance).collect())
}

/// Scans all accounts in one of the ways that give one moment. `None`: the page is not marked as a snapshot.
async fn scan_accounts(run: &Run<'_>) -> Result<Option<Vec<Entry>>> {
    let (level, scan) = match run.below(7) {
        0 | 1 => (Level::Strict, Scan::all()),
        2 | 3 => (Level::Strict, Scan::all().snapshot()),
        4 | 5 => (Level::Sequential, Scan::all().snapshot()),
        _ => {
            let accounts = &run.at(Level::Strict);
            let read =
                accounts.transaction(|tx| async move { tx.scan(accounts, Scan::all()).await });
            return Ok(Some(Box::pin(read).await?));
        }
    };
    let page = run.at(level).scan_entries(scan).await?.value;
    Ok(page.snapshot.then_some(page.entries))
}

/// Follows the accounts as a backup does. After each barrier, it checks the total at every new moment that a restore
/// could choose.
async fn check_restores(run: &Run<'_>) -> Result<()> {
    let mut watch = run.script.at(Level::Sequential).watch("").with_barrier().initial().await?;
    let mut history = BTreeMap::<Bytes, BTreeMap<Timestamp, i64>>::new();
    let (mut from, mut checked) = (Timestamp::ZERO, 0);
    while !run.is_over.get() {
        let changes = watch.next().await?;
        from = from.max(changes.merged_to.unwrap_or_default());
        for event in changes.events {
            let Event::Put { entry, .. } = event else { bail!("{event:?}") };
            history.entry(entry.key.clone()).or_default().insert(entry.changed, balance(&entry));
        }
        let Some(to) = changes.complete_to else { continue };
        let times = history.values().flat_map(BTreeMap::keys).copied().chain([to]);
        for moment in times.filter(|time| (from..=to).contains(time)) {
            let restored =
                history.values().filter_map(|states| states.range(..=moment).next_back());
            let restored: Vec<_> = restored.collect();
            let total: i64 = restored.iter().map(|(_, balance)| **balance).sum();
            ensure!(total == TOTAL, "a restore of {moment} in {from} to {to} has {restored:?}");
            checked += 1;
        }
        from = from.max(to);
        run.goes_on().await;
        watch.start_barrier();
    }
    ensure!(checked > 40, "only {checked} restores");
    Ok(())
}

async fn bank(run: &Run<'_>) -> Result<()> {
    for key in KEYS {
        run.script.strict().add(key, BALANCE).await?;
    }
    sleep(SECOND).await;
    let transfers = &RefCell::new(Vec::<Transfer>::new());
    let snapshots = &RefCell::new(Vec::<Vec<i64>>::new());
    let transfer = |_| async move {
        while run.goes_on().await {
            let ([from, to], amount) = (run.two_keys(), 1 + run.below(10) as i64);
            let part = Transaction::new()
                .write(Operation::add_within(KEYS[from], -amount, Some(0), None))
                .write(Operation::add(KEYS[to], amount));
            let end = run.commit(part).await;
            transfers.borrow_mut().push(Transfer { from, to, amount, end });
        }
        anyhow::Ok(())
    };
    let read = async {
        while run.goes_on().await {
            let read = balances(run.at([Level::Strict, Level::Sequential][run.below(2)])).await;
            snapshots.borrow_mut().extend(read);
        }
        anyhow::Ok(())
    };
    let scans = Cell::new(0);
    let scan = async {
        while run.goes_on().await {
            if let Ok(Some(entries)) = Box::pin(scan_accounts(run)).await {
                snapshots.borrow_mut().push(entries.iter().map(balance).collect());
                scans.update(|count| count + 1);
            }
        }
        anyhow::Ok(())
    };
    // These keep the total, but their folds meet the locks.
    let add_nothing = async {
        while run.goes_on().await {
            drop(run.at(Level::Causal).add(KEYS[run.below(KEYS.len())], 0).await);
        }
        anyhow::Ok(())
    };
    let mut clients = vec![
        read.boxed_local(),
        scan.boxed_local(),
        add_nothing.boxed_local(),
        check_restores(run).boxed_local(),
        reading::check_totals(run).boxed_local(),
    ];
    clients.extend((0..CLIENTS).map(transfer).map(FutureExt::boxed_local));
    run.under_faults(clients).await?;

    let last = balances(run.script.strict()).await?;
    let (transfers, snapshots) = (transfers.take(), snapshots.take());
    let committed =
        transfers.iter().filter(|transfer| matches!(transfer.end, End::Committed)).count();
    let (scans, reads) = (scans.get(), snapshots.len() - scans.get());
    ensure!(
        committed > 40 && reads > 20 && scans > 10,
        "{committed} transfers, {reads} reads, {scans} scans"
    );
    Ok(check_bank(&[BALANCE; KEYS.len()], &transfers, &snapshots, &last)?)
}

/// A list is a register with a number in each eight bytes.
fn list(entry: Option<&Entry>) -> &[u8] {
    entry.and_then(Entry::bytes).map_or(&[][..], |bytes| &bytes[..])
}

fn elements(entry: Option<&Entry>) -> Vec<u64> {
    list(entry).as_chunks::<8>().0.iter().copied().map(u64::from_be_bytes).collect()
}

/// Reads keys at strict, and appends an element to the first `appends` of them if none has changed.
async fn append(run: &Run<'_>, process: u64, keys: &[&str], appends: usize) -> Option<Txn> {
    let invoked = run.now();
    let entries = run.at(Level::Strict).get_many(keys).await.ok()?.value;
    let (mut part, mut steps) = (Transaction::new(), Vec::new());
    for (key, entry) in keys.iter().zip(&entries) {
        steps.push(Access::Read { key: key.to_string(), list: elements(entry.as_ref()) });
        part = part.if_unchanged(key, entry.as_ref());
    }
    let element = run.unique_element();
    for (key, entry) in keys.iter().zip(&entries).take(appends) {
        steps.push(Access::Append { key: key.to_string(), element });
        part = part.put(key, [list(entry.as_ref()), &element.to_be_bytes()].concat());
    }
    let end = if appends == 0 { End::Committed } else { run.commit(part).await };
    Some(Txn { process, invoked, completed: run.now(), end, steps })
}

async fn lists(run: &Run<'_>) -> Result<()> {
    let history = &RefCell::new(Vec::<Txn>::new());
    let client = |process| async move {
        while run.goes_on().await {
            // With one append, the other key has only a condition, as in a write skew.
            let keys = run.two_keys().map(|index| KEYS[index]);
            let done = append(run, process, &keys, [0, 1, 1, 2, 2][run.below(5)]).await;
            history.borrow_mut().extend(done);
        }
        anyhow::Ok(())
    };
    let scanner = |process| async move {
        while run.goes_on().await {
            let limit = (run.below(2) == 0).then(|| 1 + run.below(30));
            let done = match run.below(3) {
                0 => Box::pin(scans::snapshot(run, process, limit)).await.ok(),
                _ => Some(scans::scan_and_insert(run, process).await),
            };
            history.borrow_mut().extend(done);
        }
        anyhow::Ok(())
    };
    let write_beside = async {
        while run.goes_on().await {
            let key = format!("{}{LOCAL_SUFFIX}", KEYS[run.below(KEYS.len())]);
            drop(run.at(Level::Causal).put(key, "value").await);
        }
        anyhow::Ok(())
    };
    let mut clients = vec![
        write_beside.boxed_local(),
        reading::write_index(run).boxed_local(),
        reading::query_index(run).boxed_local(),
    ];
    clients.extend([CLIENTS, CLIENTS + 1].map(scanner).map(FutureExt::boxed_local));
    clients.extend((0..CLIENTS).map(client).map(FutureExt::boxed_local));
    run.under_faults(clients).await?;

    let mut history = history.take();
    history
        .push(Box::pin(scans::snapshot(run, 0, None)).await.context("the last read has failed")?);
    let committed =
        history.iter().filter(|done| done.process < CLIENTS && done.end == End::Committed).count();
    ensure!(committed > 40, "only {committed} of {} have committed", history.len());
    check_appends(&history)?;
    scans::check_progress(&history)
}

#[test]
fn the_total_of_a_bank_is_right_in_every_read_and_restore() {
    for seed in seeds() {
        let counters = wire::CreateKeyspaceRequest {
            r#type: wire::ValueType::Counter as i32,
            ..split_at(&SPLITS)
        };
        play(layout(seed, NODES), counters, async move |script| {
            script.on(|cluster| (cluster.skew(1, 100), cluster.skew(2, -100))).await;
            Box::pin(bank(&Run::new(script, seed))).await
        });
    }
}

#[test]
fn appends_to_lists_are_strictly_serializable() {
    for seed in seeds() {
        play(layout(seed, NODES), split_at(&SPLITS), async move |script| {
            Box::pin(lists(&Run::new(script, seed + 1))).await
        });
    }
}
