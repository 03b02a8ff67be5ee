//! Shrinks the limits of nodes, so that a short run crosses them.

use std::time::Duration;

use crate::cluster::Layout;
use crate::seeds::derive;

/// Each limit is small in one of this many runs.
const ONE_IN: u64 = 5;

/// The name of a limit, and the change that makes it small.
type Shrink = (&'static str, fn(&mut Layout));

const SHRINKS: [Shrink; 8] = [
    ("log cache", |layout| layout.snapshots.log_cache_bytes = 512),
    ("snapshot rate", |layout| layout.snapshots.bytes_per_second = 64 << 10),
    ("node quota", |layout| layout.limits.node_unfolded_bytes_max = 8 << 10),
    ("laggards", |layout| layout.limits.laggards_bytes_max = 256),
    ("requests", |layout| layout.limits.requests_in_flight_max = 6),
    ("unsent replies", |layout| layout.limits.unsent_bytes_max = 8 << 20),
    ("range size", |layout| layout.thresholds.bytes = 2 << 10),
    ("busy ranges", |layout| {
        layout.limits.busy_ranges_min = 0;
        // Otherwise the workload's reads would prevent nearly every rest.
        layout.limits.batching_pause = Duration::from_millis(20);
    }),
];

/// Shrinks the limits that the layout's seed selects.
pub(super) fn shrink(layout: &mut Layout) {
    for (name, shrink) in SHRINKS {
        if is_small(layout.seed, name) {
            shrink(layout);
        }
    }
}

fn is_small(seed: u64, name: &str) -> bool {
    derive(seed, name).is_multiple_of(ONE_IN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::QUICK;

    #[test]
    fn the_quick_seeds_shrink_every_limit() {
        for (name, _) in SHRINKS {
            assert!(QUICK.iter().any(|seed| is_small(*seed, name)), "{name}");
        }
    }
}
