//! Records the changes of this node's own health as events.

use std::collections::BTreeSet;

use crate::host::events::EventKind;
use crate::host::log_throttle::LogThrottle;
use crate::replica::Replicas;

#[derive(Default)]
pub(super) struct OwnHealth {
    /// The problems at the last check.
    problems: BTreeSet<String>,
    slow_syncs: LogThrottle<()>,
}

impl OwnHealth {
    pub(super) fn check(&mut self, replicas: &Replicas) {
        let (host, problems) = (&replicas.host, problems(replicas));
        for problem in problems.difference(&self.problems) {
            host.record_event(EventKind::Health, problem);
        }
        for problem in self.problems.difference(&problems) {
            host.record_event(EventKind::Health, format!("resolved: {problem}"));
        }
        self.problems = problems;

        // A follower serves no request that would reveal its slow disk.
        let sync_ms = host.metrics.syncs.take_longest().as_millis() as u64;
        if sync_ms >= host.settings.slow_request.ms() && self.slow_syncs.should_log(()) {
            tracing::warn!(node = %replicas.cluster.node().unwrap_or_default(), sync_ms, "slow sync");
            let message = format!("the disk is slow: a sync took at least {sync_ms} ms");
            host.record_event(EventKind::Health, message);
        }
    }
}

fn problems(replicas: &Replicas) -> BTreeSet<String> {
    let (host, cluster) = (&replicas.host, &replicas.cluster);
    let has_damage = !replicas.quarantined.lock().is_empty();
    let conditions = [
        (host.is_disk_full(), host.disk_problem()),
        (cluster.peers.is_unsynced(), "the clock differs from those of most nodes"),
        (cluster.slowness().is_some(), "the node is much slower than its peers"),
        (cluster.quarantine().is_some(), "the store is quarantined"),
        (has_damage, "replicas are quarantined"),
    ];
    let faults =
        conditions.into_iter().filter(|(holds, _)| *holds).map(|(_, text)| text.to_owned());
    let shedding = host.metrics.shedding.report().into_iter();
    faults.chain(shedding.map(|shed| format!("the node sheds load: {}", shed.cause))).collect()
}
