//! Chooses the connection for the appends to one follower, so that large appends do not delay other ranges.
//!
//! The connection changes only while no entries are in flight. Otherwise a small append would overtake a large one, the
//! follower would reject it, and Raft would send both again.

use std::time::Duration;

use tokio::time::Instant;

use crate::quiet::is_within;
use crate::replication::network::Class;

/// A message of at most this size is never large, and is not part of a [backlog](crate::Transport::backlog).
pub const SMALL_BYTES_MAX: usize = 4 << 10;
/// A small message waits behind at most this many bytes of larger ones: half a second at 1 Mbit/s.
const BACKLOG_BYTES_MAX: usize = 64 << 10;
/// Small appends follow a large one on its connection for this long, because each change may cost a round trip.
const LARGE_FOR: Duration = Duration::from_secs(5);

/// Whether a message must avoid the connection for small messages, which has this `backlog`.
pub fn is_large(bytes: usize, backlog: impl FnOnce() -> usize) -> bool {
    bytes > SMALL_BYTES_MAX && bytes + backlog() > BACKLOG_BYTES_MAX
}

/// The connection that one replication stream uses.
#[derive(Default)]
pub(crate) struct AppendClass {
    /// When the last large append was sent. `None` while the stream uses the connection for small appends.
    last_large: Option<Instant>,
}

impl AppendClass {
    /// Returns the class for an append of this size. `None`: the append must wait until none is in flight.
    pub(crate) fn choose(
        &mut self,
        bytes: usize,
        has_in_flight: bool,
        backlog: impl FnOnce() -> usize,
    ) -> Option<Class> {
        // A busy range would fill the other connection again, and pay for two changes.
        let stays = self.last_large.is_some() && has_in_flight && bytes > SMALL_BYTES_MAX;
        let last_large = match stays || is_large(bytes, backlog) {
            true => Some(Instant::now()),
            false => self.last_large.filter(|sent| is_within(Some(*sent), LARGE_FOR)),
        };
        let changes = last_large.is_some() != self.last_large.is_some();
        if changes && has_in_flight {
            return None;
        }
        self.last_large = last_large;
        Some(if last_large.is_some() { Class::LargeAppends } else { Class::Raft })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_connection_changes_only_with_nothing_in_flight() {
        let (small, large) = (BACKLOG_BYTES_MAX, BACKLOG_BYTES_MAX + 1);
        let mut append_class = AppendClass::default();
        assert_eq!(append_class.choose(small, true, || 0), Some(Class::Raft));
        assert_eq!(append_class.choose(large, true, || 0), None);
        assert_eq!(append_class.choose(large, false, || 0), Some(Class::LargeAppends));
        assert_eq!(append_class.choose(small, false, || 0), Some(Class::LargeAppends));
        tokio::time::sleep(2 * LARGE_FOR).await;
        assert_eq!(append_class.choose(SMALL_BYTES_MAX, true, || 0), None);
        assert_eq!(append_class.choose(small, false, || 0), Some(Class::Raft));
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_moves_a_range_with_medium_appends_for_as_long_as_it_is_busy() {
        let (medium, full) = (SMALL_BYTES_MAX + 1, || BACKLOG_BYTES_MAX);
        let mut append_class = AppendClass::default();
        assert_eq!(append_class.choose(SMALL_BYTES_MAX, false, full), Some(Class::Raft));
        assert_eq!(append_class.choose(medium, false, full), Some(Class::LargeAppends));
        for (has_in_flight, class) in [(true, Class::LargeAppends), (false, Class::Raft)] {
            tokio::time::sleep(2 * LARGE_FOR).await;
            assert_eq!(append_class.choose(medium, has_in_flight, || 0), Some(class));
        }
    }
}
