//! Waits until causal and eventual writes are in the Raft log, because a backup reads only the log.
//!
//! One node queries the others, so this also works through a tunnel to that node.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_client::{Client, NodeId, Result, wire};
use tokio::time::{Instant, sleep, timeout_at};

use crate::Selection;

/// How long a node may not reply. It may have died.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node whose writes may be unfolded.
struct Unconfirmed {
    /// Its clock at its first reply.
    clock: Option<u64>,
    awaited_until: Instant,
}

/// Waits up to `limit` for the local writes that each node has accepted so far. Returns the nodes that did not
/// confirm it.
pub(crate) async fn wait(
    client: &Client,
    selection: Selection,
    limit: Duration,
) -> Result<Vec<NodeId>> {
    let (nodes, began) = (client.admin().nodes().await?, Instant::now());
    let mut unconfirmed = BTreeMap::new();
    for node in nodes.into_iter().filter(|node| node.state() != wire::NodeState::Gone) {
        let awaited_until = if node.live { began + SILENCE_MAX } else { began };
        unconfirmed.insert(node.node, Unconfirmed { clock: None, awaited_until });
    }
    let mut pause = Duration::ZERO;
    while let Some(until) =
        unconfirmed.values().map(|node| node.awaited_until.min(began + limit)).max()
        && Instant::now() < until
    {
        sleep(std::mem::replace(&mut pause, POLL_INTERVAL)).await;
        // A failed poll counts as silence.
        drop(timeout_at(until, Box::pin(poll(client, &selection, &mut unconfirmed))).await);
    }
    Ok(unconfirmed.into_keys().map(NodeId).collect())
}

/// Removes the nodes whose writes are folded.
async fn poll(
    client: &Client,
    selection: &Selection,
    unconfirmed: &mut BTreeMap<u32, Unconfirmed>,
) -> Result<()> {
    for reply in client.admin().deltas().await? {
        let Some(node) = unconfirmed.get_mut(&reply.node) else { continue };
        let own = reply
            .deltas
            .iter()
            .filter(|deltas| deltas.origin == reply.node && selection.contains(&deltas.keyspace));
        let Some(folded) = own.map(|deltas| deltas.folded).min() else {
            unconfirmed.remove(&reply.node);
            continue;
        };
        if folded >= *node.clock.get_or_insert(reply.clock) {
            unconfirmed.remove(&reply.node);
        } else {
            node.awaited_until = Instant::now() + SILENCE_MAX;
        }
    }
    Ok(())
}
