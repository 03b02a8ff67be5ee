//! Counts the requests that one replica serves, in bounded memory.

use std::time::Duration;

use latitude_types::Key;

use super::verdict::{self, Period, Verdict};
use super::{Kind, PERIODS, Rate, Rates, Thresholds, Traffic};

/// The keys kept of a period. A share measured with them has a standard error below 5 points.
const SAMPLE: usize = 128;
/// Clients name their own regions. Further ones count as unknown.
const REGIONS_MAX: usize = 32;
/// A region that sends less than this in a second is forgotten.
const IDLE: f64 = 0.02;

/// The load of a replica.
#[derive(Debug, Default)]
pub struct Meter {
    senders: Vec<Sender>,
    is_busy: bool,
    /// The requests of this period, and those of them that were offered to the sample.
    count: u64,
    offered: u64,
    sample: Vec<Key>,
    random: u64,
    /// The last periods, the oldest first.
    periods: Vec<Period>,
}

#[derive(Debug, Default)]
struct Sender {
    region: String,
    /// Since the last tick.
    counts: [u64; Kind::ALL.len()],
    rates: Rates,
}

impl Meter {
    /// Counts a request. `key` is called only if the request is sampled.
    pub fn count(&mut self, region: &str, kind: Kind, key: impl FnOnce() -> Option<Key>) {
        self.sender(region).counts[kind as usize] += 1;
        self.count += 1;
        if !self.is_busy {
            return;
        }
        // A reservoir: every request of the period is as likely to stay. Every n-th would miss keys that take turns.
        self.offered += 1;
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let place = (u128::from(self.random) * u128::from(self.offered)) >> 64;
        if self.sample.len() < SAMPLE {
            self.sample.extend(key());
        } else if let Some(kept) = self.sample.get_mut(place as usize)
            && let Some(key) = key()
        {
            *kept = key;
        }
    }

    fn sender(&mut self, region: &str) -> &mut Sender {
        if let Some(at) = self.senders.iter().position(|sender| sender.region == region) {
            return &mut self.senders[at];
        }
        let is_name = region.len() <= 64 && region.bytes().all(|byte| byte.is_ascii_graphic());
        if !region.is_empty() && (!is_name || self.senders.len() >= REGIONS_MAX) {
            return self.sender("");
        }
        self.senders.push_mut(Sender { region: region.into(), ..Sender::default() })
    }

    /// Turns the counts of the time since the last tick, which is not zero, into rates.
    pub fn tick(&mut self, elapsed: Duration, thresholds: &Thresholds) {
        let windows = elapsed.div_duration_f64(thresholds.window);
        let (fast, slow) = (1.0 - (-windows * 6.0).exp(), 1.0 - (-windows / 5.0).exp());
        for sender in &mut self.senders {
            for (count, rate) in sender.counts.iter_mut().zip(&mut sender.rates) {
                let now = std::mem::take(count) as f64 / elapsed.as_secs_f64();
                rate.recent += (now - rate.recent) * fast;
                rate.mean += (now - rate.mean) * slow;
            }
        }
        self.senders.retain(|sender| sender.rates.iter().any(|rate| rate.peak() >= IDLE));
        let all: Rate = self.senders.iter().flat_map(|sender| sender.rates).sum();
        self.is_busy = all.recent >= thresholds.busy();
    }

    /// The requests of this period so far.
    pub fn requests(&self) -> u64 {
        self.count
    }

    /// Ends a period in which the whole node has served `of_node` requests.
    pub fn end_period(&mut self, elapsed: Duration, of_node: u64) {
        let count = std::mem::take(&mut self.count) as f64;
        let mut keys = std::mem::take(&mut self.sample);
        keys.sort_unstable();
        self.offered = 0;
        if self.periods.len() == PERIODS {
            self.periods.remove(0);
        }
        let (rate, share) = (count / elapsed.as_secs_f64(), count / of_node.max(1) as f64);
        self.periods.push(Period { rate, share, keys });
    }

    /// The range has split. It keeps about half of its load, and must be hot for a whole window again.
    pub fn halve(&mut self) {
        let mut senders = std::mem::take(&mut self.senders);
        for rate in senders.iter_mut().flat_map(|sender| &mut sender.rates) {
            *rate = Rate { recent: rate.recent / 2.0, mean: rate.mean / 2.0 };
        }
        *self = Self { senders, is_busy: self.is_busy, ..Self::default() };
    }

    /// Whether nothing is left to remember.
    pub fn is_idle(&self) -> bool {
        self.senders.is_empty()
    }

    /// Whether the replica was [busy](Thresholds::busy) at the last tick.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// The rates at the last tick.
    pub fn traffic(&self) -> Traffic {
        let mut traffic = Traffic::default();
        for sender in &self.senders {
            for (kind, rate) in Kind::ALL.iter().zip(sender.rates) {
                traffic.add(&sender.region, *kind, rate);
            }
        }
        traffic
    }

    /// The keys that were busy by themselves in the last period, with their rates: eight at most.
    pub fn hot_keys(&self, thresholds: &Thresholds) -> Vec<(Key, f64)> {
        self.periods.last().map(|period| period.hot_keys(thresholds)).unwrap_or_default()
    }

    /// Whether the last window asks for a split.
    pub fn verdict(&self, thresholds: &Thresholds) -> Verdict {
        verdict::of(&self.periods, thresholds)
    }
}
