//! Compares this host's wall clock with the clocks of the other nodes.
//!
//! ```text
//!   peers' wall clocks ─▶ is ours correct? ─▶ the majority's time ─▶ HybridClock::set_physical_us
//! ```
//!
//! A cluster's timestamps can be ahead of real time: all its wall clocks were wrong together, or it had only
//! one node when that node's clock was wrong. The nodes then continue together from the cluster's time. That
//! is safe, and waiting for real time to catch up would be an outage.

use std::time::Duration;

/// The clocks of another node, from one exchange of messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerClocks {
    /// The lead of its wall clock over ours, in microseconds; negative if it is behind.
    pub wall_ahead_us: i64,
    /// The lead of its physical reading over our wall clock, in microseconds.
    pub time_ahead_us: i64,
    /// The possible error of both: half the round trip.
    pub uncertainty_us: u64,
}

/// Whether this host's wall clock is correct.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WallVerdict {
    /// A majority of the nodes, this one included, has the same time.
    Right,
    /// A majority has a different time.
    Wrong {
        /// Our clock's smallest lead over those nodes, in microseconds; negative if it is behind.
        ahead_us: i64,
    },
    /// Too few nodes have replied, or no majority agrees.
    Undecided,
}

/// Checks this host's wall clock in a cluster of `cluster_size` nodes. Clocks agree if they differ by at most `limit`.
pub fn check_wall_clock(
    others: &[PeerClocks],
    cluster_size: usize,
    limit: Duration,
) -> WallVerdict {
    let limit_us = limit.as_micros() as u64;
    let differs = |other: &&PeerClocks| {
        other.wall_ahead_us.unsigned_abs() > limit_us.saturating_add(other.uncertainty_us)
    };
    let different: Vec<_> = others.iter().filter(differs).collect();
    let agree = 1 + others.len() - different.len();
    if agree * 2 > cluster_size {
        return WallVerdict::Right;
    }
    let least = different.iter().min_by_key(|other| other.wall_ahead_us.unsigned_abs());
    match least {
        Some(least) if different.len() * 2 > cluster_size => {
            WallVerdict::Wrong { ahead_us: least.wall_ahead_us.saturating_neg() }
        }
        _ => WallVerdict::Undecided,
    }
}

/// The time that a majority of `cluster_size` nodes has reached, as an offset from this host's wall clock in
/// microseconds; `None` if too few nodes have replied. `own` is this node's offset, if it counts.
pub fn majority_time(others: &[PeerClocks], own: Option<i64>, cluster_size: usize) -> Option<i64> {
    let mut ahead: Vec<_> = others.iter().map(|other| other.time_ahead_us).chain(own).collect();
    ahead.sort_unstable_by(|a, b| b.cmp(a));
    ahead.get(cluster_size / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_micros(250);
    const HOUR: i64 = 3_600_000_000;

    fn wall(ahead: i64) -> PeerClocks {
        PeerClocks { wall_ahead_us: ahead, time_ahead_us: 0, uncertainty_us: 10 }
    }

    #[test]
    fn a_majority_decides_whether_the_wall_clock_is_correct() {
        let judge = |others: &[i64], size| {
            let others: Vec<_> = others.iter().copied().map(wall).collect();
            check_wall_clock(&others, size, LIMIT)
        };
        assert_eq!(judge(&[], 1), WallVerdict::Right, "a single node has no peer");
        assert_eq!(judge(&[260, -HOUR], 3), WallVerdict::Right);
        assert_eq!(judge(&[-HOUR, 20 - HOUR], 3), WallVerdict::Wrong { ahead_us: HOUR - 20 });
        assert_eq!(judge(&[-HOUR], 3), WallVerdict::Undecided, "the third has not replied");
        assert_eq!(judge(&[HOUR], 2), WallVerdict::Undecided, "either may be wrong");
        assert_eq!(judge(&[0], 2), WallVerdict::Right);
        assert_eq!(judge(&[0, HOUR], 5), WallVerdict::Undecided);
    }

    #[test]
    fn only_a_majority_moves_the_cluster_time_ahead() {
        let time = |others: &[i64], own, size| {
            let peer = |ahead: &i64| PeerClocks { time_ahead_us: *ahead, ..wall(0) };
            majority_time(&others.iter().map(peer).collect::<Vec<_>>(), own, size)
        };
        assert_eq!(time(&[3, HOUR], Some(5), 3), Some(5));
        assert_eq!(time(&[3, 4], Some(HOUR), 3), Some(4));
        assert_eq!(time(&[HOUR, 4], Some(HOUR + 9), 3), Some(HOUR));
        assert_eq!(time(&[], Some(HOUR), 1), Some(HOUR), "a single node keeps its time");
        assert_eq!(time(&[HOUR], None, 2), None);
        assert_eq!(time(&[HOUR], Some(0), 2), Some(0));
    }
}
