//! Lists the local writes that are not folded yet, with the reason for each delay.

use latitude_rpc::pb::v1::{self, HeldBack};
use latitude_types::{Error, NodeId, Timestamp};

use crate::cluster::liveness::is_live;
use crate::kv::lookup;
use crate::replica::handle::Replica;
use crate::shared::Shared;
use crate::streams::unfolded::{OfOrigin, now_ms};

/// The unfolded local writes at this node, by range and origin.
pub(crate) async fn list(
    shared: &Shared,
    request: &v1::ListDeltasRequest,
) -> Result<v1::ListDeltasReply, Error> {
    let node = shared.node()?;
    let wanted = lookup::listed(shared, &request.keyspace).await?;
    let directory = shared.catalog.current();
    let name_of = |handle: &Replica| {
        let mut keyspaces = directory.keyspaces();
        let found = keyspaces.find(|keyspace| keyspace.id == handle.record.keyspace);
        found.map(|keyspace| keyspace.name.clone()).unwrap_or_default()
    };
    let now_ms = now_ms(shared);
    let mut deltas = Vec::new();
    for handle in shared.all_ranges() {
        if wanted.is_some_and(|wanted| wanted != handle.record.keyspace) {
            continue;
        }
        let origins = handle.group.origins();
        for OfOrigin { origin, count, first, bytes } in shared.streams().unfolded_of(handle.id()) {
            let (held_back, by) = held_back(shared, &handle, origin, first);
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
    Ok(v1::ListDeltasReply { node: node.0, deltas })
}

/// Why what an origin took is not folded yet, and which nodes have to do with it.
fn held_back(
    shared: &Shared,
    handle: &Replica,
    origin: NodeId,
    first: Timestamp,
) -> (HeldBack, Vec<NodeId>) {
    let leadership = handle.group.leadership();
    if leadership.token.is_some() {
        let status = handle.group.status();
        let silent = status.silent_voters();
        return match status.voters.len() - silent.len() > status.voters.len() / 2 {
            true => (HeldBack::BeingFolded, Vec::new()),
            false => (HeldBack::NoQuorum, silent),
        };
    }
    let Some(leader) = leadership.leader.map(|leader| leader.node) else {
        let voters = handle.group.voters().into_iter().map(|replica| replica.node);
        return (HeldBack::NoLeader, voters.filter(|node| !is_live(shared, *node)).collect());
    };
    if !is_live(shared, leader) {
        return (HeldBack::LeaderSilent, vec![leader]);
    }
    let holders =
        shared.streams().holders(handle.record.keyspace, handle.record.span.start(), origin, first);
    match origin == leader || holders.contains(&leader) {
        true => (HeldBack::AtLeader, vec![leader]),
        false => (HeldBack::OnItsWay, vec![leader]),
    }
}
