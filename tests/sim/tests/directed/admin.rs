//! Admin commands that come too early, or are cancelled.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::{MoveState, NodeState};
use latitude_client::{Admin, NodeId, RangeId};
use latitude_sim::cluster::Crash;
use latitude_sim::workload::{KEYSPACE, Workload};
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;

use crate::common::run_near;

fn five_nodes(seed: u64, rebalance: bool) -> Cluster {
    let mut cluster = Cluster::new(Layout { nodes: 5, rebalance, ..Layout::small(seed) });
    cluster.init().unwrap();
    Workload::default().prepare(&mut cluster).unwrap();
    cluster
}

/// The first range of the workload, and the nodes that hold it.
async fn first_range(admin: &Admin) -> Result<(RangeId, BTreeSet<u32>)> {
    let ranges = admin.ranges(KEYSPACE).await?;
    let range = ranges.first().context("the keyspace has no range")?;
    let nodes = range.replicas.iter().map(|replica| replica.node).collect();
    Ok((RangeId(range.range_id), nodes))
}

#[test]
fn a_node_is_not_forgotten_while_a_range_has_no_quorum_without_it() {
    let mut cluster = five_nodes(95, true);
    let held =
        run_near(
            &mut cluster,
            1,
            |host| async move { Ok(first_range(&host.client.admin()).await?.1) },
        );
    let [lost, down, alive] = held.into_iter().collect::<Vec<_>>()[..] else {
        panic!("the range has three replicas")
    };
    [lost, down].into_iter().for_each(|node| cluster.crash(node, Crash::PowerLost));
    cluster.run_for(Duration::from_secs(10)).unwrap();
    let forget = move |cluster: &mut Cluster| {
        run_near(cluster, alive, move |host| async move {
            let forgotten = host.client.admin().set_node(NodeId(lost), NodeState::Gone).await;
            Ok(forgotten.map(|node| node.state()).map_err(|error| error.message))
        })
    };
    let refused = forget(&mut cluster).unwrap_err();
    assert!(refused.contains(&format!("has no quorum without n{lost}")), "{refused}");
    cluster.restart(down);
    cluster.run_for(Duration::from_secs(5)).unwrap();
    assert_eq!(forget(&mut cluster), Ok(NodeState::Gone));
}

#[test]
fn a_cancelled_decommission_keeps_the_remaining_replicas() {
    let mut cluster = five_nodes(96, true);
    let replicas = run_near(&mut cluster, 1, |host| async move {
        let admin = host.client.admin();
        admin.set_node(NodeId(2), NodeState::Leaving).await?;
        sleep(Duration::from_millis(300)).await;
        admin.set_node(NodeId(2), NodeState::Up).await?;
        sleep(Duration::from_secs(20)).await;
        let nodes = admin.nodes().await?;
        let node =
            nodes.iter().find(|node| node.node == 2).context("the node is not in the cluster")?;
        ensure!(node.live && node.state() == NodeState::Up, "{node:?}");
        Ok(node.replicas)
    });
    assert!(replicas > 0, "it has nothing left");
}

#[test]
fn a_cancelled_move_leaves_the_replicas_where_they_were() {
    let mut cluster = five_nodes(97, false);
    let (range, before) =
        run_near(&mut cluster, 1, |host| async move { first_range(&host.client.admin()).await });
    let target = (1..=5).find(|node| !before.contains(node)).expect("two nodes do not have it");
    let from = *before.first().expect("it has replicas");
    // This keeps the new replica from catching up.
    cluster.crash(target, Crash::PowerLost);
    run_near(&mut cluster, from, move |host| {
        let before = before.clone();
        async move {
            let admin = host.client.admin();
            let within = Duration::from_secs(2);
            let reply = admin.move_replica(range, NodeId(from), NodeId(target), within).await?;
            ensure!(!reply.done, "{reply:?}");
            admin.cancel_move(range).await?;
            // The client times out if that never happens.
            while first_range(&admin).await?.1 != before {
                sleep(Duration::from_millis(200)).await;
            }
            let moves = admin.moves().await?.moves;
            let is_cancelled = moves.iter().any(|one| one.state() == MoveState::Cancelled);
            ensure!(is_cancelled, "{moves:?}");
            Ok(())
        }
    });
}
