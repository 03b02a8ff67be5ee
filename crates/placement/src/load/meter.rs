//! Counts the requests that one replica serves, in bounded memory.

use std::time::Duration;

use latitude_types::Key;

use super::verdict::{self, Period, Verdict};
use super::{Kind, PERIODS, Rate, Rates, Thresholds, Traffic};

/// The number of keys sampled per period. A share estimated from them has a standard error below 5 percentage
/// points.
const SAMPLE: usize = 128;
/// The maximum number of regions to track, because clients choose their region names. Further regions count
/// as unknown.
const REGIONS_MAX: usize = 32;
/// A region with fewer requests per second than this is dropped.
const IDLE: f64 = 0.02;

/// The load of a replica.
#[derive(Debug, Default)]
pub struct Meter {
    senders: Vec<Sender>,
    is_busy: bool,
    /// The number of requests in this period, and how many of them were offered to the sample.
    count: u64,
    offered: u64,
    sample: Vec<Key>,
    random: u64,
    /// The samples of the apply task in this period: those that found it working, and all.
    applying: (u32, u32),
    /// The most recent periods, oldest first.
    periods: Vec<Period>,
}

#[derive(Debug, Default)]
struct Sender {
    region: String,
    /// The requests since the last tick, by kind.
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
        // Reservoir sampling keeps every request of the period with equal probability. Sampling every n-th
        // request would miss keys that alternate.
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

    /// Converts the counts since the last tick into rates. `elapsed` must not be zero.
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

    /// Records a sample of whether the replica is applying log entries.
    pub fn sample_apply(&mut self, is_applying: bool) {
        self.applying = (self.applying.0 + u32::from(is_applying), self.applying.1 + 1);
    }

    /// The share of the last window in which the replica was applying log entries.
    pub fn applying(&self) -> f64 {
        self.periods.iter().map(|period| period.applying).sum::<f64>() / PERIODS as f64
    }

    /// The number of requests in this period so far.
    pub fn requests(&self) -> u64 {
        self.count
    }

    /// Ends a period. `of_node` is the number of requests that the whole node served in it.
    pub fn end_period(&mut self, elapsed: Duration, of_node: u64) {
        let count = std::mem::take(&mut self.count) as f64;
        let mut keys = std::mem::take(&mut self.sample);
        keys.sort_unstable();
        self.offered = 0;
        if self.periods.len() == PERIODS {
            self.periods.remove(0);
        }
        let (rate, share) = (count / elapsed.as_secs_f64(), count / of_node.max(1) as f64);
        let (working, samples) = std::mem::take(&mut self.applying);
        let applying = f64::from(working) / f64::from(samples.max(1));
        self.periods.push(Period { rate, share, applying, keys });
    }

    /// Records a split. The range keeps about half of its load, and must be hot for a whole window before it
    /// splits again.
    pub fn halve(&mut self) {
        let mut senders = std::mem::take(&mut self.senders);
        for rate in senders.iter_mut().flat_map(|sender| &mut sender.rates) {
            *rate = Rate { recent: rate.recent / 2.0, mean: rate.mean / 2.0 };
        }
        *self = Self { senders, is_busy: self.is_busy, ..Self::default() };
    }

    /// Whether the meter tracks no traffic.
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

    /// Up to eight keys that each reached the busy threshold in the last period, with their rates.
    pub fn hot_keys(&self, thresholds: &Thresholds) -> Vec<(Key, f64)> {
        self.periods.last().map(|period| period.hot_keys(thresholds)).unwrap_or_default()
    }

    /// Whether the last window has sampled keys. Only a busy replica samples them.
    pub fn has_samples(&self) -> bool {
        self.periods.iter().any(|period| !period.keys.is_empty())
    }

    /// A meter with the same last window, in which each key is replaced by its group. Its verdict divides no
    /// group, and its hot keys are groups. `group_of` must keep the order of keys.
    pub fn by_group(&self, group_of: impl Fn(&Key) -> Key) -> Self {
        let grouped = |period: &Period| Period {
            keys: period.keys.iter().map(&group_of).collect(),
            ..*period
        };
        Self { periods: self.periods.iter().map(grouped).collect(), ..Self::default() }
    }

    /// Decides from the last window whether a split would divide the load.
    pub fn verdict(&self, thresholds: &Thresholds) -> Verdict {
        verdict::of(&self.periods, thresholds)
    }
}
