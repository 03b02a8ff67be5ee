//! What is not folded yet, as this node sees it, and what holds it back: for operators.

use latitude_range::Overlay;
use latitude_rpc::pb::v1::{self, HeldBack};
use latitude_types::{Error, NodeId, RangeId, Timestamp};

use crate::cluster::liveness::is_live;
use crate::kv::lookup;
use crate::replica::handle::Replica;
use crate::shared::Shared;
use crate::streams::Streams;

/// All that is held here.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unfolded {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
    /// How long ago the oldest was taken; 0: there is none.
    pub(crate) oldest_ms: u64,
}

/// The unfolded local writes at this node, counted.
pub(crate) fn unfolded_in_all(shared: &Shared) -> Unfolded {
    let Some(streams) = shared.streams.get() else { return Unfolded::default() };
    let now_ms = now_ms(shared);
    let state = streams.state();
    let overlays = || state.overlays.values();
    let first = overlays().flat_map(Overlay::origins).map(|(_, _, first)| first.ms()).min();
    Unfolded {
        count: overlays().map(Overlay::len).sum(),
        bytes: overlays().map(Overlay::bytes).sum(),
        oldest_ms: first.map_or(0, |first| now_ms.saturating_sub(first)),
    }
}

/// The hybrid clock of a node at rest stands still; its physical clock does not.
fn now_ms(shared: &Shared) -> u64 {
    Timestamp::from_unix_ms(shared.clock.hybrid().physical_us() / 1000).ms()
}

/// Of one origin in one range, here.
struct OfOrigin {
    origin: NodeId,
    count: usize,
    first: Timestamp,
    bytes: usize,
}

/// The unfolded local writes at this node, by range and origin.
pub(crate) async fn unfolded(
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

impl Streams {
    fn unfolded_of(&self, range: RangeId) -> Vec<OfOrigin> {
        let state = self.state();
        let Some(overlay) = state.overlays.get(&range) else { return Vec::new() };
        let of_origin = |(origin, count, first): (NodeId, usize, Timestamp)| {
            let all = overlay.of_origin(origin, Timestamp::ZERO, Timestamp(u64::MAX));
            let bytes = all.map(|delta| delta.size()).sum();
            OfOrigin { origin, count, first, bytes }
        };
        overlay.origins().map(of_origin).collect()
    }
}
