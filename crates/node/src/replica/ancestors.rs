//! Finds the replicas that still have the keys of a later range, because they lack a split or a merge.
//!
//! A dependency on a range binds those replicas too. Otherwise a session could write in the range, and then read an older
//! value from one of them.

use std::sync::Arc;

use latitude_directory::{Directory, Lineage};
use latitude_types::RangeId;
use parking_lot::Mutex;

use super::Replicas;
use super::handle::Replica;

/// The replicas that were behind one version of the directory. Epochs only rise, so no other open replica can fall behind
/// it. The list is nearly always empty.
#[derive(Default)]
pub(super) struct Outdated(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The version of the directory, and how many replicas had opened.
    at: (u64, u64),
    ranges: Arc<[RangeId]>,
}

impl Replicas {
    /// The replicas from which a range descends. It may have merged.
    pub(crate) fn ancestors(&self, directory: &Directory, range: Lineage<'_>) -> Vec<Replica> {
        let outdated = self.outdated(directory);
        outdated
            .iter()
            .filter_map(|id| self.get(*id))
            .filter(|handle| handle.precedes(range))
            .collect()
    }

    fn outdated(&self, directory: &Directory) -> Arc<[RangeId]> {
        let (current, mut known) = ((directory.version(), self.opened()), self.outdated.0.lock());
        if known.at != current {
            let is_behind = |handle: &&Replica| {
                directory.epoch(handle.id()).is_none_or(|epoch| handle.group.epoch() < epoch)
            };
            *known = Known {
                at: current,
                ranges: self.all().iter().filter(is_behind).map(Replica::id).collect(),
            };
        }
        Arc::clone(&known.ranges)
    }
}

impl Replica {
    /// Whether a range descends from this replica's current state.
    pub(crate) fn precedes(&self, range: Lineage<'_>) -> bool {
        let origins = Arc::clone(&self.group.origins().borrow());
        range.descends_from(origins.keyspace, &origins.span, origins.epoch)
    }
}
