//! Nodes that join and leave. After each fault the cluster has as many nodes as before, at the same addresses.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_client::NodeId;
use latitude_client::wire::{NodeState, NodeStatus};
use latitude_testbed::Node;
use rand::rngs::SmallRng;

use super::processes::{START_TIMEOUT, node_by_name, random_node, restart};
use super::stores::clear;
use crate::bed::Bed;
use crate::target::eventually;

/// The timeout for moving all replicas off a node.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn join(bed: &mut Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let region = random_node(bed, random).region().to_owned();
    let at = bed.cluster.add_node(&region).await?;
    Ok(vec![bed.cluster.node(at).name().to_owned()])
}

/// Ends [`join`].
pub(super) async fn remove_joined(bed: &mut Bed) -> Result<()> {
    let node = bed.cluster.node(bed.cluster.nodes().len() - 1);
    mark_leaving(bed, node).await?;
    stop_once_gone(bed, node).await?;
    // Check for panics now, because the final check does not read the log of a removed node.
    let panics = bed.panics()?;
    ensure!(panics.is_empty(), "{}", panics.join("\n"));
    bed.cluster.remove_last_node().await
}

pub(super) async fn decommission(bed: &Bed, random: &mut SmallRng) -> Result<Vec<String>> {
    let node = random_node(bed, random);
    mark_leaving(bed, node).await?;
    Ok(vec![node.name().to_owned()])
}

/// Ends [`decommission`]. Local writes are not paused: a node must replicate all of its own before it leaves.
pub(super) async fn join_again(bed: &Bed, nodes: &[String]) -> Result<()> {
    for name in nodes {
        let node = node_by_name(bed, name)?;
        stop_once_gone(bed, node).await?;
        clear(node.store())?;
    }
    restart(bed, nodes).await
}

async fn mark_leaving(bed: &Bed, node: &Node) -> Result<()> {
    eventually("the node is marked as leaving", START_TIMEOUT, async || {
        let member = member(bed, node).await?.context("the node is not a member")?;
        bed.target().any().admin().set_node(NodeId(member.node), NodeState::Leaving).await?;
        Ok(())
    })
    .await
}

async fn stop_once_gone(bed: &Bed, node: &Node) -> Result<()> {
    eventually("the node has left", LEAVE_TIMEOUT, async || match member(bed, node).await? {
        Some(member) => bail!("{} holds {} replicas", node.name(), member.replicas),
        None => Ok(()),
    })
    .await?;
    node.kill9().await
}

/// Returns the newest member at a node's address. A node gets a new id with each empty store.
async fn member(bed: &Bed, node: &Node) -> Result<Option<NodeStatus>> {
    let address = node.address().to_string();
    let members = bed.target().client(node.region()).admin().nodes().await?.into_iter();
    let members = members.filter(|of| of.address == address && of.state() != NodeState::Gone);
    Ok(members.max_by_key(|of| of.node))
}
