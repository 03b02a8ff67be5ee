//! Histories of at least 5,000 successful operations each, strict and sequential on the same keys, recorded
//! during a fault and then checked.
//!
//! Leaders are spread, so every node leads some of the eight ranges and follows in the others. A node that
//! must only follow first hands over its leadership.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::Reason;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::load::{Phase, RANGES};
use latitude_tests::raw::{self, Raw};
use latitude_tests::{Fixture, Load, Workload, litmus};
use tokio::time::sleep;

const KEYSPACE: &str = "register";
/// Successful operations before the fault.
const BEFORE: u64 = 1_500;
/// How long the fault lasts.
const FAULT: Duration = Duration::from_secs(3);

async fn loaded(name: &str) -> Result<(Fixture, Load)> {
    let fixture = Fixture::three(name, Duration::from_millis(2)).await?;
    fixture.keyspace(KEYSPACE, RANGES).await?;
    fixture.leaders_spread(KEYSPACE).await?;
    let mut load = Load::start(&fixture, Workload::Register)?;
    load.until_ok(Phase::Before, BEFORE).await?;
    Ok((fixture, load))
}

async fn a_node_dies_and_comes_back(fixture: Fixture, mut load: Load, node: usize) -> Result<()> {
    let node = fixture.cluster().node(node);
    load.enter(Phase::During, &format!("kill {}", node.name()))?;
    node.kill9().await?;
    load.until_ok(Phase::During, 200).await?;
    sleep(FAULT).await;
    node.restart(TIMEOUT).await?;
    fixture.live().await?;
    load.enter(Phase::After, "restarted")?;
    load.judge(&fixture).await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn levels_hold_when_the_leader_is_killed() -> Result<()> {
    let (fixture, load) = loaded("leader-killed").await?;
    a_node_dies_and_comes_back(fixture, load, 0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn levels_hold_when_a_follower_is_killed() -> Result<()> {
    let (fixture, load) = loaded("follower-killed").await?;
    fixture.hand_over(KEYSPACE, fixture.number(2).await?, fixture.number(1).await?).await?;
    a_node_dies_and_comes_back(fixture, load, 2).await
}

/// A leader that was paused while another one was elected must not serve the queued reads from its stale
/// state.
#[tokio::test(flavor = "multi_thread")]
async fn levels_hold_when_the_leader_is_paused_with_reads_queued_on_it() -> Result<()> {
    let (fixture, mut load) = loaded("leader-paused").await?;
    let leader = fixture.cluster().node(0);
    load.add_readers_of(leader.address(), 6)?;
    load.until_ok(Phase::Before, BEFORE + 500).await?;
    load.enter(Phase::During, "pause n1")?;
    leader.pause().await?;
    sleep(FAULT).await;
    // Other nodes must accept writes during the pause; otherwise no read could be stale.
    load.until_ok(Phase::During, 200).await?;
    leader.resume().await?;
    load.enter(Phase::After, "resume n1")?;
    fixture.live().await?;
    load.judge(&fixture).await?;
    fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn levels_hold_when_a_region_is_cut_off() -> Result<()> {
    let (fixture, mut load) = loaded("region-cut").await?;
    let wan = fixture.cluster().wan().context("the cluster has no WAN links")?;
    load.enter(Phase::During, "isolate eu")?;
    wan.isolate("eu");
    load.until_ok(Phase::During, 500).await?;
    strict_operations_name_the_missing_quorum(&fixture).await?;
    sleep(FAULT).await;
    wan.heal_all();
    load.enter(Phase::After, "heal")?;
    fixture.live().await?;
    load.judge(&fixture).await?;
    fixture.passed();
    Ok(())
}

/// Programs whose outcomes distinguish sequential consistency from weaker levels, while a leader is killed
/// and restarted. No client sees an error.
#[tokio::test(flavor = "multi_thread")]
async fn no_litmus_program_has_a_forbidden_outcome_when_a_leader_is_killed() -> Result<()> {
    const RUNS_OF_EACH: usize = 30;
    let fixture = Fixture::three("litmus", Duration::from_millis(4)).await?;
    fixture.keyspace(KEYSPACE, RANGES).await?;
    fixture.leaders_spread(KEYSPACE).await?;
    let runs = litmus::Runs::start(&fixture, KEYSPACE, RUNS_OF_EACH);
    runs.until_done(80).await?;
    let node = fixture.cluster().node(0);
    node.kill9().await?;
    runs.until_done(160).await?;
    node.restart(TIMEOUT).await?;
    runs.finish().await?;
    fixture.passed();
    Ok(())
}

/// Checks strict operations in the region that is cut off, for ranges that its node leads or led, and for others.
async fn strict_operations_name_the_missing_quorum(fixture: &Fixture) -> Result<()> {
    let node = Raw::to(fixture.cluster().node(0).address())?;
    let here = fixture.number(0).await?;
    let elsewhere: Vec<u32> = (1..=3).filter(|node| *node != here).collect();
    for start in fixture.ranges(KEYSPACE).await?.into_iter().map(|range| range.start) {
        let key = format!("{}-cut", String::from_utf8(start.to_vec())?);
        for operation in [raw::get(&key), raw::put(&key, "never")] {
            let error = node.execute(raw::command(KEYSPACE, operation)).await.err();
            let error = error.with_context(|| format!("{key} was served without a quorum"))?;
            ensure!(error.reason == Reason::NoQuorum, "{key}: {error:?}");
            let missing = error.missing_quorum.clone().context("no quorum is named")?;
            let silent: Vec<u32> = missing.silent.iter().map(|node| node.0).collect();
            ensure!((missing.needed, &silent[..]) == (2, &elsewhere[..]), "{key}: {error:?}");
        }
    }
    // The SDK retries until its deadline, and then reports the missing quorum.
    let client = fixture.client("eu").keyspace(KEYSPACE).with_timeout(Duration::from_secs(8));
    let error = client.get("a-cut").await.err().context("served without a quorum")?;
    ensure!(error.missing_quorum.is_some(), "{error:?}");
    Ok(())
}
