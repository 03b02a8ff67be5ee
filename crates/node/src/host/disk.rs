//! Refuses writes while the disk is nearly full: short of space or of inodes. This leaves room for flushes, and for
//! compactions, which write before they free anything. Deletes are still allowed, because they free space.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::Host;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Writes are refused below this many free inodes. The store's flushes and compactions need no more on a larger disk.
const INODE_FLOOR: u64 = 64;
/// Writes resume at this many free inodes. The files that come and go with compactions do not span the difference.
const INODES_TO_RESUME: u64 = 2 * INODE_FLOOR;

/// The resources of the disk that are below their floors.
#[derive(Default)]
pub(crate) struct Shortages {
    space: AtomicBool,
    inodes: AtomicBool,
}

/// Checks the disk now, and periodically until the node stops.
pub(super) fn watch(host: &Arc<Host>) {
    let watched = Arc::clone(host);
    let check = move || {
        check_space(&watched);
        check_inodes(&watched);
    };
    check();
    host.tasks.every("disk watch", CHECK_INTERVAL, check);
}

impl Host {
    /// Writes are refused below this many free bytes.
    pub(crate) fn free_space_floor(&self) -> u64 {
        let least = self.config.limits.free_space_floor;
        if least == 0 { 0 } else { least.max(self.engine.room_needed()) }
    }

    /// Whether the disk is short of space or of inodes.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk.space.load(Ordering::Relaxed) || self.disk.inodes.load(Ordering::Relaxed)
    }

    /// Whether the disk is full although it has space. XFS and ZFS make inodes from free space, and run out of both.
    pub(crate) fn lacks_inodes(&self) -> bool {
        self.disk.inodes.load(Ordering::Relaxed) && !self.disk.space.load(Ordering::Relaxed)
    }

    /// Why the disk counts as full, if it does.
    pub(crate) fn disk_problem(&self) -> &'static str {
        match self.lacks_inodes() {
            true => "the disk of this node is short of inodes",
            false => "free disk space on this node is below the minimum",
        }
    }
}

fn check_space(host: &Host) {
    let floor = host.free_space_floor();
    let free = match host.engine.free_space() {
        Ok(free) => free,
        Err(error) => return tracing::warn!(%error, "cannot read the free disk space"),
    };
    // Writes resume only at an eighth above the floor, so that the state does not flap.
    if let Some(refused) = update(&host.disk.space, free, floor, floor + floor / 8) {
        tracing::warn!(free, floor, refused, "free disk space crossed the floor for writes");
    }
}

fn check_inodes(host: &Host) {
    if host.config.limits.free_space_floor == 0 {
        return;
    }
    let free = match host.engine.free_inodes() {
        Ok(free) => free.unwrap_or(u64::MAX),
        Err(error) => return tracing::warn!(%error, "cannot read the free inodes"),
    };
    if let Some(refused) = update(&host.disk.inodes, free, INODE_FLOOR, INODES_TO_RESUME) {
        let floor = INODE_FLOOR;
        tracing::warn!(free, floor, refused, "free inodes crossed the floor for writes");
    }
}

/// A shortage begins below `floor`, and ends at `enough`. Returns the new state if it has changed.
fn update(shortage: &AtomicBool, free: u64, floor: u64, enough: u64) -> Option<bool> {
    let is_short = free < if shortage.load(Ordering::Relaxed) { enough } else { floor };
    (shortage.swap(is_short, Ordering::Relaxed) != is_short).then_some(is_short)
}
