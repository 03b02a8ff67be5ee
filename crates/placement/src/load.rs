//! Measures the load of a range, and decides when the load justifies a split.
//!
//! ```text
//!   request ─▶ Meter ─ each tick ───▶ Traffic: rates by region and kind ─▶ the planner
//!                └──── each period ─▶ a sample of keys ─ four in a row ──▶ Verdict
//! ```

mod cpu;
mod meter;
#[cfg(test)]
mod tests;
mod traffic;
mod verdict;

use std::time::Duration;

pub use cpu::{Cpu, CpuWindow};
pub use meter::Meter;
pub use traffic::{Kind, Rate, Rates, Traffic};
pub use verdict::Verdict;

/// The number of periods in a window.
const PERIODS: usize = 4;
/// Load-based splits of small ranges stop when the keyspace has this many ranges per node.
const SMALL_RANGES_PER_NODE: usize = 32;
/// A size limit that grows with the keyspace grows by this factor.
const GROWTH: u64 = 32;

/// The limits at which a range is large or hot. All other thresholds and durations derive from these.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Thresholds {
    /// The base of the [size limit](Self::size_limit), in bytes. A smaller range never splits for its size.
    pub bytes: u64,
    /// Whether the size limit grows with the keyspace. Otherwise it is always `bytes`.
    pub grows: bool,
    /// A range or a node is hot from this many operations per second.
    pub hot: f64,
    /// A range must be hot for this long before it splits.
    pub window: Duration,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self { bytes: 512 << 20, grows: true, hot: 2500.0, window: Duration::from_secs(60) }
    }
}

impl Thresholds {
    /// The time that one sample of keys covers.
    pub fn period(&self) -> Duration {
        self.window / PERIODS as u32
    }

    /// The cooldown after a load-based move, during which the range stays in place. Two neighbours must also be quiet for this
    /// long before they merge.
    pub fn cooldown(&self) -> Duration {
        self.window * 10
    }

    /// The rate from which a range is busy: its keys are sampled, and the planner counts its load.
    pub fn busy(&self) -> f64 {
        self.hot / 10.0
    }

    /// The size above which a range splits. `spread` is the number of its keyspace's ranges, or of the nodes that have one,
    /// whichever is higher.
    ///
    /// Requests are batched only within a range, so a split pays only if it lets the keyspace reach another node.
    pub fn size_limit(&self, spread: usize, nodes: usize) -> u64 {
        if self.grows && spread >= nodes { self.bytes.saturating_mul(GROWTH) } else { self.bytes }
    }

    /// The size below which two neighbours merge, in a keyspace that has this many bytes on the average node.
    pub fn merge_limit(&self, bytes_per_node: u64) -> u64 {
        let most = if self.grows { self.bytes.saturating_mul(GROWTH) } else { self.bytes };
        (bytes_per_node / 4).clamp(self.bytes / 2, most / 2)
    }

    /// Whether a load-based split is allowed for a range of size `bytes`, in a keyspace with `ranges` ranges.
    /// A moving hot spot must not leave small ranges behind faster than they merge.
    pub(crate) fn may_split(&self, bytes: u64, ranges: usize, nodes: usize) -> bool {
        bytes >= self.bytes / 8 || ranges < nodes * SMALL_RANGES_PER_NODE
    }
}
