//! Counts the bytes of a link's unanswered calls, from the moment at which they are queued.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use latitude_consensus::SMALL_BYTES_MAX;

/// The backlog of one link.
#[derive(Default)]
pub(super) struct Backlog(Arc<AtomicUsize>);

/// The bytes of one call. They leave the backlog when this is dropped.
pub(super) struct Share {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts a call, unless it is small.
    pub(super) fn add(&self, bytes: usize) -> Option<Share> {
        (bytes > SMALL_BYTES_MAX).then(|| {
            self.0.fetch_add(bytes, Ordering::Relaxed);
            Share { total: Arc::clone(&self.0), bytes }
        })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
