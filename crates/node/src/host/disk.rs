//! Refuses writes while the disk is nearly full. This leaves space for flushes, and for compactions, which
//! write before they free space. Deletes are still allowed, because they free space.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Host;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the free space now, and periodically until the node stops.
pub(super) fn watch(host: &Arc<Host>) {
    check(host);
    let watched = Arc::clone(host);
    host.tasks.every("disk watch", CHECK_INTERVAL, move || check(&watched));
}

impl Host {
    /// Writes are refused below this many free bytes.
    pub(crate) fn free_space_floor(&self) -> u64 {
        let least = self.config.limits.free_space_floor;
        if least == 0 { 0 } else { least.max(self.engine.room_needed()) }
    }
}

fn check(host: &Host) {
    let floor = host.free_space_floor();
    let free = match host.engine.free_space() {
        Ok(free) => free,
        Err(error) => return tracing::warn!(%error, "cannot read the free disk space"),
    };
    // Writes resume only at an eighth above the floor, so that the state does not flap.
    let is_full = free < if host.is_disk_full() { floor + floor / 8 } else { floor };
    if host.disk_full.swap(is_full, Ordering::Relaxed) != is_full {
        tracing::warn!(
            free,
            floor,
            refused = is_full,
            "free disk space crossed the floor for writes"
        );
    }
}
