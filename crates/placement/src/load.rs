//! The load of a range: how it is measured, and when it splits the range.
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

/// The periods of a window.
const PERIODS: usize = 4;
/// Load splits small ranges until their keyspace has so many ranges for each node.
const SMALL_RANGES_PER_NODE: usize = 32;

/// When a range is large or hot. All other thresholds and times follow from these.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Thresholds {
    /// A range is too large above so many bytes.
    pub bytes: u64,
    /// A range or a node is hot from so many operations a second.
    pub hot: f64,
    /// A range must be hot for so long before it splits.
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

    /// How long a range stays where load has moved it.
    pub fn rest(&self) -> Duration {
        self.window * 10
    }

    /// From this rate on a range is busy: its keys are sampled, and the planner counts its load.
    pub fn busy(&self) -> f64 {
        self.hot / 10.0
    }

    /// Whether load may split a range of `bytes`, in a keyspace of `ranges`. A single node gains nothing. Ranges never
    /// merge, so a hot spot that wanders must not leave small ones behind without end.
    pub fn has_room(&self, bytes: u64, ranges: usize, nodes: usize) -> bool {
        nodes > 1 && (bytes >= self.bytes / 8 || ranges < nodes * SMALL_RANGES_PER_NODE)
    }
}
