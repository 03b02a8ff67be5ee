//! The replicas that are awake. Frequent loops visit only these: a quiet replica applies nothing and keeps its leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::liveness::{is_live, is_mute, others};
use crate::replica::handle::Replica;
use crate::shared::Shared;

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
    pub(crate) fn next(&mut self, shared: &Shared) -> Vec<Replica> {
        let version = shared.catalog.current().version();
        if self.all.is_some_and(|(at, seen)| seen == version && at.elapsed() < ALL_EVERY) {
            return shared.awake_ranges();
        }
        self.all = Some((Instant::now(), version));
        shared.all_ranges()
    }
}

/// Sends heartbeats and makes unused ranges quiet, for as long as the node runs.
pub(crate) async fn keep(shared: Arc<Shared>) {
    let config = &shared.config;
    let drive = shared.registry.clone().drive(config.settings, config.limits.leaders_kept_awake);
    shared.stop.run_until_cancelled(drive).await;
}

/// Wakes the replicas that rely on a node which was lost, has returned or has restarted.
pub(crate) fn follow_nodes(shared: &Shared) {
    let live = others(shared).into_iter();
    let live = live.filter(|node| is_live(shared, *node) && !is_mute(shared, *node));
    shared.registry.set_live(live.map(|node| (node, shared.peers().state(node).starts)).collect());
}

impl Shared {
    /// The node's replicas that are not quiet.
    pub(crate) fn awake_ranges(&self) -> Vec<Replica> {
        let awake = self.registry.awake();
        let ranges = self.ranges.read();
        awake.iter().filter_map(|range| ranges.get(range).cloned()).collect()
    }
}
