//! Saves commit notices: appends without entries, which only tell a follower the commit index.
//!
//! Each append carries that index. While entries follow commits at once, a notice waits a moment for the next entry, and
//! is dropped if one comes: that halves the messages of a write. Otherwise it leaves at once, because reads at the
//! follower may wait for it. To Raft a dropped notice is a lost message.

use std::time::Duration;

use tokio::time::Instant;

/// How long a notice waits.
const WAIT: Duration = Duration::from_millis(1);
/// Notices wait once so many in a row were followed by an entry within that time.
const STREAK_MIN: u32 = 8;

/// The notices of one replication stream.
pub(crate) struct Notices<N> {
    /// The end of the wait of the first notice since the last entry.
    due: Option<Instant>,
    held: Option<N>,
    streak: u32,
}

impl<N> Notices<N> {
    pub(crate) fn new() -> Self {
        Self { due: None, held: None, streak: 0 }
    }

    /// Returns the notice if it must be sent now.
    pub(crate) fn notice(&mut self, notice: N, now: Instant) -> Option<N> {
        self.due.get_or_insert(now + WAIT);
        self.held = Some(notice);
        self.held.take_if(|_| self.streak < STREAK_MIN)
    }

    /// An append with entries leaves, and replaces a notice that waits.
    pub(crate) fn entries(&mut self, now: Instant) {
        if let Some(due) = self.due.take() {
            let is_prompt = self.held.take().is_some() || now < due;
            self.streak = if is_prompt { self.streak.saturating_add(1) } else { 0 };
        }
    }

    /// When to [release](Self::release) the notice that waits.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| self.held.is_some())
    }

    /// No entry came in time: returns the notice to send.
    pub(crate) fn release(&mut self) -> Option<N> {
        self.streak = 0;
        self.held.take()
    }
}
