//! Chooses the connection for the appends to one follower, so that large appends do not delay other ranges.
//!
//! The connection changes only while no append is in flight. Otherwise a small append would overtake a large one, the
//! follower would reject it, and Raft would send both again.

use std::time::Duration;

use tokio::time::Instant;

use crate::quiet::is_within;
use crate::replication::network::Class;

/// An append with more bytes than this is large.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// Small appends follow a large one on its connection for this long, because each change may cost a round trip.
const LARGE_FOR: Duration = Duration::from_secs(5);

/// The connection that one replication stream uses.
#[derive(Default)]
pub(crate) struct AppendClass {
    /// When the last large append was sent. `None` while the stream uses the connection for small appends.
    last_large: Option<Instant>,
}

impl AppendClass {
    /// Returns the class for an append of this size. `None`: the append must wait until none is in flight.
    pub(crate) fn choose(&mut self, bytes: usize, has_in_flight: bool) -> Option<Class> {
        let last_large = match bytes > SMALL_BYTES_MAX {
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
        let (small, large) = (SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1);
        let mut append_class = AppendClass::default();
        assert_eq!(append_class.choose(small, true), Some(Class::Raft));
        assert_eq!(append_class.choose(large, true), None);
        assert_eq!(append_class.choose(large, false), Some(Class::LargeAppends));
        assert_eq!(append_class.choose(small, false), Some(Class::LargeAppends));
        tokio::time::sleep(2 * LARGE_FOR).await;
        assert_eq!(append_class.choose(small, true), None);
        assert_eq!(append_class.choose(small, false), Some(Class::Raft));
    }
}
