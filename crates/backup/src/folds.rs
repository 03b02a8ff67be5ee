//! Waits until causal and eventual writes are in the Raft log, because a backup reads only the log.

use std::time::Duration;

use futures::future::join_all;
use latitude_client::{Client, NodeId, Result, wire};
use tokio::time::{sleep, timeout};

/// How long a backup waits for one node.
const WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits for the local writes that each node has accepted so far. Returns the nodes that did not confirm it.
pub(crate) async fn wait(client: &Client) -> Result<Vec<NodeId>> {
    let nodes = client.admin().nodes().await?;
    let nodes = nodes.iter().filter(|node| node.state() != wire::NodeState::Gone);
    let unconfirmed = join_all(nodes.map(async |node| {
        let is_folded =
            node.live && matches!(timeout(WAIT, folded(client, node)).await, Ok(Ok(())));
        (!is_folded).then_some(NodeId(node.node))
    }));
    Ok(unconfirmed.await.into_iter().flatten().collect())
}

async fn folded(client: &Client, node: &wire::NodeStatus) -> Result<()> {
    // The status times out until the node has noticed that a peer is frozen.
    let now = loop {
        match client.status_of(&node.address).await {
            Ok(status) => break status.clock,
            Err(error) if error.is_retryable() => sleep(POLL_INTERVAL).await,
            Err(error) => return Err(error),
        }
    };
    let is_older =
        |deltas: &wire::UnfoldedDeltas| deltas.origin == node.node && deltas.folded < now;
    while client.deltas_at(&node.address, "").await?.deltas.iter().any(is_older) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
