//! The replicas that are awake. Periodic loops visit only these: a quiet replica applies nothing and keeps its leader.

use std::time::Duration;

use tokio::time::Instant;

use super::Replicas;
use crate::replica::handle::Replica;

/// How often a loop visits the quiet replicas too.
const ALL_EVERY: Duration = Duration::from_secs(60);

/// Chooses the replicas for each pass of a loop. A loop that finds lasting work in a replica keeps it awake.
#[derive(Default)]
pub(crate) struct Visits {
    /// The last pass over all replicas, and the version of the directory at that time.
    all: Option<(Instant, u64)>,
}

impl Visits {
    /// The replicas that are awake; all of them at first, after a change of the directory, and once a minute.
    pub(crate) fn next(&mut self, replicas: &Replicas) -> Vec<Replica> {
        if self.is_full_pass(replicas) { replicas.all() } else { replicas.awake() }
    }

    /// Whether the pass that begins now must visit all replicas.
    pub(super) fn is_full_pass(&mut self, replicas: &Replicas) -> bool {
        let version = replicas.cluster.catalog.current().version();
        if self.all.is_some_and(|(at, seen)| seen == version && at.elapsed() < ALL_EVERY) {
            return false;
        }
        self.all = Some((Instant::now(), version));
        true
    }
}

/// Wakes the replicas that rely on a node which was lost, has returned or has restarted.
pub(crate) fn update_liveness(replicas: &Replicas) {
    let cluster = &replicas.cluster;
    let live = cluster.other_nodes().into_iter();
    let live = live.filter(|node| cluster.is_reachable(*node) && !cluster.cannot_connect(*node));
    // A leader with a damaged store cannot wake its followers.
    let live = live.filter(|node| !cluster.has_damaged_store(*node));
    replicas.registry.set_live(live.map(|node| (node, cluster.peers.state(node).starts)).collect());
}
