//! Lets the watches of a node build their large frames a few at a time.
//!
//! One batch of events can wake thousands of watches. The runtime runs ready tasks in order, so each step of another
//! request would wait until all those frames are built. Instead, a turn wakes one watch, and lasts until the other
//! ready tasks have run. It waits for no timer.

use std::sync::Arc;

use latitude_types::KeyspaceId;
use tokio::task::yield_now;
use tokio_util::task::AbortOnDropHandle;

use super::Host;
use super::tasks::spawn_detached;

/// The most turns at a time. A step of another request waits for about this many frames.
pub(crate) const TURNS_MAX: usize = 8;

/// A place in the queue. It resolves when its watch may build one frame, and is given up when it is dropped.
pub(crate) type Place = AbortOnDropHandle<()>;

/// Queues a watch.
///
/// A task of its own takes the turn. A connection may stop polling a watch whose client does not read, and such a
/// watch would keep its turn forever.
pub(crate) fn enqueue(host: &Arc<Host>, keyspace: KeyspaceId) -> Place {
    let host = Arc::clone(host);
    Place::new(spawn_detached("turn of a watch", async move {
        let _turn = host.large_frames.take(keyspace).await;
        yield_now().await;
    }))
}
