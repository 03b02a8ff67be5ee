//! Decides whether a node is much slower than its peers, and how long it then declines leaderships.
//!
//! ```text
//!   fast ── 8 of 10 samples are slow ──▶ slow ── fewer than 5 are ──▶ on probation ── 15 s to 8 min ──▶ fast
//! ```
//!
//! Each node measures only its own disk and process, so distance and slow links have no effect. It compares most of its
//! samples with the worst ones of its peers. So a delay that all nodes share makes none of them slow, even if it begins
//! or ends a few seconds apart.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// The time between two samples. It is longer while the process stalls, so one long pause is one sample.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const WINDOW: usize = 10;
/// A node becomes slow with this many slow samples in the window.
const SLOW_SAMPLES: usize = 8;
/// It stays slow with this many.
const STILL_SLOW_SAMPLES: usize = 5;
/// A node reports the worst value that this many samples reach. A single slow sync of an idle node gives two.
const REPORTED_SAMPLES: usize = 3;
/// A slow node's value is at least this many times that of a faster peer.
const FACTOR: u32 = 4;
const SYNC_MS_MIN: u32 = 250;
const STALLED_PERCENT_MIN: u32 = 30;
/// Writes at a lower rate, in KiB per second, do not explain slow syncs.
const HEAVY_WRITES: u32 = 1024;
/// A fault is a relapse unless this much time has passed since the previous one.
const RELAPSE_WITHIN: Duration = Duration::from_secs(600);
const PROBATION_MIN: Duration = Duration::from_secs(15);
const PROBATION_MAX: Duration = Duration::from_secs(480);

/// The speed of a node: one sample, or the summary of a window.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Speed {
    /// The duration of a sync.
    pub sync_ms: u32,
    /// The share of the time in which the operating system did not run the process.
    pub stalled_percent: u32,
    /// The rate of writes to the store.
    pub written_kib_per_second: u32,
}

/// The reason why a node is slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Slowness {
    /// The process stalls for this percentage of the time.
    Starved(u32),
    /// Syncs take this many milliseconds.
    Syncs(u32),
}

impl Slowness {
    /// Whether a peer is much faster in this respect.
    pub fn is_outpaced_by(self, peer: Speed) -> bool {
        match self {
            Self::Starved(percent) => peer.stalled_percent <= percent / FACTOR,
            Self::Syncs(ms) => peer.sync_ms <= ms / FACTOR,
        }
    }

    fn is_outpaced_by_half(self, peers: &[Speed]) -> bool {
        let faster = peers.iter().filter(|peer| self.is_outpaced_by(**peer)).count();
        faster > 0 && 2 * faster >= peers.len()
    }
}

impl fmt::Display for Slowness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starved(percent) => write!(f, "its process stalls for {percent} % of the time"),
            Self::Syncs(ms) => write!(f, "its disk takes {ms} ms for a sync"),
        }
    }
}

/// The probation after a fault, given the previous probation and the time between the two faults. `None` if the fault
/// is no relapse.
pub fn probation_after_relapse(previous: Duration, healthy_for: Duration) -> Option<Duration> {
    (healthy_for < RELAPSE_WITHIN).then(|| (previous * 2).clamp(PROBATION_MIN, PROBATION_MAX))
}

/// A node's verdict on itself.
#[derive(Debug, Default)]
pub struct Detector {
    /// The oldest first.
    samples: VecDeque<Speed>,
    slowness: Option<Slowness>,
    fast_for: Duration,
    /// Zero until the node has been slow.
    probation: Duration,
}

impl Detector {
    /// Adds the sample of the last interval, and compares the window with the recent reports of peers.
    pub fn observe(&mut self, sample: Speed, peers: &[Speed]) {
        if self.samples.len() == WINDOW {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
        let slowness = self.compare(peers);
        match (self.slowness, slowness) {
            (None, None) => self.fast_for += SAMPLE_INTERVAL,
            (None, Some(_)) => {
                let fast_for = std::mem::take(&mut self.fast_for);
                self.probation =
                    probation_after_relapse(self.probation, fast_for).unwrap_or(PROBATION_MIN);
            }
            (Some(_), _) => {}
        }
        self.slowness = slowness;
    }

    /// The report for peers. `None` until the window is full: a node that has just started is not known to be fast.
    pub fn report(&self) -> Option<Speed> {
        (self.samples.len() == WINDOW).then(|| self.reached_by(REPORTED_SAMPLES))
    }

    /// Why the node is slow now. `None` also during its probation.
    pub fn slowness(&self) -> Option<Slowness> {
        self.slowness
    }

    /// Whether the node is slow or on probation.
    pub fn declines_leaders(&self) -> bool {
        self.fast_for < self.probation
    }

    fn compare(&self, peers: &[Speed]) -> Option<Slowness> {
        let own = self.reached_by(if self.slowness.is_some() {
            STILL_SLOW_SAMPLES
        } else {
            SLOW_SAMPLES
        });
        // Stalls come first, because they also prolong syncs.
        let starved = Slowness::Starved(own.stalled_percent);
        if own.stalled_percent >= STALLED_PERCENT_MIN && starved.is_outpaced_by_half(peers) {
            return Some(starved);
        }
        // The disk of a peer that writes much less might be as slow under this node's load.
        let load = own.written_kib_per_second;
        let mut comparable = peers.to_vec();
        comparable
            .retain(|peer| load < HEAVY_WRITES || peer.written_kib_per_second >= load - load / 4);
        let syncs = Slowness::Syncs(own.sync_ms);
        (own.sync_ms >= SYNC_MS_MIN && syncs.is_outpaced_by_half(&comparable)).then_some(syncs)
    }

    /// The longest delays that `count` samples reach, and the mean rate of writes.
    fn reached_by(&self, count: usize) -> Speed {
        let reached = |delay: fn(&Speed) -> u32| {
            let mut delays: Vec<_> = self.samples.iter().map(delay).collect();
            delays.sort_unstable();
            delays.into_iter().nth_back(count - 1).unwrap_or(0)
        };
        let written: u64 =
            self.samples.iter().map(|sample| u64::from(sample.written_kib_per_second)).sum();
        Speed {
            sync_ms: reached(|sample| sample.sync_ms),
            stalled_percent: reached(|sample| sample.stalled_percent),
            written_kib_per_second: (written / WINDOW as u64) as u32,
        }
    }
}
