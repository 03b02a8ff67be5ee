//! Histories of all four levels on the same keys, of registers, counters and sets at once, recorded during a
//! fault and then checked.
//!
//! A region that is cut off continues at the local levels: each test checks that one did.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use latitude_client::{Level, Reason, ReceiptDetail, Timestamp, wire};
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::load::{Phase, RANGES};
use latitude_tests::raw::{self, Raw};
use latitude_tests::{Fixture, Load, Workload, eventually};
use tokio::time::{Instant, sleep};

/// How long the fault lasts.
const FAULT: Duration = Duration::from_secs(3);
/// The minimum number of local writes of registers that a region must accept during the fault.
const ACCEPTED_MIN: u64 = 100;

/// Registers, counters and sets.
struct Loads([Load; 3]);

impl Loads {
    async fn start(fixture: &Fixture) -> Result<Self> {
        let workloads = [Workload::Mixed, Workload::Counter, Workload::Set];
        for workload in workloads {
            fixture.keyspace_of(workload.name(), RANGES, workload.value_type()).await?;
            fixture.leaders_spread(workload.name()).await?;
        }
        let [registers, counters, sets] = workloads.map(|workload| Load::start(fixture, workload));
        let mut loads = Self([registers?, counters?, sets?]);
        loads.until_ok(Phase::Before, [1_000, 200, 200]).await?;
        Ok(loads)
    }

    fn enter(&self, phase: Phase, fault: &str) -> Result<()> {
        self.0.iter().try_for_each(|load| load.enter(phase, fault))
    }

    async fn until_ok(&mut self, phase: Phase, counts: [u64; 3]) -> Result<()> {
        for (load, count) in self.0.iter_mut().zip(counts) {
            load.until_ok(phase, count).await?;
        }
        Ok(())
    }

    /// Waits for the fault's duration, and until each of these regions has accepted more local writes.
    async fn while_it_lasts(&mut self, regions: &[&str]) -> Result<()> {
        let registers = &self.0[0];
        let earlier: Vec<u64> =
            regions.iter().map(|region| registers.local_writes_during_fault(region)).collect();
        sleep(FAULT).await;
        eventually("the regions accept local writes", async || {
            for (region, earlier) in regions.iter().zip(&earlier) {
                let taken = registers.local_writes_during_fault(region) - earlier;
                ensure!(taken >= ACCEPTED_MIN, "{region} has accepted {taken}");
            }
            Ok(())
        })
        .await
    }

    async fn judge(self, fixture: &Fixture) -> Result<()> {
        fixture.live().await?;
        for load in self.0 {
            load.judge(fixture).await?;
        }
        Ok(())
    }
}

async fn loaded(name: &str) -> Result<(Fixture, Loads)> {
    let fixture = Fixture::three(name, Duration::from_millis(2)).await?;
    let loads = Loads::start(&fixture).await?;
    Ok((fixture, loads))
}

/// Adds a fourth load, which is only strict and sequential.
async fn loaded_with_strict(name: &str) -> Result<(Fixture, Loads, Load)> {
    let fixture = Fixture::three(name, Duration::from_millis(2)).await?;
    fixture.keyspace(Workload::Register.name(), RANGES).await?;
    fixture.leaders_spread(Workload::Register.name()).await?;
    let loads = Loads::start(&fixture).await?;
    let mut strict = Load::start(&fixture, Workload::Register)?;
    strict.until_ok(Phase::Before, 1_500).await?;
    Ok((fixture, loads, strict))
}

/// Writes that were acknowledged by a single disk are on that disk.
#[tokio::test(flavor = "multi_thread")]
async fn all_levels_hold_when_all_nodes_are_killed_at_once() -> Result<()> {
    let (fixture, loads, strict) = loaded_with_strict("all-killed").await?;
    strict.enter(Phase::During, "kill all")?;
    loads.enter(Phase::During, "kill all")?;
    try_join_all(fixture.cluster().nodes().iter().map(|node| node.kill9())).await?;
    try_join_all(fixture.cluster().nodes().iter().map(|node| node.restart(TIMEOUT))).await?;
    fixture.live().await?;
    strict.enter(Phase::After, "restarted")?;
    loads.enter(Phase::After, "restarted")?;
    loads.judge(&fixture).await?;
    strict.judge(&fixture).await?;
    fixture.passed();
    Ok(())
}

/// A node is killed while it has local writes that no other node has received, and restarts later.
#[tokio::test(flavor = "multi_thread")]
async fn all_levels_hold_when_a_node_is_cut_off_killed_and_restarted() -> Result<()> {
    let (fixture, mut loads) = loaded("levels-killed").await?;
    let wan = fixture.cluster().wan().context("the cluster has no WAN links")?;
    loads.enter(Phase::During, "isolate ap")?;
    wan.isolate("ap");
    loads.while_it_lasts(&["eu", "us", "ap"]).await?;
    let node = fixture.cluster().node(2);
    node.kill9().await?;
    wan.heal_all();
    sleep(FAULT).await;
    node.restart(TIMEOUT).await?;
    loads.enter(Phase::After, "heal; n3 killed and restarted")?;
    loads.judge(&fixture).await?;
    fixture.passed();
    Ok(())
}

/// Two regions receive each other's local writes only through the third.
#[tokio::test(flavor = "multi_thread")]
async fn all_levels_hold_when_two_regions_have_only_a_relay_between_them() -> Result<()> {
    let (fixture, mut loads) = loaded("levels-relay").await?;
    let wan = fixture.cluster().wan().context("the cluster has no WAN links")?;
    loads.enter(Phase::During, "cut eu from ap")?;
    wan.partition(&["eu"], &["ap"]);
    loads.while_it_lasts(&["eu", "us", "ap"]).await?;
    a_write_is_relayed_between_regions(&fixture, ("eu", 0), ("ap", 2)).await?;
    a_write_is_relayed_between_regions(&fixture, ("ap", 2), ("eu", 0)).await?;
    wan.heal_all();
    loads.enter(Phase::After, "heal")?;
    loads.judge(&fixture).await?;
    fixture.passed();
    Ok(())
}

/// A node whose clock is ten seconds ahead is fenced: it assigns no timestamps, and sessions that reach it continue at
/// the other nodes. Meanwhile one link is cut one way: first from that node, then between the other two.
#[tokio::test(flavor = "multi_thread")]
async fn all_levels_hold_when_a_clock_is_ahead_and_a_link_is_cut_one_way() -> Result<()> {
    let (fixture, mut loads, mut strict) = loaded_with_strict("levels-clock").await?;
    let wan = fixture.cluster().wan().context("the cluster has no WAN links")?;
    let (ahead, number) = (fixture.cluster().node(2), fixture.number(2).await?);
    let fault = "n3 ahead by 10 s; cut ap to us, then us to eu";
    strict.enter(Phase::During, fault)?;
    loads.enter(Phase::During, fault)?;
    let address = fixture.cluster().node(0).address().to_string();
    let clock = async || anyhow::Ok(fixture.client("eu").status_of(&address).await?.clock);
    let (started, before) = (Instant::now(), Timestamp(clock().await?));
    ahead.restart_with(&["--clock-skew-ms", "10000"], TIMEOUT).await?;
    until_fenced(&Raw::to(ahead.address())?).await?;

    wan.cut_one_way("ap", "us");
    strict.until_ok(Phase::During, 500).await?;
    sleep(FAULT).await;
    let moved = Duration::from_millis(Timestamp(clock().await?).ms() - before.ms());
    let most = started.elapsed() + Duration::from_secs(5);
    ensure!(
        moved < most,
        "the cluster's clock has moved by {moved:?}: it has adopted the skewed clock"
    );
    let ranges = fixture.ranges(Workload::Register.name()).await?;
    let led = ranges.iter().filter(|range| range.leader == number).count();
    ensure!(led == 0, "the node whose clock is ahead leads {led} ranges");
    wan.heal_all();

    wan.cut_one_way("us", "eu");
    loads.while_it_lasts(&["eu", "us"]).await?;
    wan.heal_all();

    ahead.restart(TIMEOUT).await?;
    strict.enter(Phase::After, "heal; n3 in step")?;
    loads.enter(Phase::After, "heal; n3 in step")?;
    loads.judge(&fixture).await?;
    strict.judge(&fixture).await?;
    fixture.passed();
    Ok(())
}

async fn until_fenced(node: &Raw) -> Result<()> {
    eventually("the node knows that its clock is wrong", async || {
        let put = raw::command(Workload::Register.name(), raw::put("z-fenced", "never"));
        let refused = node.execute(wire::Command { no_forward: true, ..put }).await.err();
        let error = refused.context("the node accepts writes")?;
        ensure!(error.reason == Reason::ClockUnsynced && !error.may_have_applied(), "{error:?}");
        Ok(())
    })
    .await
}

/// Checks that the other region reads a write before it is folded there: only the stream can have delivered it.
async fn a_write_is_relayed_between_regions(
    fixture: &Fixture,
    (from, writes): (&str, usize),
    (to, reads): (&str, usize),
) -> Result<()> {
    let keyspace = |region, level| {
        let client = fixture.client(region).keyspace(Workload::Mixed.name());
        client.with_level(level).with_receipt(ReceiptDetail::Full)
    };
    // A causal read would not see the write: earlier writes of other sessions depend on log entries of ranges
    // that the writer's node leads.
    let (writer, reader) = (keyspace(from, Level::Causal), keyspace(to, Level::Eventual));
    let (writes, reads) = (fixture.number(writes).await?, fixture.number(reads).await?);
    let mut written = 0;
    eventually(&format!("{to} reads an unfolded write of {from}"), async || {
        written += 1;
        let value = format!("from {from}, {written}");
        // Use a range that the writer's node leads: the reader's node does not receive its log.
        let ranges = fixture.ranges(Workload::Mixed.name()).await?;
        let range = ranges.iter().find(|range| range.leader == writes).context("it leads none")?;
        let key = [&range.start[..], b"relayed"].concat();
        writer.put(&key, value.clone()).await?;
        for _ in 0..1_000 {
            let answer = reader.get(&key).await?;
            let receipt = answer.receipt.context("the reply has no receipt")?;
            ensure!(receipt.node.0 == reads, "answered by {}", receipt.node);
            if answer.value.is_some_and(|found| found.bytes == value) {
                let unfolded: Vec<u32> = receipt.unfolded.iter().map(|of| of.node.0).collect();
                ensure!(
                    unfolded.contains(&writes),
                    "it was folded before it was read: {unfolded:?}"
                );
                return Ok(());
            }
            sleep(Duration::from_millis(1)).await;
        }
        bail!("{value:?} does not arrive");
    })
    .await
}
