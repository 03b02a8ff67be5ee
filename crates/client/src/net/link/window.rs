//! The bound on the commands and bytes in flight on a link. Further commands wait in order.
//!
//! They wait before they are built, so they hold no write id, and their timeout is fresh when they are sent.

use std::sync::Arc;
use std::time::Duration;

use latitude_types::{Error, Reason};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::Link;
use crate::net::pace::Median;

/// The most bytes of keys and values in flight.
const BYTES_MAX: usize = 32 << 20;
/// After a long wait, a command needs this multiple of the median latency. With only the median, half of the
/// commands that leave a standing queue would expire at the node.
const LATENCY_MARGIN: u32 = 3;

/// The room of one command. Dropping it admits the next.
pub(crate) type Permit = OwnedSemaphorePermit;

#[derive(Debug)]
pub(crate) struct Window {
    /// A slot is one command, or an equal share of [`BYTES_MAX`].
    slots: Arc<Semaphore>,
    capacity: usize,
    /// From entering the window to a successful reply.
    pub(super) latency: Median,
}

impl Window {
    pub(super) fn new(commands_max: usize) -> Self {
        let capacity = commands_max.clamp(1, BYTES_MAX);
        Self { slots: Arc::new(Semaphore::new(capacity)), capacity, latency: Median::default() }
    }

    /// Takes room for a command, unless it would have to wait.
    pub(crate) fn try_enter(&self, bytes: usize) -> Option<Permit> {
        Arc::clone(&self.slots).try_acquire_many_owned(self.slots_for(bytes)).ok()
    }

    /// Waits for room. `None` if it comes too late for a reply before the deadline.
    pub(crate) async fn enter(&self, bytes: usize, deadline: Instant) -> Option<Permit> {
        let began = Instant::now();
        let room = Arc::clone(&self.slots).acquire_many_owned(self.slots_for(bytes));
        let permit = timeout_at(deadline, room).await.ok()?.ok()?;
        let latency = self.latency.get().unwrap_or(Duration::ZERO);
        let needed = began.elapsed().clamp(latency, latency * LATENCY_MARGIN);
        (Instant::now() + needed < deadline).then_some(permit)
    }

    fn slots_for(&self, bytes: usize) -> u32 {
        (1 + bytes / (BYTES_MAX / self.capacity)).min(self.capacity) as u32
    }
}

impl Link {
    /// The error of a command that waited behind others, and was never sent.
    pub(crate) fn queue_error(&self) -> Error {
        let message = format!(
            "the request was not sent, because the earlier requests to {} took too long: send fewer at once, or use a longer timeout",
            self.address()
        );
        Error::new(Reason::TooManyRequests, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_bounded_and_any_command_fits_alone() {
        let window = Window::new(1024);
        let permits: Vec<_> = std::iter::from_fn(|| window.try_enter(1_000_000)).collect();
        assert_eq!(permits.len(), BYTES_MAX / 1_000_000);
        drop(permits);
        assert!(window.try_enter(2 * BYTES_MAX).is_some());
    }
}
