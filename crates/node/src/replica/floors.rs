//! Keeps this node's replicas above the floors of its rows and sessions.
//!
//! A floor is a dependency on every range of a keyspace. An idle range meets it only with a closed timestamp, which
//! needs the range's quorum. So the node requests these timestamps before a request needs them, and stores them. It can
//! then serve its rows in a region that is cut off, also after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{CommitTimestamp, Floors, KeyspaceId, NodeId, RangeId};
use parking_lot::Mutex;

use super::Replicas;
use crate::replica::handle::Replica;

/// How often [`closer`] runs.
pub(super) const CLOSE_EVERY: Duration = Duration::from_secs(1);
/// The most requests in one run. Each wakes a quiet range, and costs it a round to its quorum.
const REQUESTS_MAX: usize = 10;

/// For each keyspace on this node, a floor that all its replicas meet. It saves most requests a visit of every replica.
#[derive(Default)]
pub(super) struct MetFloors(Mutex<Option<BTreeMap<KeyspaceId, CommitTimestamp>>>);

impl MetFloors {
    /// Must be called after a replica has opened. The replicas that are already open never go back.
    pub(super) fn invalidate(&self) {
        *self.0.lock() = None;
    }
}

impl Replicas {
    /// The replicas that may lack an entry below their floor, ordered by range.
    pub(crate) fn below(&self, floors: &Floors) -> Vec<Replica> {
        if floors.is_empty() {
            return Vec::new();
        }
        // Held during the visit, so that its result cannot overwrite an invalidation.
        let mut known = self.met_floors.0.lock();
        if let Some(met) = &*known
            && met.iter().all(|(keyspace, met)| floors.of(*keyspace) <= *met)
        {
            return Vec::new();
        }
        let met = known.insert(BTreeMap::new());
        let mut replicas = self.all();
        replicas.retain(|handle| {
            let (keyspace, complete) = (handle.record.keyspace, handle.complete_up_to());
            let least = met.entry(keyspace).or_insert(complete);
            *least = complete.min(*least);
            complete < floors.of(keyspace)
        });
        replicas
    }
}

/// The periodic job that requests closed timestamps for the replicas below a floor. They take turns.
pub(super) fn closer(replicas: Arc<Replicas>) -> impl FnMut() {
    let (mut last, mut keyspaces) = (RangeId(0), BTreeSet::new());
    move || {
        let in_use = replicas.snapshots.floors_in_use();
        let directory = replicas.cluster.catalog.current();
        let current = directory.keyspaces().map(|keyspace| keyspace.id).collect();
        if !std::mem::replace(&mut keyspaces, current).is_subset(&keyspaces) {
            // Rows and sessions still name the ranges of a dropped keyspace. After a restart they count as floors.
            let time = replicas.host.clock.hybrid().peek();
            in_use.add_common(CommitTimestamp { time, node: NodeId(u32::MAX) });
        }
        let mut due = replicas.below(&in_use.get());
        let done = due.partition_point(|handle| handle.id() <= last);
        due.rotate_left(done);
        let reachable = due.iter().filter(|handle| handle.has_live_leader(&replicas.cluster));
        for handle in reachable.take(REQUESTS_MAX) {
            handle.closed_timestamps.nudge();
            last = handle.id();
        }
    }
}
