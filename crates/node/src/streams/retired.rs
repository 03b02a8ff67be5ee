//! Discards the state that the streams keep for retired ranges and nodes, in memory and in the store.

use latitude_directory::{Directory, Retired};
use latitude_storage::{Batch, Column, key};
use latitude_types::{NodeId, OriginTimestamps, Timestamp};

use super::Streams;

impl Streams {
    /// Only the checkpoint's task calls this, so no checkpoint in flight writes a row again.
    pub(super) fn forget_retired(&self, retired: &Retired) -> latitude_storage::Result<()> {
        let stays = |node: &NodeId| !retired.has_node(*node);
        self.inner.nudged.lock().retain(|node, _| stays(node));
        self.inner.subscribers.lock().retain(|(node, origin), _| stays(node) && stays(origin));
        {
            let mut state = self.state();
            state.checkpoint.forget_retired(retired);
            state.followers.retain(stays);
            state.subscribed.retain(|node, _| stays(node));
            state.followed.retain(|node, _| stays(node));
            state.used_admissions.retain(|node, _| stays(node));
            state.refused_below.retain(|(node, _), _| stays(node));
        }
        let mut batch = Batch::new();
        for span in [key::node::all_applied(), key::node::visibles()] {
            for row in self.inner.engine.scan(Column::Node, span.into()) {
                let (row_key, _) = row?;
                if key::node::decode_applied(&row_key).is_some_and(|range| retired.has_range(range))
                    || key::node::decode_visible(&row_key).is_some_and(|node| !stays(&node))
                {
                    batch.delete(Column::Node, row_key.to_vec());
                }
            }
        }
        if batch.is_empty() { Ok(()) } else { self.inner.engine.write(batch) }
    }

    /// The dependencies that a sweep removes from old rows: stable ones, and all on retired nodes.
    pub(super) fn stable_or_retired(&self, directory: &Directory) -> OriginTimestamps {
        let mut stable = self.all_stable();
        for node in directory.gone_nodes().filter(|node| directory.retired().has_node(node.id)) {
            stable.advance(node.id, Timestamp::MAX);
        }
        stable
    }
}
