//! Lengthens the timeouts of a client that is far from all nodes, so that it takes no slow node for a dead one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Up to this round trip, the usual timeouts suffice.
const NEAR_MAX: Duration = Duration::from_millis(500);
/// A new connection with TLS is silent for three round trips.
const ROUND_TRIPS: u32 = 4;

/// The shortest time in which any node has replied to `Hello`. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Distance(Arc<Mutex<Option<Duration>>>);

impl Distance {
    pub(crate) fn observe(&self, round_trip: Duration) {
        let mut shortest = self.0.lock();
        *shortest = Some(shortest.map_or(round_trip, |known| known.min(round_trip)));
    }

    pub(crate) fn is_known(&self) -> bool {
        self.0.lock().is_some()
    }

    /// The `usual` timeout, or a longer one for a distant client.
    pub(crate) fn stretch(&self, usual: Duration) -> Duration {
        let far = self.0.lock().filter(|round_trip| *round_trip > NEAR_MAX);
        far.map_or(usual, |round_trip| usual.max(ROUND_TRIPS * round_trip))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nearest_node_lengthens_timeouts() {
        let (distance, ms) = (Distance::default(), Duration::from_millis);
        for (round_trip, timeout) in [(2000, 8000), (9000, 8000), (501, 2004), (500, 1000)] {
            distance.observe(ms(round_trip));
            assert_eq!(distance.stretch(ms(1000)), ms(timeout));
        }
    }
}
