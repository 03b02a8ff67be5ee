//! After healing, local writes are on every node within 5 s, and in the log within 5 s and an election.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Level, NodeId, ReceiptDetail};
use latitude_sim::cluster::{ClientHost, Crash};
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{Cluster, Layout};

use crate::common::run_near;
use crate::local::helpers::{KEYS, cluster_of};

/// The time that the contract's tests allow after healing.
const HEALED_WITHIN: Duration = Duration::from_secs(5);
/// How long a cut lasts: long enough for elections on the other side and for connections to time out.
const CUT_FOR: Duration = Duration::from_secs(8);

/// A temporary fault of the network or of nodes.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// A node is partitioned from all others.
    Isolated(u32),
    /// All nodes are partitioned from each other.
    AllIsolated,
    /// Two nodes are partitioned: only the third can relay.
    Partitioned(u32, u32),
    /// Messages from the first node to the second are lost.
    OneWay(u32, u32),
    /// All messages from the node are lost, but it receives messages.
    Muted(u32),
    /// A node accepts writes, loses power, and restarts when the network heals.
    Down(u32),
}

impl Fault {
    fn begins(self, cluster: &mut Cluster) {
        match self {
            Self::Isolated(node) => cluster.isolate(node),
            Self::AllIsolated => (1..=3).for_each(|node| cluster.isolate(node)),
            Self::Partitioned(one, other) => cluster.partition(one, other),
            Self::OneWay(from, to) => cluster.cut(from, to),
            Self::Muted(from) => {
                (1..=3).filter(|to| *to != from).for_each(|to| cluster.cut(from, to));
            }
            // It accepts writes first.
            Self::Down(node) => cluster.isolate(node),
        }
    }

    fn ends(self, cluster: &mut Cluster) {
        if let Self::Down(node) = self {
            cluster.crash(node, Crash::PowerLost);
            cluster.run_for(Duration::from_secs(1)).unwrap();
            cluster.restart(node);
        }
        cluster.heal();
    }
}

/// A key of this writer in each range.
fn keys(node: u32) -> impl Iterator<Item = String> {
    KEYS.into_iter().map(move |key| format!("{key}/{node}"))
}

async fn write(host: ClientHost, node: u32, value: String) -> Result<()> {
    let near = host.client.keyspace(KEYSPACE).with_receipt(ReceiptDetail::Short);
    for (at, key) in keys(node).enumerate() {
        let level = [Level::Causal, Level::Eventual][at % 2];
        let put = near.clone().with_level(level).put(key, value.clone()).await?;
        let receipt = put.receipt.context("the reply has no receipt")?;
        ensure!(receipt.node == NodeId(node), "{receipt}");
    }
    Ok(())
}

/// Reads the writes of every node until all of them are visible.
async fn await_all(host: ClientHost, level: Level, value: String, near: u32) -> Result<()> {
    let keyspace = host.client.keyspace(KEYSPACE).with_receipt(ReceiptDetail::Short);
    let keyspace = keyspace.with_level(level).with_timeout(Duration::from_secs(2));
    let is_there = async |key: String| loop {
        if let Ok(got) = keyspace.get(&key).await {
            let receipt = got.receipt.context("the reply has no receipt")?;
            let is_near = level == Level::Strict || receipt.node == NodeId(near);
            if is_near && got.value.is_some_and(|got| got.bytes == value.as_bytes()) {
                return Ok(());
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    try_join_all((1..=3).flat_map(keys).map(is_there)).await.map(drop)
}

#[test]
fn after_healing_local_writes_are_everywhere_within_5_s_and_in_the_log_an_election_later() {
    let mut cluster = cluster_of(Layout::coarse(61));
    let election = 2 * cluster.layout().settings().election_timeout_max;
    let faults = [
        Fault::Isolated(1),
        Fault::AllIsolated,
        Fault::Partitioned(1, 3),
        Fault::OneWay(2, 1),
        Fault::Muted(3),
        Fault::Down(2),
        Fault::Isolated(3),
    ];
    for (turn, fault) in faults.into_iter().enumerate() {
        let value = format!("in turn {turn}");
        fault.begins(&mut cluster);
        cluster.run_for(CUT_FOR).unwrap();
        for node in 1..=3 {
            let value = value.clone();
            run_near(&mut cluster, node, move |host| write(host, node, value.clone()));
        }
        fault.ends(&mut cluster);
        let healed = cluster.now();
        for (level, within) in [
            (Level::Eventual, HEALED_WITHIN),
            (Level::Causal, HEALED_WITHIN),
            (Level::Strict, HEALED_WITHIN + election),
        ] {
            for node in 1..=3 {
                let value = value.clone();
                let all = move |host| await_all(host, level, value.clone(), node);
                run_near(&mut cluster, node, all);
                let took = cluster.now() - healed;
                println!("{fault:?}: {level} at {node} after {took:?}");
                assert!(took <= within, "{fault:?}: {level} at {node} took {took:?}");
            }
        }
        cluster.run_for(Duration::from_secs(5)).unwrap();
    }
}
