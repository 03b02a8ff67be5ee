//! Expires keys that transactions may have locked.
//!
//! Apply skips a locked key, and a busy key is always locked. So the leader reserves the key in its
//! [queue](crate::replica::lock_queue), and proposes the expiry directly behind the Finish of the last holder.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use latitude_range::Expire;
use latitude_types::Error;
use tokio::time::sleep;

use super::append;
use crate::kv::Kv;
use crate::replica::closed_timestamps::gone;
use crate::replica::errors::not_leader;
use crate::replica::handle::Replica;

/// How often a waiting expiry checks that it may go on.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// On the leader: removes those of the keys that are due, each as soon as it is unlocked. Leaves the remaining keys once
/// `may_go_on` is false.
pub(super) async fn expire_after_locks(
    kv: &Kv,
    handle: &Replica,
    Expire { keys, replaced }: Expire,
    may_go_on: impl Fn() -> bool,
) -> Result<(), Error> {
    let (mut applied, mut releases) = (handle.group.locks(), handle.lock_queue.releases());
    let mut reservation = handle.lock_queue.reserve(keys.into_iter().collect());
    let mut entries = Vec::new();
    while !reservation.keys().is_empty() && may_go_on() {
        if !handle.leads() {
            return Err(not_leader(handle.id(), handle.group.leadership().leader));
        }
        let locks = Arc::clone(&applied.borrow_and_update());
        if let Some(free) = reservation.take_free(&locks) {
            // The entry is queued before the drop of `free` lets the Prepares follow.
            let keys = free.keys().iter().cloned().collect();
            entries.push(append(kv, handle, Expire { keys, replaced: replaced.clone() }));
            continue;
        }
        tokio::select! {
            biased;
            _ = releases.changed() => {}
            changed = applied.changed() => changed.map_err(|_| gone())?,
            () = sleep(CHECK_EVERY) => {}
        }
    }
    drop(reservation);
    try_join_all(entries).await.map(drop)
}
