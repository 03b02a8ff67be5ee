//! Nodes that join, leave and are lost, while clients read and write at every level.

use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::command::Operation;
use latitude_client::wire::reply::Result as Outcome;
use latitude_client::wire::{self, Command, CreateKeyspaceRequest, NodeState, Put};
use latitude_client::{Admin, Level, NodeId, Reason};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::{KEYSPACE, Workload};
use latitude_sim::{ClientHost, Cluster, Layout};
use tokio::time::sleep;

use crate::common::run_near;

/// The deadline for all replicas to be in place, from the start of the simulation.
const WITHIN: Duration = Duration::from_secs(150);

/// Polls until a check passes. Uses a single client, because more hosts slow the simulation down.
fn wait_until<F: Future<Output = Result<()>> + 'static>(
    cluster: &mut Cluster,
    check: impl Fn(Admin) -> F + 'static,
) {
    let poller = cluster.start_client(Duration::from_secs(10), |mut host| async move {
        // Use a node that stays in the cluster.
        host.restart_client(Some(1));
        loop {
            let error = match check(host.client.admin()).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            if host.now() > WITHIN {
                return Err(error);
            }
            sleep(Duration::from_millis(500)).await;
        }
    });
    while !poller.is_ready() {
        cluster.step().unwrap();
    }
    poller.take().unwrap().unwrap();
}

/// Waits until all nodes are live and no range is under-replicated.
fn become_healthy(cluster: &mut Cluster, nodes: u32) {
    wait_until(cluster, move |admin| async move {
        let health = admin.status().await?.health.context("it is in no cluster")?;
        let moves = admin.moves().await?.moves;
        let in_flight: Vec<_> = moves.iter().filter(|one| one.ended_unix_ms == 0).collect();
        let is_healthy = health.silent_nodes.is_empty() && health.under_replicated.is_empty();
        ensure!(is_healthy && health.nodes == nodes, "{health:?}, {in_flight:?}");
        Ok(())
    });
}

fn workload() -> Workload {
    Workload { clients: 6, strict: 3, local: 7, typed: 4, chases: 3, ..Workload::default() }
}

#[test]
fn one_name_for_all_machines_makes_one_cluster() {
    let layout = Layout { joins_by_one_name: true, ..Layout::small(92).with_coarse_ticks() };
    let mut cluster = Cluster::new(layout);
    cluster.run_for(Duration::from_millis(500)).unwrap();
    [2, 3].into_iter().for_each(|node| cluster.crash(node, Crash::Killed));
    let alone = cluster.run_client(WITHIN, |host| async move {
        host.client.admin().init(Some(Duration::from_secs(2))).await
    });
    let error = alone.unwrap().unwrap_err();
    // The node cannot tell this from one machine whose name has three addresses.
    for part in ["only 1 of the 3 addresses", "start every node", "--advertise"] {
        assert!(error.message.contains(part), "{error}");
    }

    cluster.restart(2);
    cluster.init().unwrap();
    cluster.restart(3);
    wait_until(&mut cluster, |admin| async move {
        let nodes = admin.nodes().await?;
        ensure!(nodes.iter().filter(|node| node.live).count() == 3, "{nodes:?}");
        Ok(())
    });
}

/// A node answers calls before the founder has written the feature level.
#[test]
fn a_new_cluster_never_asks_for_an_upgrade() {
    let mut cluster = Cluster::new(Layout::coarse(94));
    let calls = [true, false].map(|creates| {
        cluster.start_client(Duration::from_secs(30), move |host| async move {
            let admin = host.client.admin();
            let keyspace = CreateKeyspaceRequest {
                name: "kept".into(),
                keep_changes_ms: 60_000,
                ..Default::default()
            };
            let purge = wire::PurgeRequest { status_only: true, ..Default::default() };
            loop {
                let result = match creates {
                    true => admin.create_keyspace(keyspace.clone()).await.map(drop),
                    false => admin.purge(purge.clone()).await.map(drop),
                };
                let Err(error) = result else { return Ok(()) };
                ensure!(error.reason != Reason::NotEnabled && host.now() < WITHIN, "{error}");
                sleep(Duration::from_millis(20)).await;
            }
        })
    });
    cluster.init().unwrap();
    for call in &calls {
        cluster.await_client(call, WITHIN).unwrap().unwrap();
    }
}

/// A cluster of one node grows to three, including the meta range, and continues without the first node.
#[test]
fn a_cluster_that_one_node_founded_outlives_that_node() {
    let layout = Layout { rebalance: true, founded_by_one: true, ..Layout::small(91) };
    let mut cluster = Cluster::new(layout);
    cluster.run_for(Duration::from_millis(100)).unwrap();
    [2, 3].into_iter().for_each(|node| cluster.crash(node, Crash::Killed));
    cluster.init().unwrap();
    workload().prepare(&mut cluster).unwrap();
    let running = workload().start(&mut cluster);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    // The invariant checks need the nodes to get their ids in order.
    for node in [2, 3] {
        cluster.restart(node);
        cluster.run_for(Duration::from_millis(2_500)).unwrap();
    }
    become_healthy(&mut cluster, 3);
    println!("three replicas of everything after {:?}", cluster.now());
    cluster.run_for(Duration::from_secs(3)).unwrap();
    cluster.crash(1, Crash::PowerLost);
    // Creating a keyspace writes to the meta range.
    run_near(&mut cluster, 2, |host| async move {
        let request = CreateKeyspaceRequest { name: "later".into(), ..Default::default() };
        host.client.admin().create_keyspace(request).await?;
        Ok(())
    });
    cluster.run_for(Duration::from_secs(5)).unwrap();
    cluster.restart(1);
    cluster.run_for(Duration::from_secs(10)).unwrap();
    let seen = running.finish(&mut cluster, Duration::ZERO).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
    println!("{:?}", seen.judge().unwrap());
}

/// At two moves at a time, this takes about a minute.
#[test]
fn empty_replicas_leave_a_node_together() {
    let mut cluster = Cluster::new(Layout { nodes: 4, rebalance: true, ..Layout::coarse(93) });
    cluster.init().unwrap();
    run_near(&mut cluster, 2, |host| async move {
        let admin = host.client.admin();
        let request =
            CreateKeyspaceRequest { name: "empty".into(), ranges: 32, ..Default::default() };
        admin.create_keyspace(request).await?;
        let nodes = admin.nodes().await?;
        ensure!(nodes.iter().any(|node| node.node == 4 && node.replicas >= 16), "{nodes:?}");
        admin.set_node(NodeId(4), NodeState::Leaving).await?;
        Ok(())
    });
    let began = cluster.now();
    become_healthy(&mut cluster, 3);
    let took = cluster.now() - began;
    println!("n4 has left after {took:?}");
    assert!(took < Duration::from_secs(30), "{took:?}");
}

/// The leaving node, another node and the leader of all ranges lose power during the decommission.
#[test]
fn a_leaving_node_hands_over_all_its_data() {
    let mut cluster = Cluster::new(Layout { nodes: 5, rebalance: true, ..Layout::coarse(92) });
    cluster.init().unwrap();
    workload().prepare(&mut cluster).unwrap();
    let running = workload().start(&mut cluster);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    run_near(&mut cluster, 2, |host| async move {
        host.client.admin().set_node(NodeId(1), NodeState::Leaving).await?;
        Ok(())
    });
    for node in [1, 3, 4, 1, 3] {
        cluster.crash(node, Crash::PowerLost);
        cluster.run_for(Duration::from_secs(4)).unwrap();
        cluster.restart(node);
        cluster.run_for(Duration::from_secs(4)).unwrap();
    }
    become_healthy(&mut cluster, 4);
    println!("n1 has left after {:?}", cluster.now());
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let seen = running.finish(&mut cluster, Duration::ZERO).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
    println!("{:?}", seen.judge().unwrap());
}

const LOST: u32 = 3;
const KEYS: usize = 20;

/// A node accepts local writes, one other node receives them, and the first is lost permanently. After it is
/// forgotten, the writes are readable everywhere and its ranges are fully replicated again.
#[test]
fn replicated_local_writes_survive_the_loss_of_their_origin() {
    let mut cluster = Cluster::new(Layout { nodes: 5, rebalance: true, ..Layout::coarse(93) });
    cluster.init().unwrap();
    cluster.run_for(Duration::from_secs(8)).unwrap();
    let friend = run_near(&mut cluster, 1, |host| async move {
        let region = |region: &str| wire::RegionReplicas { region: region.into(), replicas: 1 };
        let request = CreateKeyspaceRequest {
            name: "near".into(),
            place: ["ap", "eu", "us"].map(region).into(),
            ..Default::default()
        };
        host.client.admin().create_keyspace(request).await?;
        let ranges = host.client.admin().ranges("near").await?;
        let replicas = ranges[0].replicas.iter().map(|replica| replica.node);
        replicas.clone().find(|node| *node != LOST).context("the range has no other replica")
    });
    // Wait until it is admitted as an origin.
    cluster.run_for(Duration::from_secs(3)).unwrap();
    // Only one other replica receives its writes.
    let others = (1..=5).filter(|other| ![LOST, friend].contains(other));
    others.for_each(|other| cluster.partition(LOST, other));
    run_near(&mut cluster, LOST, |host| async move {
        for key in 0..KEYS {
            let put = Operation::Put(Put {
                key: format!("k{key}").into(),
                value: "v".into(),
                ..Put::default()
            });
            let command = Command {
                keyspace: "near".into(),
                level: wire::Level::Causal as i32,
                no_forward: true,
                operation: Some(put),
                ..Command::default()
            };
            let reply = host.send(LOST, command).await?;
            ensure!(matches!(reply.result, Some(Outcome::Write(_))), "{reply:?}");
        }
        Ok(())
    });
    cluster.run_for(Duration::from_secs(1)).unwrap();
    cluster.crash(LOST, Crash::PowerLost);
    cluster.heal();
    cluster.run_for(Duration::from_secs(4)).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        host.client.admin().set_node(NodeId(LOST), NodeState::Gone).await?;
        // There is no other node in its region.
        host.client
            .admin()
            .alter_keyspace(wire::AlterKeyspaceRequest {
                name: "near".into(),
                place: Some(wire::Placement::default()),
                ..Default::default()
            })
            .await?;
        Ok(())
    });
    become_healthy(&mut cluster, 4);
    let holders = run_near(&mut cluster, 1, |host| async move {
        let admin = host.client.admin();
        while admin.moves().await?.moves.iter().any(|one| one.ended_unix_ms == 0) {
            sleep(Duration::from_secs(1)).await;
        }
        let ranges = admin.ranges("near").await?;
        let near = host.client.keyspace("near");
        for key in 0..KEYS {
            for level in Level::ALL {
                let read = near.clone().with_level(level).get(format!("k{key}")).await?;
                ensure!(read.value.is_some(), "k{key} is lost at level {level}");
            }
        }
        Ok(ranges[0].replicas.iter().map(|replica| replica.node).collect::<BTreeSet<_>>())
    });
    assert_eq!(holders.len(), 3);
    assert!(!holders.contains(&LOST), "{holders:?}");
    // The last entries of the move reach all replicas of the meta range.
    cluster.run_for(Duration::from_secs(5)).unwrap();
    assert_eq!(cluster.replicas_differ(), None);
}

/// A forgotten node that was only cut off has writes that no other node knows. It serves nothing after it
/// returns.
#[test]
fn a_forgotten_node_that_was_only_cut_off_serves_nothing() {
    let mut cluster = Cluster::new(Layout::coarse(94));
    cluster.init().unwrap();
    workload().prepare(&mut cluster).unwrap();
    // Wait until each node is admitted as an origin.
    cluster.run_for(Duration::from_secs(8)).unwrap();
    let put_at_lost = |key: &'static str| {
        move |host: ClientHost| async move {
            let put = Put { key: key.into(), value: "v".into(), ..Put::default() };
            let command = Command {
                keyspace: KEYSPACE.into(),
                level: wire::Level::Causal as i32,
                no_forward: true,
                operation: Some(Operation::Put(put)),
                ..Command::default()
            };
            let reply = host.send(LOST, command).await;
            Ok(reply.is_ok_and(|reply| matches!(reply.result, Some(Outcome::Write(_)))))
        }
    };
    cluster.isolate(LOST);
    assert!(run_near(&mut cluster, LOST, put_at_lost("early")), "it accepts writes while cut off");
    cluster.run_for(Duration::from_secs(5)).unwrap();
    run_near(&mut cluster, 1, |host| async move {
        host.client.admin().set_node(NodeId(LOST), NodeState::Gone).await?;
        Ok(())
    });
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    assert!(
        !run_near(&mut cluster, LOST, put_at_lost("late")),
        "it accepts writes although forgotten"
    );
    run_near(&mut cluster, 1, |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_level(Level::Strict);
        for key in ["early", "late"] {
            let read = keyspace.get(key).await?;
            ensure!(read.value.is_none(), "{key} has come back with the forgotten node");
        }
        Ok(())
    });
}
