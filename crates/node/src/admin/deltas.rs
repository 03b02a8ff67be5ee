//! Lists the local writes that are not folded yet, with the reason for each delay.

use std::collections::BTreeSet;
use std::sync::Arc;

use latitude_directory::RangeRecord;
use latitude_rpc::pb::v1::{self, HeldBack};
use latitude_types::{Error, NodeId, Reason, Timestamp};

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
    // A starting node knows no range yet, so its list would be empty although its store has deltas.
    if directory.version() == 0 {
        let message = "this node has not loaded the list of ranges yet: retry";
        return Err(Error::new(Reason::ReplicaBehind, message));
    }
    let now_ms = kv.streams.now_ms();
    let clock = kv.host.clock.hybrid().reading().clock.0;
    let row = |record: &RangeRecord, total: &OfOrigin, held_back: HeldBack| {
        let keyspace = directory.keyspaces().find(|keyspace| keyspace.id == record.keyspace);
        v1::UnfoldedDeltas {
            range_id: record.id.0,
            keyspace: keyspace.map(|keyspace| keyspace.name.clone()).unwrap_or_default(),
            origin: total.origin.0,
            count: total.count as u64,
            bytes: total.bytes as u64,
            oldest_ms: now_ms.saturating_sub(total.first.ms()),
            held_back: held_back as i32,
            ..v1::UnfoldedDeltas::default()
        }
    };
    let is_wanted = |record: &RangeRecord| wanted.is_none_or(|wanted| wanted == record.keyspace);
    let (mut deltas, mut listed) = (Vec::new(), BTreeSet::new());
    for handle in kv.replicas.all().iter().filter(|handle| is_wanted(&handle.record)) {
        listed.insert(handle.id());
        let origins = Arc::clone(&handle.group.origins().borrow());
        for total in kv.streams.unfolded_of(handle.id()) {
            let (held_back, by) = held_back(kv, handle, total.origin, total.first);
            let origin = origins.iter().find(|origin| origin.node == total.origin);
            let holder = kv.streams.stopping_transaction(handle.id(), total.origin, Timestamp::MAX);
            deltas.push(v1::UnfoldedDeltas {
                transaction: holder.map(|id| id.to_string()).unwrap_or_default(),
                folded: origin.map_or(0, |origin| origin.folded.0),
                held_back_by: by.into_iter().map(|node| node.0).collect(),
                ..row(&handle.record, &total, held_back)
            });
        }
    }
    // Backups and operators take an empty list as proof that all writes are in the log.
    for (_, record) in directory.replicas_on(node) {
        if is_wanted(record) && listed.insert(record.id) {
            let totals = kv.streams.stored_for(record);
            deltas.extend(totals.iter().map(|total| row(record, total, HeldBack::ReplicaClosed)));
        }
    }
    let mut others = Vec::new();
    if request.all_nodes {
        let own = || v1::ListDeltasRequest { all_nodes: false, ..request.clone() };
        others =
            broadcast(&kv.cluster, |mut admin| async move { admin.list_deltas(own()).await }).await;
    }
    Ok(v1::ListDeltasReply { node: node.0, deltas, others, clock })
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
