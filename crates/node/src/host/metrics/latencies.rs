//! Histograms of the requests of clients, by level, for the load report.
//!
//! The Prometheus histograms do not suit it: they count failures, and count a forwarded request on two nodes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use latitude_rpc::ToWire;
use latitude_rpc::pb::peer;
use latitude_types::Level;

/// The buckets are those of `latitude.v1.Latencies`.
const BUCKETS: usize = 80;
const FIRST_BOUND: Duration = Duration::from_micros(25);
const BUCKETS_PER_DOUBLING: f64 = 4.0;

/// For each level, one histogram of reads and one of writes.
pub(crate) struct Latencies(Vec<Histogram>);

struct Histogram {
    level: Level,
    writes: bool,
    buckets: [AtomicU64; BUCKETS],
}

impl Latencies {
    pub(super) fn new() -> Self {
        let empty = |level, writes| Histogram {
            level,
            writes,
            buckets: [const { AtomicU64::new(0) }; BUCKETS],
        };
        Self(Level::ALL.into_iter().flat_map(|of| [empty(of, false), empty(of, true)]).collect())
    }

    pub(super) fn observe(&self, level: Level, writes: bool, took: Duration) {
        // The cast turns a negative number into 0.
        let bucket =
            (took.div_duration_f64(FIRST_BOUND).log2() * BUCKETS_PER_DOUBLING).ceil() as usize;
        if let Some(of) = self.0.iter().find(|of| (of.level, of.writes) == (level, writes)) {
            of.buckets[bucket.min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The histograms that are not empty.
    pub(crate) fn report(&self) -> Vec<peer::Latencies> {
        let report = |of: &Histogram| {
            let counts = of.buckets.each_ref().map(|count| count.load(Ordering::Relaxed));
            let last = counts.iter().rposition(|count| *count > 0)?;
            let (level, buckets) = (of.level.to_wire(), counts[..=last].to_vec());
            Some(peer::Latencies { level, writes: of.writes, buckets })
        };
        self.0.iter().filter_map(report).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_counts_in_the_first_bucket_whose_bound_it_meets() {
        for (micros, bucket) in
            [(0, 0), (25, 0), (26, 1), (49, 4), (51, 5), (1_000, 22), (u64::MAX, 79)]
        {
            let latencies = Latencies::new();
            latencies.observe(Level::Causal, true, Duration::from_micros(micros));
            let buckets = [vec![0; bucket], vec![1]].concat();
            let level = Level::Causal.to_wire();
            assert_eq!(
                latencies.report(),
                [peer::Latencies { level, writes: true, buckets }],
                "{micros}"
            );
        }
    }
}
