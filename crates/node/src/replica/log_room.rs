//! Gives a share of the free disk space to the logs that are kept for absent members.

use std::sync::Arc;
use std::time::Duration;

use super::Replicas;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Sets the room now, and periodically until the node stops. Call it before a replica opens and purges its log.
pub(crate) fn watch(replicas: &Arc<Replicas>) {
    if replicas.host.config.limits.kept_log_percent > 0 {
        let mut visited = None;
        update(replicas, &mut visited);
        let watched = Arc::clone(replicas);
        replicas
            .host
            .tasks
            .every("log room", CHECK_INTERVAL, move || update(&watched, &mut visited));
    }
}

/// `visited` is the version of the directory whose leaving replicas the room knows.
fn update(replicas: &Replicas, visited: &mut Option<u64>) {
    let (host, directory) = (&replicas.host, replicas.cluster.catalog.current());
    let room = replicas.shared.log_room();
    if visited.replace(directory.version()) != Some(directory.version()) {
        let leaving = directory
            .ranges()
            .flat_map(|range| range.leaving().iter().map(move |replica| (range.id, *replica)));
        room.set_replaced(leaving.collect());
    }
    // The disk watch reports a failure.
    let Ok(free) = host.engine.free_space() else { return };
    // The room shrinks to nothing before writes are refused.
    let spare = free.saturating_sub(host.free_space_floor());
    room.set(spare / 100 * u64::from(host.config.limits.kept_log_percent));
}
