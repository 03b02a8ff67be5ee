//! The results of measuring one load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use latitude_client::Level;

use super::core::{Kind, Mix};
use super::levels::Levels;
use super::tally::{Count, Interval};
use crate::target::title_prefix;

/// The results of one load.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    /// The program; empty if the run has only one.
    pub(crate) label: String,
    /// `None` for etcd, and for a cluster that was already running.
    pub(crate) ranges: Option<u32>,
    pub(crate) mix: Mix,
    pub(crate) levels: Levels,
    pub(crate) clients: usize,
    pub(crate) rate: Option<u32>,
    /// The duration of the measurement.
    pub(crate) seconds: f64,
    /// By operation, level and region.
    pub(crate) rows: Vec<Row>,
    pub(crate) all: Row,
    pub(crate) moments: Vec<Moment>,
    /// Requests that were due in an open loop and could not be sent, because all clients were busy.
    pub(crate) unsent: u64,
    pub(crate) cost: Cost,
}

/// The CPU cost of the operations.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Cost {
    /// CPU time of all nodes per operation, in microseconds.
    pub(crate) server_us: Option<f64>,
    /// CPU time of this process per operation, in microseconds.
    pub(crate) client_us: Option<f64>,
    /// Cores that other processes kept busy.
    pub(crate) other_cores: Option<f64>,
}

/// Operations that are reported together.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Row {
    /// `None` for the total over all classes.
    pub(crate) class: Option<(Kind, Level, String)>,
    /// The number of successful operations.
    pub(crate) count: u64,
    /// How many of them found no record.
    pub(crate) absent: u64,
    pub(crate) errors: BTreeMap<&'static str, u64>,
    pub(crate) per_second: f64,
    pub(crate) mean_ms: f64,
    /// p50, p95, p99, p99.9 and the maximum.
    pub(crate) latency_ms: [f64; 5],
    /// The latency distribution: pairs of a quantile and its latency in milliseconds.
    pub(crate) curve: Vec<(f64, f64)>,
}

/// The summary of one interval.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Moment {
    /// The end of the interval, in seconds since the measurement started.
    pub(crate) at: f64,
    pub(crate) per_second: f64,
    /// p50, p99 and p99.9; `None` if no operation succeeded.
    pub(crate) latency_ms: Option<[f64; 3]>,
    pub(crate) errors: u64,
}

const NS_PER_MS: f64 = 1e6;
/// The quantiles of a latency curve. A quantile with too few samples is omitted.
const CURVE: [f64; 15] = [
    0.0, 0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.98, 0.99, 0.995, 0.998, 0.999, 0.9995, 0.9999, 0.99999,
];

fn percentile(count: &Count, share: f64) -> f64 {
    count.latencies.value_at_quantile(share) as f64 / NS_PER_MS
}

impl Row {
    pub(crate) fn of(class: Option<(Kind, Level, String)>, count: &Count, seconds: f64) -> Self {
        let [p50, p95, p99, p999] = [0.5, 0.95, 0.99, 0.999].map(|share| percentile(count, share));
        let max = count.latencies.max() as f64 / NS_PER_MS;
        let answers = count.latencies.len() as f64;
        let quantiles = CURVE.into_iter().filter(|share| (1.0 - share) * answers >= 1.0);
        Self {
            class,
            count: count.latencies.len(),
            absent: count.absent,
            errors: count.errors.clone(),
            per_second: count.latencies.len() as f64 / seconds,
            mean_ms: count.latencies.mean() / NS_PER_MS,
            latency_ms: [p50, p95, p99, p999, max],
            curve: quantiles.map(|share| (share, percentile(count, share))).collect(),
        }
    }

    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }
}

impl Moment {
    pub(crate) fn of(interval: &Interval, from: Duration, length: Duration) -> Self {
        let all = Count::sum(interval.values());
        let answered = all.latencies.len();
        Self {
            at: (from + length).as_secs_f64(),
            per_second: answered as f64 / length.as_secs_f64().max(f64::EPSILON),
            latency_ms: (answered > 0).then(|| [0.5, 0.99, 0.999].map(|p| percentile(&all, p))),
            errors: all.failed(),
        }
    }
}

impl Outcome {
    /// Returns a title such as `workload a, 64 clients, causal`.
    pub(crate) fn title(&self) -> String {
        let rate = self.rate.map_or_else(String::new, |rate| format!("{rate} requests/s, "));
        let clients = if self.clients == 1 { "client" } else { "clients" };
        let cluster = title_prefix(&self.label, self.ranges);
        format!(
            "{cluster}workload {}, {rate}{} {clients}, {}",
            self.mix.name, self.clients, self.levels
        )
    }

    /// Whether there is more than one level, and more than one region.
    pub(crate) fn varied(&self) -> [bool; 2] {
        let classes = || self.rows.iter().filter_map(|row| row.class.as_ref());
        let levels: BTreeSet<_> = classes().map(|(_, level, _)| level).collect();
        let regions: BTreeSet<_> = classes().map(|(.., region)| region).collect();
        [levels.len() > 1, regions.len() > 1]
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::super::core::Core;
    use super::super::store::Response;
    use super::super::tally::Class;
    use super::*;

    /// An outcome with two operations and a failure, one second long.
    pub(crate) fn outcome() -> Outcome {
        let class = |kind| Class { kind, level: Level::Causal, region: 0 };
        let mut interval = Interval::new();
        for (kind, result) in [
            (Kind::Read, Ok(Response::Done)),
            (Kind::Update, Ok(Response::Done)),
            (Kind::Update, Err("NO_QUORUM")),
        ] {
            let count = interval.entry(class(kind)).or_insert_with(Count::new);
            count.record(result, Duration::from_millis(5));
        }
        let row = |(class, count): (&Class, _)| {
            Row::of(Some((class.kind, class.level, "eu".to_string())), count, 1.0)
        };
        let silence = Moment::of(&Interval::new(), Duration::from_secs(1), Duration::from_secs(1));
        Outcome {
            label: String::new(),
            ranges: Some(1),
            mix: Core::A.mix(),
            levels: Level::Causal.into(),
            clients: 64,
            rate: Some(500),
            seconds: 1.0,
            rows: interval.iter().map(row).collect(),
            all: Row::of(None, &Count::sum(interval.values()), 1.0),
            moments: vec![Moment::of(&interval, Duration::ZERO, Duration::from_secs(1)), silence],
            unsent: 7,
            cost: Cost { server_us: Some(120.0), client_us: Some(30.0), other_cores: None },
        }
    }

    #[test]
    fn an_interval_without_successes_has_no_latency() {
        let outcome = outcome();
        let [busy, silent] = &outcome.moments[..] else { panic!("there are two moments") };
        assert_eq!((busy.per_second, busy.errors), (2.0, 1));
        assert_eq!((silent.per_second, silent.latency_ms), (0.0, None));
    }

    #[test]
    fn a_curve_omits_quantiles_with_too_few_samples() {
        let mut count = Count::new();
        (0..1000).for_each(|_| count.record(Ok(Response::Done), Duration::from_millis(1)));
        let row = Row::of(None, &count, 1.0);
        assert_eq!(row.curve.last().map(|(share, _)| *share), Some(0.999));
    }
}
