//! Aggregates operations into time buckets, so that the page size does not depend on the length of the run.

use std::collections::BTreeMap;

use latitude_checker::Level;
use latitude_checker::history::Outcome;

use super::samples::Samples;

const COUNT_MAX: u64 = 200;
const SECOND: u64 = 1_000_000_000;

/// All buckets have the same width and cover the whole run.
#[derive(Debug)]
pub(super) struct Buckets {
    pub(super) width: u64,
    pub(super) levels: BTreeMap<Option<Level>, Vec<Bucket>>,
    /// The start and end of the load at each level.
    pub(super) load: BTreeMap<Option<Level>, (u64, u64)>,
    /// For each bucket, over all levels: the number of failed operations, and of those with an unknown outcome.
    pub(super) failures: Vec<[u64; 2]>,
}

/// The operations of a level that succeeded in a bucket. Latencies are nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bucket {
    pub(super) ok: u64,
    pub(super) median: u64,
    pub(super) p99: u64,
    pub(super) max: u64,
}

impl Buckets {
    pub(super) fn new(samples: &Samples<'_>) -> Self {
        let width = width(samples.length);
        let count = usize::try_from(samples.length / width).unwrap_or(0) + 1;
        let mut latencies: BTreeMap<_, Vec<Vec<u64>>> = BTreeMap::new();
        let mut failures = vec![[0; 2]; count];
        let mut load = BTreeMap::new();
        // Skip the final reads: their burst would dwarf the regular load.
        for sample in samples.operations.iter().filter(|sample| !sample.is_final) {
            let at = usize::try_from(sample.end / width).unwrap_or(0);
            let of_level = latencies.entry(sample.level).or_insert_with(|| vec![Vec::new(); count]);
            let (from, to) = load.entry(sample.level).or_insert((u64::MAX, 0));
            (*from, *to) = (sample.start.min(*from), sample.end.max(*to));
            match sample.outcome {
                Outcome::Ok => of_level[at].push(sample.end - sample.start),
                Outcome::Fail => failures[at][0] += 1,
                Outcome::Info | Outcome::Pending => failures[at][1] += 1,
                Outcome::Mismatch => {}
            }
        }
        let levels = latencies
            .into_iter()
            .map(|(level, buckets)| (level, buckets.into_iter().map(Bucket::new).collect()));
        Self { width, levels: levels.collect(), load, failures }
    }

    /// Converts a count per bucket to a rate per second.
    pub(super) fn per_second(&self, count: u64) -> f64 {
        count as f64 * SECOND as f64 / self.width as f64
    }
}

impl Bucket {
    fn new(mut latencies: Vec<u64>) -> Self {
        latencies.sort_unstable();
        let ok = latencies.len();
        let percentile = |percent: usize| {
            let rank = (ok * percent).div_ceil(100);
            latencies.get(rank.saturating_sub(1)).copied().unwrap_or(0)
        };
        let [median, p99, max] = [50, 99, 100].map(percentile);
        Self { ok: ok as u64, median, p99, max }
    }
}

/// The smallest round width, in nanoseconds, that gives at most [`COUNT_MAX`] buckets.
fn width(length: u64) -> u64 {
    let tenth = SECOND / 10;
    let rounds = [1, 2, 5, 10, 20, 30, 50, 100, 150, 300, 600, 1_200, 3_000, 6_000, 18_000, 36_000];
    let fits = |width: &u64| length / width < COUNT_MAX;
    rounds.into_iter().map(|round| round * tenth).find(fits).unwrap_or(length / COUNT_MAX + 1)
}
