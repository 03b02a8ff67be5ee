//! Clients that know only one node. That node forwards every command to wherever the data is.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, Session, wire};
use latitude_rpc::ToWire;
use latitude_sim::cluster::Crash;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{ClientHost, Cluster, Layout};

use crate::common::{WITHIN, run_near};
use crate::local::helpers::{
    KEYS, cluster, cluster_of, command, create, decoded, leader_of, new_id, others, put,
};

const COUNTERS: &str = "counters";
const ADDS: u64 = 120;

/// A command that may be forwarded, with a timeout that allows an election.
fn forwardable(keyspace: &str, operation: Operation) -> wire::Command {
    let command = command(keyspace, Level::Strict, operation);
    wire::Command { no_forward: false, timeout_ms: 20_000, ..command }
}

fn get(key: &str) -> Operation {
    Operation::Get(wire::Get { key: key.as_bytes().to_vec().into() })
}

/// Repeatedly adds one to a counter, at one node only. Every second add has an id.
async fn adds(host: ClientHost, node: u32) -> Result<()> {
    for number in 1..=ADDS {
        let key = b"c".to_vec().into();
        let add = Operation::CounterAdd(wire::CounterAdd { key, amount: 1, ..Default::default() });
        let id = (number % 2 == 0).then(|| new_id(&host, number));
        let added = host.send(node, wire::Command { id, ..forwardable(COUNTERS, add) }).await;
        added.with_context(|| format!("add {number} at node {node}"))?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

#[test]
fn forwarded_commands_survive_lost_leaders_and_take_effect_once() {
    let mut cluster = cluster(121);
    create(&mut cluster, COUNTERS, wire::ValueType::Counter);
    for (round, how) in (1..).zip([Crash::PowerLost, Crash::Killed]) {
        let leader = leader_of(&mut cluster, COUNTERS, "c");
        let node = others(leader)[0];
        let adding = cluster.start_client(WITHIN, move |host| adds(host, node));
        cluster.run_for(Duration::from_millis(700)).unwrap();
        cluster.crash(leader, how);
        cluster.run_for(Duration::from_secs(10)).unwrap();
        cluster.restart(leader);
        while !adding.is_ready() {
            cluster.step().unwrap();
        }
        adding.take().unwrap().unwrap();
        let sum = run_near(&mut cluster, node, |host| async move {
            let counters = host.client.keyspace(COUNTERS).with_level(Level::Strict);
            Ok(counters.counter("c").await?.value)
        });
        assert_eq!(sum, (ADDS * round) as i64, "each add once");
        cluster.run_for(Duration::from_secs(5)).unwrap();
    }
}

/// A node without a replica can route only by the directory, and the first node listed there may be down.
#[test]
fn a_node_without_a_replica_finds_the_ones_that_are_left() {
    let mut cluster = Cluster::new(Layout { nodes: 5, ..Layout::small(122) });
    cluster.init().unwrap();
    create(&mut cluster, "spread", wire::ValueType::Register);
    let (first, outside) = run_near(&mut cluster, 1, |host| async move {
        let range = host
            .client
            .admin()
            .ranges("spread")
            .await?
            .pop()
            .context("the keyspace has no range")?;
        let on: Vec<u32> = range.replicas.iter().map(|replica| replica.node).collect();
        let outside =
            (1..=5).find(|node| !on.contains(node)).context("every node has a replica")?;
        Ok((on[0], outside))
    });
    cluster.crash(first, Crash::PowerLost);
    run_near(&mut cluster, outside, move |host| async move {
        for (value, level) in [("one", Level::Strict), ("two", Level::Causal)] {
            let level = level.to_wire();
            host.send(outside, wire::Command { level, ..forwardable("spread", put("k", value)) })
                .await?;
            let read =
                host.send(outside, wire::Command { level, ..forwardable("spread", get("k")) });
            let Some(wire::reply::Result::Get(got)) = read.await?.result else {
                bail!("the reply is not that of a get")
            };
            ensure!(got.value.as_deref() == Some(value.as_bytes()), "{got:?}");
        }
        Ok(())
    });
}

/// A strict operation waits for its session's local writes, up to the client's timeout.
#[test]
fn an_operation_waits_until_the_local_writes_of_its_session_can_be_folded() {
    let mut cluster = cluster_of(Layout::three_regions(123));
    let key = KEYS[1];
    let leader = leader_of(&mut cluster, KEYSPACE, key);
    let [away, other] = others(leader);
    cluster.isolate(away);
    cluster.run_for(Duration::from_secs(3)).unwrap();
    let token = run_near(&mut cluster, away, move |host| async move {
        let session = Session::new();
        let near = host.client.keyspace(KEYSPACE).with_session(session.clone());
        near.with_level(Level::Causal).put(key, "unheard").await?;
        session.token().context("the session has no token")
    });
    let reads = [leader, other].map(|node| {
        let token = decoded(&token).0;
        cluster.start_client(WITHIN, move |host| async move {
            let command = wire::Command { token: token.into(), ..forwardable(KEYSPACE, get(key)) };
            host.send(node, command).await
        })
    });
    cluster.run_for(Duration::from_secs(4)).unwrap();
    assert!(reads.iter().all(|read| !read.is_ready()), "no node can have answered yet");
    cluster.heal();
    cluster.run_for(Duration::from_secs(12)).unwrap();
    for read in reads {
        let Some(wire::reply::Result::Get(got)) = read.take().unwrap().unwrap().result else {
            panic!("the reply is not that of a get")
        };
        assert_eq!(got.value.as_deref(), Some(&b"unheard"[..]));
    }
}
