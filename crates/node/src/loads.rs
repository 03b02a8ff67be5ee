//! What nodes hold: for the node that plans where replicas go.

use std::collections::BTreeMap;

use futures::future::join_all;
use latitude_rpc::pb::peer::{LoadAnswer, RangeLoad};
use latitude_storage::{Column, key};
use latitude_types::{NodeId, RangeId};
use tokio::time::timeout;

use crate::liveness::{self, is_live};
use crate::shared::Shared;

/// What this node's store holds.
pub(crate) fn own(shared: &Shared) -> LoadAnswer {
    let size = |handle: crate::range_handle::RangeHandle| {
        let rows = key::base::value_span(handle.record.keyspace, &handle.group.span());
        let bytes = shared.engine.size_of(Column::Base, &rows);
        RangeLoad { range_id: handle.id().0, bytes }
    };
    LoadAnswer {
        disk_size: shared.engine.total_space().unwrap_or(0),
        disk_free: shared.engine.free_space().unwrap_or(0),
        ranges: shared.all_ranges().into_iter().map(size).collect(),
    }
}

/// What the stores of the nodes hold that answer.
#[derive(Default)]
pub(crate) struct Loads {
    nodes: BTreeMap<NodeId, LoadAnswer>,
    ranges: BTreeMap<RangeId, u64>,
}

impl Loads {
    /// Asks every live node.
    pub(crate) async fn ask(shared: &Shared) -> Self {
        let own_id = shared.node().unwrap_or_default();
        let directory = shared.catalog.current();
        let others = directory.nodes().map(|node| node.id);
        let others = others.filter(|node| *node != own_id && is_live(shared, *node));
        let patience = liveness::patience(shared);
        let asked = others.map(|node| async move {
            let answer = timeout(patience, shared.peers().load(node)).await;
            Some((node, answer.ok()?.ok()?))
        });
        let answers = join_all(asked.collect::<Vec<_>>()).await;
        let mut loads = Self::default();
        for (node, answer) in answers.into_iter().flatten().chain([(own_id, own(shared))]) {
            for range in &answer.ranges {
                let known = loads.ranges.entry(RangeId(range.range_id)).or_default();
                *known = range.bytes.max(*known);
            }
            loads.nodes.insert(node, answer);
        }
        loads
    }

    /// The size of a replica of the range, about; 0: not known.
    pub(crate) fn bytes(&self, range: RangeId) -> u64 {
        self.ranges.get(&range).copied().unwrap_or(0)
    }

    /// What a node's disk holds, and could hold; 0: not known.
    pub(crate) fn disk(&self, node: NodeId) -> (u64, u64) {
        let of_node = self.nodes.get(&node);
        let size = of_node.map_or(0, |load| load.disk_size);
        (size.saturating_sub(of_node.map_or(0, |load| load.disk_free)), size)
    }
}
