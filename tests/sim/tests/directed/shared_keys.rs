//! Transactions, scans, TTLs, touches, causal writes, watches and backups on the same few keys. The [`judge`] checks
//! progress as well as safety, and reports all violated properties together.

mod clients;
mod judge;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::FutureExt;
use futures::future::{LocalBoxFuture, try_join_all};
use latitude_sim::{Cluster, Layout};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use self::clients::{PAID, PERMIT, SALE, SOLD};
use self::judge::{Judge, Property};
use super::script::{SECOND, Script, layout, play};
use super::transaction_workloads::seeds;
use super::transactions::counters;

const NODES: u32 = 4;
/// The delay of every link. It makes transactions queue, so that their keys are always locked.
const DELAY: Duration = Duration::from_millis(25);
/// A time without faults in which the judge finds starvation.
const CALM: Duration = Duration::from_secs(9);

/// The state that the clients of a run share.
struct Run<'a> {
    script: &'a Script,
    judge: Judge,
    random: RefCell<SmallRng>,
    committed_orders: Cell<i64>,
    /// The orders that were sent, and are not known to be aborted.
    possible_orders: Cell<i64>,
}

/// It runs until it is dropped.
type Client<'a> = LocalBoxFuture<'a, Result<()>>;

fn simulate(seed: u64, test: impl AsyncFnOnce(&Run<'_>) -> Result<()> + 'static) {
    eprintln!("seed {seed}");
    play(Layout { near: (DELAY, DELAY), ..layout(seed, NODES) }, counters(), async move |script| {
        let run = Run {
            script,
            judge: Judge::default(),
            random: SmallRng::seed_from_u64(seed).into(),
            committed_orders: 0.into(),
            possible_orders: 0.into(),
        };
        Box::pin(run.prepare()).await?;
        if let Err(error) = Box::pin(test(&run)).await {
            run.judge.violated(Property::RunCompletes, format!("{error:#}"));
        }
        run.judge.verdict()
    });
}

impl Run<'_> {
    fn below(&self, end: u32) -> u32 {
        self.random.borrow_mut().random_range(0..end)
    }

    async fn pause(&self, max_ms: u32) {
        sleep(Duration::from_millis(self.below(max_ms).into())).await;
    }

    /// Runs clients until the events are over.
    async fn during(
        &self,
        clients: Vec<Client<'_>>,
        events: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        tokio::select! {
            biased;
            result = Box::pin(events) => result?,
            result = try_join_all(clients) => drop(result?),
            () = self.judge.monitor(self.script) => {}
        }
        self.check_orders().await
    }

    async fn faults(&self) -> Result<()> {
        let script = self.script;
        calm().await?;
        self.judge.begin_faults();
        script.split(PERMIT).await.context("split")?;
        let key = [SOLD, PAID][self.below(2) as usize];
        let mut nodes = script.nodes_of(key).await?;
        let spare = (1..=NODES).find(|node| !nodes.contains(node)).context("no spare node")?;
        nodes[self.below(3) as usize] = spare;
        script.place(key, nodes).await.context("move")?;

        let leader = script.range_of(SOLD).await?.leader;
        let other = (leader + self.below(NODES - 1)) % NODES + 1;
        script.on(move |cluster| cluster.partition(leader, other)).await;
        sleep(13 * SECOND).await;
        script.on(Cluster::heal).await;
        // Connections return, and a new leader expires nothing for 5 s.
        sleep(7 * SECOND).await;
        self.judge.end_faults();
        calm().await
    }

    fn slow_clocks(&self, count: u32) -> impl Iterator<Item = Client<'_>> {
        (0..count).map(|client| self.order_with_slow_clock(client).boxed_local())
    }

    fn scanners(&self, count: u32) -> impl Iterator<Item = Client<'_>> {
        (0..count).map(|client| self.scan_permits(client).boxed_local())
    }

    fn checkers(&self, count: u32) -> impl Iterator<Item = Client<'_>> {
        (0..count).map(|client| self.check_permit(client).boxed_local())
    }
}

async fn calm() -> Result<()> {
    sleep(CALM).await;
    Ok(())
}

#[test]
fn all_features_on_the_same_keys_are_safe_and_make_progress() {
    for seed in seeds() {
        simulate(seed, async |run| {
            let mut clients = vec![
                run.order().boxed_local(),
                run.touch().boxed_local(),
                run.write_causally().boxed_local(),
                run.read_totals().boxed_local(),
                run.scan_totals().boxed_local(),
                run.back_up().boxed_local(),
                run.expire(SALE).boxed_local(),
                run.expire(PERMIT).boxed_local(),
                run.race_with_expiry().boxed_local(),
            ];
            clients.extend(run.slow_clocks(4).chain(run.checkers(2)).chain(run.scanners(2)));
            run.during(clients, run.faults()).await
        });
    }
}

#[test]
fn a_key_expires_although_transactions_always_write_it() {
    simulate(1, async |run| {
        let clients = run.slow_clocks(4).chain([run.expire(SALE).boxed_local()]);
        run.during(clients.collect(), calm()).await
    });
}

#[test]
fn a_key_expires_although_transactions_always_check_it() {
    simulate(2, async |run| {
        let clients = run.checkers(8).chain([run.expire(PERMIT).boxed_local()]);
        run.during(clients.collect(), calm()).await
    });
}

#[test]
fn a_key_expires_although_transactions_always_scan_it() {
    simulate(5, async |run| {
        let clients = run.scanners(8).chain([run.expire(PERMIT).boxed_local()]);
        run.during(clients.collect(), calm()).await
    });
}

/// The queue takes longer than one attempt of the touch, so its retry must keep its place.
#[test]
fn clients_with_slow_clocks_starve_no_other_client() {
    simulate(3, async |run| {
        let others = [run.order().boxed_local(), run.touch().boxed_local()];
        run.during(run.slow_clocks(12).chain(others).collect(), calm()).await
    });
}

#[test]
fn no_strict_read_returns_a_due_register_that_is_being_replaced() {
    simulate(4, async |run| {
        let events = sleep(4 * CALM).map(Ok);
        run.during(vec![run.race_with_expiry().boxed_local()], events).await
    });
}
