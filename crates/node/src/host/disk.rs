//! Refuses writes while the disk is nearly full, so that what must be written still can be: what is in memory, and
//! compactions, which write before they give back. Deletes go on, for they are what makes room.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::shared::Shared;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Watches the free space for as long as the node runs.
pub(crate) async fn keep(shared: Arc<Shared>) {
    let least = shared.config.limits.free_space_floor;
    loop {
        let floor = if least == 0 { 0 } else { least.max(shared.engine.room_needed()) };
        match shared.engine.free_space() {
            Ok(free) => {
                shared.disk_full.send_if_modified(|full| {
                    // Back only with an eighth more than the floor, so that it does not flutter.
                    let now_full = if *full { free < floor + floor / 8 } else { free < floor };
                    let changed = now_full != *full;
                    *full = now_full;
                    if changed {
                        tracing::warn!(free, floor, refused = now_full, "writes and free space");
                    }
                    changed
                });
            }
            Err(error) => tracing::warn!(%error, "the free space cannot be read"),
        }
        tokio::select! {
            biased;
            () = shared.stop.cancelled() => return,
            () = sleep(LOOK_EVERY) => {}
        }
    }
}
