//! The requests and errors of this node's clients in the last hour, for the console.
//!
//! A successful request costs nothing here: a sample is the growth of the latency histograms.

use std::collections::VecDeque;

use latitude_rpc::pb::peer;
use latitude_rpc::pb::v1::{ErrorCount, HistorySample, Latencies};
use parking_lot::Mutex;

/// Samples begin at multiples of this Unix time, so that those of all nodes can be added.
const INTERVAL_MS: u64 = 15_000;
const KEPT_MS: u64 = 3_600_000;

#[derive(Default)]
pub(crate) struct History(Mutex<State>);

#[derive(Default)]
struct State {
    /// The oldest first.
    samples: VecDeque<HistorySample>,
    /// The histograms at the last update.
    counted: Vec<peer::Latencies>,
    /// The errors since then.
    errors: Vec<ErrorCount>,
    /// The conflicts since then.
    conflicts: Vec<ErrorCount>,
}

impl History {
    pub(crate) fn count_error(&self, reason: &str) {
        add_errors(&mut self.0.lock().errors, reason, 1);
    }

    pub(super) fn count_conflict(&self, cause: &str) {
        add_errors(&mut self.0.lock().conflicts, cause, 1);
    }

    pub(crate) fn samples(&self) -> Vec<HistorySample> {
        self.0.lock().samples.iter().cloned().collect()
    }

    /// Adds the requests since the last update to the current sample. `totals` reads the histograms. It runs under
    /// the lock, so that they never seem to shrink.
    pub(super) fn update(&self, unix_ms: u64, totals: impl FnOnce() -> Vec<peer::Latencies>) {
        let mut state = self.0.lock();
        let totals = totals();
        let latencies = totals.iter().filter_map(|total| growth(&state.counted, total)).collect();
        state.counted = totals;
        let added = HistorySample {
            from_unix_ms: unix_ms - unix_ms % INTERVAL_MS,
            to_unix_ms: unix_ms,
            latencies,
            errors: std::mem::take(&mut state.errors),
            conflicts: std::mem::take(&mut state.conflicts),
        };
        // Samples lie in the future after the clock was set back.
        let kept = unix_ms.saturating_sub(KEPT_MS)..unix_ms + INTERVAL_MS;
        state.samples.retain(|sample| kept.contains(&sample.from_unix_ms));
        if let Some(last) = state.samples.back_mut() {
            if last.from_unix_ms >= added.from_unix_ms {
                add_sample(last, &added);
                return;
            }
            last.to_unix_ms = last.from_unix_ms + INTERVAL_MS;
        }
        state.samples.push_back(added);
    }
}

/// Adds a sample of the same interval to `sum`.
pub(crate) fn add_sample(sum: &mut HistorySample, added: &HistorySample) {
    sum.to_unix_ms = sum.to_unix_ms.max(added.to_unix_ms);
    for error in &added.errors {
        add_errors(&mut sum.errors, &error.reason, error.count);
    }
    for conflict in &added.conflicts {
        add_errors(&mut sum.conflicts, &conflict.reason, conflict.count);
    }
    for added in &added.latencies {
        let labels = (added.level, added.writes);
        match sum.latencies.iter_mut().find(|known| (known.level, known.writes) == labels) {
            Some(Latencies { buckets, .. }) => {
                buckets.resize(buckets.len().max(added.buckets.len()), 0);
                buckets.iter_mut().zip(&added.buckets).for_each(|(count, more)| *count += more);
            }
            None => sum.latencies.push(added.clone()),
        }
    }
}

fn add_errors(errors: &mut Vec<ErrorCount>, reason: &str, count: u64) {
    match errors.iter_mut().find(|known| known.reason == reason) {
        Some(known) => known.count += count,
        None => errors.push(ErrorCount { reason: reason.into(), count }),
    }
}

/// The requests in `total` that are not in `counted`, if there are any.
fn growth(counted: &[peer::Latencies], total: &peer::Latencies) -> Option<Latencies> {
    let peer::Latencies { level, writes, mut buckets } = total.clone();
    if let Some(known) = counted.iter().find(|known| (known.level, known.writes) == (level, writes))
    {
        buckets.iter_mut().zip(&known.buckets).for_each(|(count, before)| *count -= before);
    }
    let last = buckets.iter().rposition(|count| *count > 0)?;
    buckets.truncate(last + 1);
    Some(Latencies { level, writes, buckets })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_counts_once_and_is_kept_for_an_hour() {
        let history = History::default();
        let totals =
            |count| vec![peer::Latencies { level: 1, writes: true, buckets: vec![count, 1] }];
        for second in 0..4000 {
            history.count_error("NO_QUORUM");
            history.update(second * 1000, || totals(2 * second));
        }
        let samples = history.samples();
        assert_eq!(samples.len(), 240);
        for sample in &samples[..239] {
            assert_eq!(sample.to_unix_ms - sample.from_unix_ms, INTERVAL_MS);
            assert_eq!((&sample.latencies[0].buckets, sample.errors[0].count), (&vec![30], 15));
        }
        history.update(1000, || totals(8000));
        assert_eq!(history.samples().len(), 1, "the clock was set back");
    }
}
