//! Cuts, crashes and damage at each step of a merge.

use latitude_rpc::pb::peer::Class;
use latitude_sim::cluster::Crash;

use super::*;

/// A point in a merge, as the driver's node and a member show it.
type Step = fn(&Cluster, u32, u32) -> bool;

const STEPS: [(&str, Step); 4] = [
    ("the driver is frozen", |cluster, driver, _| is_frozen(cluster, driver)),
    ("the member is frozen", |cluster, _, member| is_frozen(cluster, member)),
    ("the member has confirmed", |cluster, driver, member| {
        is_frozen(cluster, member) && stages(cluster, driver).len() == 1
    }),
    ("the member has merged", |cluster, _, member| stages(cluster, member).len() == 1),
];

/// Regions in which a merge takes many ticks. The Raft messages of the driver n1 reach n3 late.
async fn prepare(script: &Script) -> Result<()> {
    script.lead("a", 1).await?;
    script.lead("x", 1).await?;
    sleep(SECOND).await;
    script.on(|cluster| cluster.delay_lane(1, 3, Class::Raft, ms(60))).await;
    Ok(())
}

fn led_by_n1() -> wire::CreateKeyspaceRequest {
    let place = ["ap", "eu", "us"]
        .map(|region| wire::RegionReplicas { region: region.into(), replicas: 1 });
    wire::CreateKeyspaceRequest { place: place.into(), ..counters() }
}

/// Starts a merge, and injects a fault in the first tick in which it has reached a step.
async fn interrupt(
    script: &Script,
    (name, step): (&str, Step),
    fault: fn(&mut Cluster),
) -> Result<()> {
    let injected = async {
        let deadline = Instant::now() + 5 * SECOND;
        while !script.on(move |cluster| step(cluster, 1, 3).then(|| fault(cluster)).is_some()).await
        {
            ensure!(Instant::now() < deadline, "the merge misses the step: {name}");
        }
        Ok(())
    };
    let request = wire::MergeRangesRequest {
        range_id: script.range_of("a").await?.range_id,
        ..Default::default()
    };
    let admin = script.host.client_of(2).admin();
    tokio::spawn(async move { admin.merge_ranges(request).await });
    injected.await
}

/// Adds to both halves at one node in one session, and reads each sum back. No request may need another node.
async fn add_locally(
    script: &Script,
    node: u32,
    token: &mut bytes::Bytes,
    sum: &mut i64,
) -> Result<()> {
    *sum += 1;
    for key in ["a", "x"] {
        for operation in [increment(key), get(key)] {
            let mut command = wire::Command {
                token: token.clone(),
                no_forward: true,
                ..command(Level::Causal, operation)
            };
            command.set_receipt(wire::ReceiptDetail::Full);
            let reply = script.host.send(node, command).await?;
            let took = Duration::from_micros(reply.receipt.context("no receipt")?.server_us);
            ensure!(took < ms(60), "a causal request took {took:?}");
            if let Some(wire::reply::Result::Get(found)) = reply.result {
                let found = found.typed.and_then(|typed| typed.value);
                ensure!(
                    found == Some(wire::typed_value::Value::Counter(*sum)),
                    "{key} is {found:?}, not {sum}"
                );
            }
            *token = reply.token;
        }
    }
    Ok(())
}

async fn ensure_sums(script: &Script, sum: i64) -> Result<()> {
    sleep(5 * SECOND).await;
    for key in ["a", "x"] {
        let found = script.strict().counter(key).await?.value;
        ensure!(found == sum, "{key} is {found}, not {sum}");
    }
    let count = script.range_count().await?;
    script.until_ranges(count).await
}

fn a_cut_off_node_serves_its_session(victim: u32, isolate: fn(&mut Cluster)) {
    for (seed, step) in (20..).zip(STEPS) {
        play(regions(seed), led_by_n1(), async move |script| {
            let (mut token, mut sum) = (bytes::Bytes::new(), 0);
            prepare(script).await?;
            add_locally(script, victim, &mut token, &mut sum).await?;
            interrupt(script, step, isolate).await?;
            for _ in 0..5 {
                add_locally(script, victim, &mut token, &mut sum).await.context(step.0)?;
            }
            let write =
                wire::Command { timeout_ms: 10_000, ..command(Level::Strict, increment("y")) };
            script.host.send(2, write).await.context("the majority accepts log writes")?;
            script.on(move |cluster| cluster.crash(victim, Crash::PowerLost)).await;
            script.on(move |cluster| cluster.restart(victim)).await;
            // A starting node first tries to compare its clock with those of a majority.
            sleep(5 * SECOND).await;
            add_locally(script, victim, &mut token, &mut sum).await.context("after the restart")?;
            script.on(|cluster| cluster.heal()).await;
            ensure_sums(script, sum).await.context(step.0)
        });
    }
}

#[test]
fn a_member_that_is_cut_off_and_restarts_at_any_step_serves_its_causal_session() {
    a_cut_off_node_serves_its_session(3, |cluster| cluster.isolate(3));
}

#[test]
fn a_driver_that_is_cut_off_and_restarts_at_any_step_serves_its_causal_session() {
    a_cut_off_node_serves_its_session(1, |cluster| cluster.isolate(1));
}

#[test]
fn all_nodes_may_lose_power_at_any_step() {
    for (seed, step) in (30..).zip(STEPS) {
        play(regions(seed), led_by_n1(), async move |script| {
            prepare(script).await?;
            add_locally(script, 3, &mut bytes::Bytes::new(), &mut 0).await?;
            interrupt(script, step, |cluster| {
                (1..=3).for_each(|node| cluster.crash(node, Crash::PowerLost))
            })
            .await?;
            script.on(|cluster| (1..=3).for_each(|node| cluster.restart(node))).await;
            sleep(5 * SECOND).await;
            ensure_sums(script, 1).await.context(step.0)?;
            if script.range_count().await? == 2 {
                script.merge("a").await?;
            }
            script.until_ranges(1).await
        });
    }
}

#[test]
fn a_member_that_does_not_confirm_cancels_the_merge_and_log_writes_resume() {
    play(regions(40), led_by_n1(), async |script| {
        prepare(script).await?;
        interrupt(script, STEPS[0], |cluster| cluster.pause(3)).await?;
        let began = Instant::now();
        script.send(1, Level::Strict, increment("x")).await?;
        ensure!(began.elapsed() < ms(1500), "{:?}", began.elapsed());
        sleep(SECOND).await;
        script.on(|cluster| cluster.resume(3)).await;
        ensure!(script.metric(1, "latitude_cancelled_merges_total").await? >= 1);
        Ok(())
    });
}

#[test]
fn a_session_that_has_written_in_the_merged_range_does_not_read_a_frozen_half() {
    play(regions(41), led_by_n1(), async |script| {
        prepare(script).await?;
        interrupt(script, STEPS[2], |cluster| cluster.isolate(3)).await?;
        let mut write = command(Level::Strict, increment("x"));
        write.set_receipt(wire::ReceiptDetail::Full);
        let token = script.host.send(1, write).await?.token;
        for level in [Level::Sequential, Level::Causal] {
            let read = wire::Command {
                token: token.clone(),
                no_forward: true,
                ..command(level, get("x"))
            };
            let reply = script.host.send(3, read).await;
            ensure!(reply.is_err(), "{reply:?}");
        }
        Ok(())
    });
}

#[test]
fn a_frozen_range_serves_no_read_under_its_lease() {
    play(regions(42).with_leases(), led_by_n1(), async |script| {
        let proof = async || {
            let mut read = command(Level::Strict, get("x"));
            read.set_receipt(wire::ReceiptDetail::Full);
            anyhow::Ok(script.host.send(1, read).await?.receipt.context("no receipt")?.proof())
        };
        prepare(script).await?;
        let deadline = Instant::now() + 5 * SECOND;
        // The range may be quiet, and only an acknowledged append renews the lease.
        while proof().await? != wire::Proof::Lease {
            ensure!(Instant::now() < deadline, "the leader gets no lease");
        }
        interrupt(script, STEPS[0], |cluster| cluster.pause(3)).await?;
        ensure!(proof().await? == wire::Proof::ReadIndex);
        Ok(())
    });
}

#[test]
fn a_member_with_a_damaged_half_gets_the_merged_range_by_a_snapshot_and_loses_no_write() {
    play(regions(43), led_by_n1(), async |script| {
        let (mut token, mut sum) = (bytes::Bytes::new(), 0);
        let left = RangeId(script.range_of("a").await?.range_id);
        prepare(script).await?;
        interrupt(script, STEPS[2], |cluster| cluster.isolate(3)).await?;
        add_locally(script, 3, &mut token, &mut sum).await?;
        let damage = move |cluster: &mut Cluster| {
            cluster.crash(3, Crash::Killed);
            let is_damaged =
                (1..30).filter(|index| cluster.damage_log(3, left, *index)).count() > 0;
            cluster.restart(3);
            cluster.heal();
            is_damaged
        };
        ensure!(script.on(damage).await);
        script.until_ranges(1).await?;
        ensure!(script.on(|cluster| cluster.snapshots_installed()).await > 0);
        ensure_sums(script, sum).await
    });
}
