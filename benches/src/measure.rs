//! Measures one round: the operations in a time window, and the resources that they used.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep_until};

use crate::cluster::Subject;
use crate::keys::Chooser;
use crate::load::{Common, Running};
use crate::machine;
use crate::process::Usage;
use crate::report::{Case, Round};
use crate::run::{Load, Side};
use crate::scrape::Counts;

/// The CPU times at the beginning or the end of a window.
struct Reading {
    at: Instant,
    own: Usage,
    nodes: Option<Vec<Usage>>,
    machine: Option<Duration>,
}

impl Reading {
    async fn take(subject: &Subject) -> Result<Self> {
        let (at, own, machine) = (Instant::now(), Usage::own()?, machine::busy()?);
        Ok(Self { at, own, nodes: subject.usages().await?, machine })
    }
}

/// The counters in the metrics of each node. A busy node can take seconds to reply, so read them only without load.
async fn scrape(subject: &Subject) -> Result<Vec<Counts>> {
    let counts = try_join_all(subject.addresses.iter().map(|address| Counts::of(address))).await?;
    Ok(counts.into_iter().flatten().collect())
}

/// Runs a round. The caller sets its number.
pub(crate) async fn measure(
    side: &Side,
    common: &Arc<Common>,
    load: &Load,
    case: Case,
    chooser: Chooser,
    seed: u64,
) -> Result<Round> {
    let counts_before = scrape(&side.subject).await?;
    let begin = Instant::now() + load.warm_up;
    let end = begin + load.window;
    let running = Running::start(
        common,
        &side.connections,
        (case.workload, case.request_options),
        chooser,
        case.clients,
        (begin, end),
        seed,
    );
    sleep_until(begin).await;
    let before = Reading::take(&side.subject).await?;
    sleep_until(end).await;
    // Read before waiting for the clients, so that hanging operations do not delay the reading.
    let after = Reading::take(&side.subject).await?;
    let (tally, gets, warm_up) = running.end().await;
    let counts_after = scrape(&side.subject).await?;
    let writes = tally.took.len() - gets.took.len();

    let seconds = load.window.as_secs_f64();
    // The readings are not taken exactly at the window's bounds, so scale them to its length.
    let scale = seconds / (after.at - before.at).as_secs_f64().max(f64::EPSILON);
    let operations = tally.took.len() as f64;
    let per_operation =
        |cpu: Duration| (operations > 0.0).then(|| cpu.as_secs_f64() * scale * 1e6 / operations);
    let own_cpu = after.own.cpu.saturating_sub(before.own.cpu);
    let nodes_cpu = before.nodes.zip(after.nodes).map(|(before, after)| {
        let pairs = before.iter().zip(&after);
        pairs.map(|(before, after)| after.cpu.saturating_sub(before.cpu)).sum::<Duration>()
    });
    let machine_cpu = after.machine.zip(before.machine).map(|(now, then)| now.saturating_sub(then));
    let others = machine_cpu.zip(nodes_cpu).map(|(all, nodes)| all.saturating_sub(nodes + own_cpu));
    // The counts include the operations of the warm-up.
    let in_window = operations / (operations + warm_up as f64).max(1.0);
    let counts: Vec<_> = counts_before
        .iter()
        .zip(&counts_after)
        .map(|(before, after)| after.since(*before))
        .collect();
    let syncs = counts.iter().map(|node| node.syncs * in_window * 1000.0 / writes as f64);
    let entries: f64 = counts.iter().map(|node| node.entries).sum();
    let in_entries: f64 = counts.iter().map(|node| node.entry_operations).sum();
    // The sum over all nodes, if every node has the counter.
    let total = |counter: fn(&Counts) -> Option<f64>| {
        let sum: Option<f64> = counts.iter().map(counter).sum();
        sum.filter(|_| !counts.is_empty()).map(|sum| sum * in_window)
    };
    let reads = gets.took.len() as f64;
    let percentile = |share: f64| tally.took.value_at_quantile(share) as f64;
    let read_percentile = |share: f64| gets.took.value_at_quantile(share) as f64;
    let share = |some: f64, of: f64| (of > 0.0).then(|| some / of);
    Ok(Round {
        case,
        round: 0,
        seconds,
        operations: tally.took.len(),
        per_second: operations / seconds,
        latency_us: [0.5, 0.95, 0.99, 0.999].map(percentile),
        latency_max_us: tally.took.max() as f64,
        read_latency_us: (reads > 0.0).then(|| [0.5, 0.99].map(read_percentile)),
        by_followers: share(gets.by_followers as f64, gets.receipted as f64),
        waited: total(|node| node.waits).and_then(|waits| share(waits, reads)),
        server_us: nodes_cpu.and_then(per_operation),
        client_us: per_operation(own_cpu),
        syncs_per_1000_writes: if writes > 0 { syncs.collect() } else { Vec::new() },
        operations_per_entry: (writes > 0 && in_entries > 0.0).then(|| in_entries / entries),
        peer_requests: total(|node| node.peer_requests).and_then(|sum| share(sum, operations)),
        peer_frames: total(|node| node.peer_frames).and_then(|sum| share(sum, operations)),
        other_cores: others
            .map(|cpu| cpu.as_secs_f64() / (after.at - before.at).as_secs_f64().max(f64::EPSILON)),
        errors: tally.errors,
    })
}
