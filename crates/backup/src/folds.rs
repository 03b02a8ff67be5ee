//! Waits until causal and eventual writes are in the Raft log, because a backup reads only the log.

use std::time::Duration;

use futures::future::join_all;
use latitude_client::{Client, NodeId, Result, wire};
use tokio::time::{Instant, sleep, timeout};

/// How long a node may not reply. It may have died, or its address may be unreachable from here.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits up to `limit` for the local writes that each node has accepted so far. Returns the nodes that did not
/// confirm it.
pub(crate) async fn wait(client: &Client, limit: Duration) -> Result<Vec<NodeId>> {
    let nodes = client.admin().nodes().await?;
    let nodes = nodes.iter().filter(|node| node.state() != wire::NodeState::Gone);
    let unconfirmed = join_all(nodes.map(async |node| {
        let is_folded =
            node.live && matches!(timeout(limit, Box::pin(folded(client, node))).await, Ok(Ok(())));
        (!is_folded).then_some(NodeId(node.node))
    }));
    Ok(unconfirmed.await.into_iter().flatten().collect())
}

async fn folded(client: &Client, node: &wire::NodeStatus) -> Result<()> {
    // The status times out until the node has noticed that a peer is frozen.
    let now = retried(|| client.status_of(&node.address)).await?.clock;
    let is_older =
        |deltas: &wire::UnfoldedDeltas| deltas.origin == node.node && deltas.folded < now;
    while retried(|| client.deltas_at(&node.address, "")).await?.deltas.iter().any(is_older) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn retried<T, F: Future<Output = Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    let began = Instant::now();
    loop {
        match call().await {
            Err(error) if error.is_retryable() && began.elapsed() < SILENCE_MAX => {
                sleep(POLL_INTERVAL + error.retry_after.unwrap_or_default()).await;
            }
            result => return result,
        }
    }
}
