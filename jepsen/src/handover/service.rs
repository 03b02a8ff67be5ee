//! Judges the successes and latencies of requests at healthy nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use anyhow::{Error, Result};

use crate::judge::Finding;

/// The time that a request may take besides its round trips. It is half of one stop of a starved node.
const MARGIN: Duration = Duration::from_millis(300);
/// The share of a series that may be slow, so that one stall of the machine breaks no check.
const SLOW_PERCENT_MAX: usize = 10;
/// The share of a series that may fail. The requests are not retried, and leaders may move among healthy nodes.
const FAILED_PERCENT_MAX: usize = 2;
/// A shorter series decides nothing.
const REQUESTS_MIN: usize = 40;

/// The requests of one kind at one node.
#[derive(Default)]
struct Series {
    latencies: Vec<Duration>,
    errors: Vec<Error>,
}

impl Series {
    fn sent(&self) -> usize {
        self.latencies.len() + self.errors.len()
    }

    fn slower_than(&self, limit: Duration) -> usize {
        self.latencies.iter().filter(|latency| **latency > limit).count()
    }
}

/// The results of one measurement.
pub(super) struct Service {
    /// A request that takes longer is slow.
    limit: Duration,
    series: BTreeMap<String, Series>,
}

impl Service {
    /// Groups results by the name of their series. `round_trip` is the longest among the measured nodes.
    pub(super) fn new(round_trip: Duration, results: Vec<(String, Result<Duration>)>) -> Self {
        let mut series = BTreeMap::<String, Series>::new();
        for (name, result) in results {
            let entry = series.entry(name).or_default();
            match result {
                Ok(latency) => entry.latencies.push(latency),
                Err(error) => entry.errors.push(error),
            }
        }
        // One round trip reaches the leader, and one its quorum.
        Self { limit: 2 * round_trip + MARGIN, series }
    }

    /// Judges the service during a fault. `still_led` has the ranges that the sick node led meanwhile, if known.
    pub(super) fn judge(&self, baseline: &Self, still_led: Option<&BTreeSet<u64>>) -> Finding {
        let (mut problems, slow) = (self.failing_series(), self.slow_series());
        if let Some(ranges) = still_led.filter(|ranges| !ranges.is_empty()) {
            problems.push(format!("the sick node led the ranges {ranges:?}"));
        }
        if problems.is_empty() && !slow.is_empty() && !baseline.slow_series().is_empty() {
            return Finding::Unknown("requests were slow even before the fault".to_owned());
        }
        problems.extend(slow);
        if !problems.is_empty() {
            return Finding::Broken(problems.join("; "));
        }
        let fewest = self.series.values().map(Series::sent).min().unwrap_or(0);
        if fewest < REQUESTS_MIN {
            return Finding::Unknown(format!("a node got only {fewest} requests of one kind"));
        }
        match still_led {
            Some(_) => Finding::Holds,
            None => Finding::Unknown("no node listed the leaders".to_owned()),
        }
    }

    fn failing_series(&self) -> Vec<String> {
        let failing = self.series.iter().filter_map(|(name, series)| {
            let (failed, sent, first) =
                (series.errors.len(), series.sent(), series.errors.first()?);
            (100 * failed > FAILED_PERCENT_MAX * sent)
                .then(|| format!("{failed} of {sent} {name} failed ({first:#})"))
        });
        failing.collect()
    }

    fn slow_series(&self) -> Vec<String> {
        let slow = self.series.iter().filter_map(|(name, series)| {
            let (slow, sent) = (series.slower_than(self.limit), series.sent());
            (100 * slow > SLOW_PERCENT_MAX * sent)
                .then(|| format!("{slow} of {sent} {name} took over {:?}", self.limit))
        });
        slow.collect()
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = || self.series.values();
        let sent: usize = all().map(Series::sent).sum();
        let slow: usize = all().map(|series| series.slower_than(self.limit)).sum();
        let mut latencies: Vec<_> = all().flat_map(|series| &series.latencies).collect();
        latencies.sort_unstable();
        write!(f, "{} of {sent} requests succeeded", latencies.len())?;
        let Some(slowest) = latencies.last() else { return Ok(()) };
        let (median, slowest) = (latencies[latencies.len() / 2].as_millis(), slowest.as_millis());
        let limit = self.limit.as_millis();
        write!(f, ", {slow} took over {limit} ms; median {median} ms, slowest {slowest} ms")
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    /// These puts at n1, beside many fast ones at n2, which must not hide them. The limit is 500 ms.
    fn service(fast: usize, slow: usize, failed: usize) -> Service {
        let mut results = Vec::new();
        for (node, count, millis) in [(1, fast, 500), (1, slow, 501), (2, 900, 7)] {
            let latency = Duration::from_millis(millis);
            results.extend((0..count).map(|_| (format!("puts at n{node}"), Ok(latency))));
        }
        results.extend((0..failed).map(|_| ("puts at n1".to_owned(), Err(anyhow!("disk full")))));
        Service::new(Duration::from_millis(100), results)
    }

    fn finding(during: &Service, slow_before: usize, still_led: &[u64]) -> String {
        let still_led: BTreeSet<u64> = still_led.iter().copied().collect();
        during.judge(&service(10, slow_before, 0), Some(&still_led)).to_string()
    }

    #[test]
    fn a_tenth_of_the_requests_at_a_node_may_be_slow_and_a_fiftieth_may_fail() {
        for (during, expected) in [
            (service(88, 10, 2), "holds"),
            (service(89, 11, 0), "broken: 11 of 100 puts at n1 took over 500ms"),
            (service(97, 0, 3), "broken: 3 of 100 puts at n1 failed (disk full)"),
        ] {
            assert_eq!(finding(&during, 0, &[]), expected);
        }
    }

    #[test]
    fn a_sick_node_must_not_lead_even_if_requests_are_fast() {
        let found = finding(&service(100, 0, 0), 0, &[4]);
        assert_eq!(found, "broken: the sick node led the ranges {4}");
    }

    #[test]
    fn a_machine_that_was_slow_before_the_fault_excuses_only_latency() {
        assert_eq!(finding(&service(100, 0, 0), 10, &[]), "holds");
        assert!(finding(&service(50, 50, 0), 10, &[]).starts_with("unknown"));
        assert!(finding(&service(50, 50, 0), 10, &[4]).starts_with("broken"));
        assert!(finding(&service(50, 50, 9), 10, &[]).starts_with("broken"));
    }

    #[test]
    fn too_few_observations_decide_nothing() {
        let enough = service(40, 0, 0);
        assert_eq!(finding(&enough, 0, &[]), "holds");
        assert!(matches!(enough.judge(&enough, None), Finding::Unknown(_)));
        for during in [service(39, 0, 0), Service::new(Duration::ZERO, Vec::new())] {
            assert!(finding(&during, 0, &[]).starts_with("unknown"), "{during}");
        }
    }

    #[test]
    fn the_figures_cover_all_nodes() {
        assert_eq!(
            service(88, 10, 2).to_string(),
            "998 of 1000 requests succeeded, 10 took over 500 ms; median 7 ms, slowest 501 ms"
        );
    }
}
