//! Counts operations and their latencies, interval by interval.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use hdrhistogram::Histogram;
use latitude_client::Level;

use super::core::Kind;
use super::store::Response;

/// The histogram covers one microsecond to ten minutes with three significant digits. It records nanoseconds,
/// because the tools for histogram logs expect that unit.
const LATENCY_MIN_NS: u64 = 1_000;
const LATENCY_MAX_NS: u64 = 600_000_000_000;
const DIGITS: u8 = 3;

/// Operations that are reported together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Class {
    pub(crate) kind: Kind,
    pub(crate) level: Level,
    /// The index of the clients' region.
    pub(crate) region: usize,
}

/// The operations of a class, or of several.
#[derive(Clone, Debug)]
pub(crate) struct Count {
    /// Latencies of successful operations, in nanoseconds.
    pub(crate) latencies: Histogram<u64>,
    /// How many of them found no record to read.
    pub(crate) absent: u64,
    /// Operations that failed, by reason.
    pub(crate) errors: BTreeMap<&'static str, u64>,
}

impl Count {
    pub(crate) fn new() -> Self {
        let latencies = Histogram::new_with_bounds(LATENCY_MIN_NS, LATENCY_MAX_NS, DIGITS)
            .expect("the bounds and the precision are valid");
        Self { latencies, absent: 0, errors: BTreeMap::new() }
    }

    pub(crate) fn record(&mut self, result: Result<Response, &'static str>, took: Duration) {
        match result {
            Ok(got) => {
                let took = u64::try_from(took.as_nanos()).unwrap_or(LATENCY_MAX_NS);
                self.latencies.saturating_record(took.max(1));
                self.absent += u64::from(got == Response::Absent);
            }
            Err(reason) => *self.errors.entry(reason).or_default() += 1,
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.latencies.add(&other.latencies).expect("all histograms have the same bounds");
        self.absent += other.absent;
        for (reason, count) in &other.errors {
            *self.errors.entry(reason).or_default() += count;
        }
    }

    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Adds up several counts.
    pub(crate) fn sum<'a>(counts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self::new();
        counts.into_iter().for_each(|count| sum.add(count));
        sum
    }
}

/// The operations of an interval.
pub(crate) type Interval = BTreeMap<Class, Count>;

/// The counts of the current interval, shared by all clients.
#[derive(Debug, Default)]
pub(crate) struct Tally(Mutex<Interval>);

impl Tally {
    pub(crate) fn record(
        &self,
        class: Class,
        result: Result<Response, &'static str>,
        took: Duration,
    ) {
        let mut interval = self.0.lock().expect("the lock is not poisoned");
        interval.entry(class).or_insert_with(Count::new).record(result, took);
    }

    /// Returns the counts of the current interval, and starts the next one.
    pub(crate) fn take_interval(&self) -> Interval {
        std::mem::take(&mut self.0.lock().expect("the lock is not poisoned"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_has_only_the_counts_since_the_previous_one() {
        let tally = Tally::default();
        let class = Class { kind: Kind::Read, level: Level::Causal, region: 0 };
        tally.record(class, Ok(Response::Done), Duration::from_millis(2));
        tally.record(class, Ok(Response::Absent), Duration::from_millis(1));
        tally.record(class, Err("NO_QUORUM"), Duration::from_secs(30));
        let first = tally.take_interval();
        tally.record(class, Err("NO_QUORUM"), Duration::from_secs(30));
        let second = tally.take_interval();
        assert!(tally.take_interval().is_empty());

        let (first, second) = (&first[&class], &second[&class]);
        assert_eq!((first.latencies.len(), first.absent, first.failed()), (2, 1, 1));
        assert_eq!((second.latencies.len(), second.failed()), (0, 1));
        let both = Count::sum([first, second]);
        assert_eq!(both.errors, BTreeMap::from([("NO_QUORUM", 2)]));
        let worst = Duration::from_nanos(both.latencies.max());
        assert!(worst.abs_diff(Duration::from_millis(2)) < Duration::from_micros(3), "{worst:?}");
    }
}
