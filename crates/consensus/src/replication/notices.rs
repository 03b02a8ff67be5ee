//! Drops redundant commit notices. A notice is an append without entries, which only carries the commit
//! index.
//!
//! Every append carries that index. While new entries closely follow commits, a notice waits briefly for the
//! next entry, and is dropped if one arrives. That halves the messages of a write. Otherwise the notice is
//! sent at once, because reads at the follower may wait for it. Raft treats a dropped notice as a lost
//! message.

use std::time::Duration;

use tokio::time::Instant;

/// How long a notice waits.
const WAIT: Duration = Duration::from_millis(1);
/// Notices start to wait after this many in a row were followed by an entry within [`WAIT`].
const STREAK_MIN: u32 = 8;

/// The notices of one replication stream.
pub(crate) struct Notices<N> {
    /// The deadline of the first notice since the last entry.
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

    /// Records that an append with entries is sent. It replaces the waiting notice.
    pub(crate) fn entries(&mut self, now: Instant) {
        if let Some(due) = self.due.take() {
            let is_prompt = self.held.take().is_some() || now < due;
            self.streak = if is_prompt { self.streak.saturating_add(1) } else { 0 };
        }
    }

    /// The time to [release](Self::release) the waiting notice.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| self.held.is_some())
    }

    /// Returns the waiting notice for sending, because no entry arrived in time.
    pub(crate) fn release(&mut self) -> Option<N> {
        self.streak = 0;
        self.held.take()
    }
}
