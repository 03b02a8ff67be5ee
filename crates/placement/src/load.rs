//! Measures the load of a range, and decides when the load justifies a split.
//!
//! ```text
//!   request ─▶ Meter ─ each tick ───▶ Traffic: rates by region and kind ─▶ the planner
//!                └──── each period ─▶ a sample of keys ─ four in a row ──▶ Verdict
//! ```

mod meter;
#[cfg(test)]
mod tests;
mod traffic;
mod verdict;

use std::time::Duration;

pub use meter::Meter;
pub use traffic::{Kind, Rate, Rates, Traffic};
pub use verdict::Verdict;

/// The number of periods in a window.
const PERIODS: usize = 4;
/// Load-based splits of small ranges stop when the keyspace has this many ranges per node.
const SMALL_RANGES_PER_NODE: usize = 32;

/// The limits at which a range is large or hot. All other thresholds and durations derive from these.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Thresholds {
    /// A range is too large above this many bytes.
    pub bytes: u64,
    /// A range or a node is hot from this many operations per second.
    pub hot: f64,
    /// A range must be hot for this long before it splits.
    pub window: Duration,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self { bytes: 512 << 20, hot: 2500.0, window: Duration::from_secs(60) }
    }
}

impl Thresholds {
    /// The time that one sample of keys covers.
    pub fn period(&self) -> Duration {
        self.window / PERIODS as u32
    }

    /// The cooldown after a load-based move, during which the range stays in place.
    pub fn cooldown(&self) -> Duration {
        self.window * 10
    }

    /// The rate from which a range is busy: its keys are sampled, and the planner counts its load.
    pub fn busy(&self) -> f64 {
        self.hot / 10.0
    }

    /// Whether a load-based split is allowed for a range of size `bytes`, in a keyspace with `ranges` ranges.
    /// A single node gains nothing from a split. Ranges never merge, so a moving hot spot must not leave an
    /// unlimited number of small ranges behind.
    pub fn may_split(&self, bytes: u64, ranges: usize, nodes: usize) -> bool {
        nodes > 1 && (bytes >= self.bytes / 8 || ranges < nodes * SMALL_RANGES_PER_NODE)
    }
}
