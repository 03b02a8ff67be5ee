//! Lists the local writes that are not folded yet, with the reason for each delay.

use latitude_rpc::pb::v1::{self, HeldBack};
use latitude_types::{Error, NodeId, Timestamp};

use crate::admin::forward::broadcast;
use crate::kv::{Kv, lookup};
use crate::replica::handle::Replica;
use crate::streams::unfolded::OfOrigin;

/// The unfolded local writes at this node, and on request at the others, by range and origin.
pub(crate) async fn list(
    kv: &Kv,
    request: &v1::ListDeltasRequest,
) -> Result<v1::ListDeltasReply, Error> {
    let node = kv.cluster.node()?;
    let wanted = lookup::listed(&kv.replicas, &request.keyspace).await?;
    let directory = kv.cluster.catalog.current();
    let name_of = |handle: &Replica| {
        let mut keyspaces = directory.keyspaces();
        let found = keyspaces.find(|keyspace| keyspace.id == handle.record.keyspace);
        found.map(|keyspace| keyspace.name.clone()).unwrap_or_default()
    };
    let now_ms = kv.streams.now_ms();
    let mut deltas = Vec::new();
    for handle in kv.replicas.all() {
        if wanted.is_some_and(|wanted| wanted != handle.record.keyspace) {
            continue;
        }
        let origins = handle.group.origins();
        for OfOrigin { origin, count, first, bytes } in kv.streams.unfolded_of(handle.id()) {
            let (held_back, by) = held_back(kv, &handle, origin, first);
            let folded = origins.borrow().iter().find(|o| o.node == origin).map(|o| o.folded);
            deltas.push(v1::UnfoldedDeltas {
                range_id: handle.id().0,
                keyspace: name_of(&handle),
                origin: origin.0,
                count: count as u64,
                bytes: bytes as u64,
                oldest_ms: now_ms.saturating_sub(first.ms()),
                folded: folded.unwrap_or_default().0,
                held_back: held_back as i32,
                held_back_by: by.into_iter().map(|node| node.0).collect(),
            });
        }
    }
    let mut others = Vec::new();
    if request.all_nodes {
        let own = || v1::ListDeltasRequest { all_nodes: false, ..request.clone() };
        others =
            broadcast(&kv.cluster, |mut admin| async move { admin.list_deltas(own()).await }).await;
    }
    Ok(v1::ListDeltasReply { node: node.0, deltas, others })
}

/// Why an origin's writes are not folded yet, and the nodes involved.
fn held_back(
    kv: &Kv,
    handle: &Replica,
    origin: NodeId,
    first: Timestamp,
) -> (HeldBack, Vec<NodeId>) {
    let leadership = handle.group.leadership();
    if leadership.token.is_some() {
        let status = handle.group.status();
        let silent = status.unresponsive_voters();
        return match status.voters.len() - silent.len() > status.voters.len() / 2 {
            true => (HeldBack::BeingFolded, Vec::new()),
            false => (HeldBack::NoQuorum, silent),
        };
    }
    let Some(leader) = leadership.leader.map(|leader| leader.node) else {
        let voters = handle.group.voters().into_iter().map(|replica| replica.node);
        return (HeldBack::NoLeader, voters.filter(|node| !kv.cluster.is_live(*node)).collect());
    };
    if !kv.cluster.is_live(leader) {
        return (HeldBack::LeaderSilent, vec![leader]);
    }
    let holders =
        kv.streams.holders(handle.record.keyspace, handle.record.span.start(), origin, first);
    match origin == leader || holders.contains(&leader) {
        true => (HeldBack::AtLeader, vec![leader]),
        false => (HeldBack::OnItsWay, vec![leader]),
    }
}
