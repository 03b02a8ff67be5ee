//! Waits and deadlines that grow with the distance between nodes.

use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::peers::Peers;

/// A fixed time plus a number of round trips.
#[derive(Clone, Copy)]
pub(crate) struct Wait {
    pub(crate) fixed: Duration,
    pub(crate) round_trips: u32,
}

impl Wait {
    /// Its length for one peer with this round trip.
    pub(crate) fn with_round_trip(self, round_trip: Duration) -> Duration {
        self.fixed + self.round_trips * round_trip
    }

    /// Its length for the most distant peer.
    pub(crate) fn duration(self, peers: &Peers) -> Duration {
        self.with_round_trip(peers.round_trip_max())
    }

    /// Its end for the most distant peer, if it starts now.
    pub(crate) fn deadline(self, peers: &Peers) -> Instant {
        Instant::now() + self.duration(peers)
    }
}

/// The time at which to give up a request that arrived at `started`: one round trip before its deadline, so that the
/// error reaches the client in time.
pub(crate) fn give_up_at(cluster: &Cluster, deadline: Instant, started: Instant) -> Instant {
    let whole = deadline.saturating_duration_since(started);
    let round_trip = cluster.peers.round_trip_max().max(Duration::from_millis(5));
    deadline - round_trip.min(whole / 4)
}

/// The time at which a write leaves all its queues. The rest is for the write itself, because a timeout there would leave
/// its outcome unknown.
pub(crate) fn end_of_queueing(started: Instant, give_up: Instant) -> Instant {
    started + give_up.saturating_duration_since(started) * 3 / 4
}
