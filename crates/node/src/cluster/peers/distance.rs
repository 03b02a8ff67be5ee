//! Estimates the distance to a peer from pings.
//!
//! A node that takes a busy peer for a distant one sends smaller batches and accepts longer queues, which adds to the
//! load. So the estimate is a minimum that rises much more slowly than the round trip from which timeouts derive.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The first pings also wait for the connection, and for the start of the peer.
const PINGS_MIN: u32 = 8;
/// A slower ping raises the estimate by one part in this many. It doubles after about 700 such pings in a row.
const RISE: u32 = 1024;

/// The round trip to a peer without queueing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Distance {
    least: Option<Duration>,
    pings: u32,
}

impl Distance {
    pub(super) fn observe(&mut self, round_trip: Duration) {
        let raised = self.least.map_or(round_trip, |least| least + least / RISE);
        self.least = Some(raised.min(round_trip));
        self.pings = self.pings.saturating_add(1);
    }

    /// The estimate from the first ping on. At first, it may be too high.
    pub(super) fn so_far(self) -> Option<Duration> {
        self.least
    }

    /// The estimate, once enough pings have returned.
    pub(crate) fn get(self) -> Option<Duration> {
        self.least.filter(|_| self.pings >= PINGS_MIN)
    }
}

/// The largest of one duration for each peer. Requests read it, and only pings change it.
#[derive(Debug, Default)]
pub(super) struct Largest {
    nanos: AtomicU64,
}

impl Largest {
    pub(super) fn get(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Ordering::Relaxed))
    }

    /// Records the change of one duration. It reads `all` of them only if the largest has fallen. Calls must not
    /// overlap.
    pub(super) fn update(
        &self,
        before: Option<Duration>,
        after: Option<Duration>,
        all: impl Iterator<Item = Duration>,
    ) {
        let largest = Some(self.get());
        let largest =
            if before == largest && after < before { all.max() } else { largest.max(after) };
        self.nanos.store(largest.unwrap_or_default().as_nanos() as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_duration_follows_each_change() {
        let (largest, mut all) = (Largest::default(), [None; 3]);
        for (peer, ms, expected) in
            [(0, 5, 5), (1, 9, 9), (2, 9, 9), (1, 2, 9), (2, 1, 5), (0, 3, 3)]
        {
            let before = all[peer].replace(Duration::from_millis(ms));
            largest.update(before, all[peer], all.into_iter().flatten());
            assert_eq!(largest.get().as_millis(), expected);
        }
    }

    #[test]
    fn only_a_lasting_delay_is_a_distance() {
        let mut distance = Distance::default();
        let mut after = |pings, ms| {
            (0..pings).for_each(|_| distance.observe(Duration::from_millis(ms)));
            distance.get().map(|estimate| estimate.as_millis())
        };
        assert_eq!(after(7, 90), None);
        assert_eq!(after(1, 1), Some(1));
        assert_eq!(after(1_200, 90), Some(3));
        assert_eq!(after(4_000, 90), Some(90));
    }
}
