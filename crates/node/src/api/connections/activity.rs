//! The movement of bytes on an inbound connection. HTTP/2 reports only whole frames, which take seconds on a slow
//! link.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Received bytes count in blocks of this size. Some clients answer each progress frame with an HTTP/2 ping, which
/// must not cause the next progress frame.
const BLOCK_LEN: u64 = 256;
/// How long a full socket may accept nothing although its client reads. The kernel frees its buffer in large steps.
const DRAIN_GAP_MAX: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(crate) struct Activity {
    bytes_received: AtomicU64,
    block_received: Notify,
    /// When the socket last accepted bytes after it was full.
    drained: Mutex<Option<Instant>>,
}

impl Activity {
    pub(crate) fn on_received(&self, bytes: u64) {
        let before = self.bytes_received.fetch_add(bytes, Ordering::SeqCst);
        if before % BLOCK_LEN + bytes >= BLOCK_LEN {
            self.block_received.notify_waiters();
        }
    }

    pub(crate) fn bytes_received(&self) -> u64 {
        self.bytes_received.load(Ordering::SeqCst)
    }

    pub(crate) fn blocks_received(&self) -> u64 {
        self.bytes_received() / BLOCK_LEN
    }

    /// Waits until more than `blocks` were received.
    pub(crate) async fn received_beyond(&self, blocks: u64) {
        // Created first, so that it misses no block after the check.
        let received = self.block_received.notified();
        if self.blocks_received() <= blocks {
            received.await;
        }
    }

    pub(crate) fn on_drained(&self) {
        *self.drained.lock() = Some(Instant::now());
    }

    /// Whether the client reads, but more slowly than the node sends.
    pub(crate) fn is_draining(&self) -> bool {
        self.drained.lock().is_some_and(|drained| drained.elapsed() < DRAIN_GAP_MAX)
    }
}
