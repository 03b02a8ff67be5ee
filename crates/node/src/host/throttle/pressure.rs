//! Turns a store's backlog into a limit on client writes. It has no clock and no I/O.
//!
//! The limit falls steadily as the backlog grows. So the backlog levels off where the limit equals the rate that
//! compactions sustain, and the node need not know that rate.

use std::time::Duration;

use latitude_storage::Backlog;

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The weight of a sample. The backlog jumps with each flush and compaction, and the limit follows within seconds.
const SAMPLE_WEIGHT: f64 = 1.0 / 16.0;
/// The first limit, in bytes per second.
pub(super) const LIMIT_MAX: u64 = 256 << 20;
const HALVINGS_MAX: u32 = 10;
/// The lowest limit, in bytes per second.
pub(super) const LIMIT_MIN: u64 = LIMIT_MAX >> HALVINGS_MAX;
/// The files in level 0 that need no limit.
const LEVEL0_FILES_FREE: u64 = 12;
const LEVEL0_FILES_PER_HALVING: u64 = 4;
/// The bounds of the debt that needs no limit.
const DEBT_BYTES_FREE_MIN: u64 = 256 << 20;
const DEBT_BYTES_FREE_MAX: u64 = 16 << 30;
/// Twice the debt halves the limit this often, so about ten times the free debt gives the lowest limit.
const HALVINGS_PER_DEBT_DOUBLING: f64 = 3.0;
/// The halvings while the next full memtable would stall the store.
const HALVINGS_FOR_MEMTABLES: f64 = 6.0;
/// Below 0, so that the average crosses 0, and a short spike sets no limit.
const HALVINGS_IDLE: f64 = -1.0;

// The lowest limit comes before the store's own stop.
const _: () = assert!(11 * DEBT_BYTES_FREE_MAX < Backlog::DEBT_BYTES_STOP);
const _: () = assert!(
    LEVEL0_FILES_FREE + LEVEL0_FILES_PER_HALVING * (HALVINGS_MAX as u64)
        < Backlog::LEVEL0_FILES_STOP
);

/// The moving average of how often [`LIMIT_MAX`] must be halved.
pub(super) struct Pressure {
    halvings: f64,
}

impl Default for Pressure {
    fn default() -> Self {
        Self { halvings: HALVINGS_IDLE }
    }
}

impl Pressure {
    /// Adds a sample. `data_bytes` reads the size of the store, which only a large debt needs.
    pub(super) fn observe(&mut self, backlog: &Backlog, data_bytes: impl FnOnce() -> u64) {
        let excess_files = backlog.level0_files as f64 - LEVEL0_FILES_FREE as f64;
        let mut halvings = excess_files / LEVEL0_FILES_PER_HALVING as f64;
        if backlog.debt_bytes > DEBT_BYTES_FREE_MIN {
            // A healthy store's debt grows with its first level, and with the levels below that.
            let healthy = (2 * backlog.first_level_bytes).max(data_bytes() / 8);
            let free = healthy.clamp(DEBT_BYTES_FREE_MIN, DEBT_BYTES_FREE_MAX);
            let doublings = (backlog.debt_bytes as f64 / free as f64).log2();
            halvings = halvings.max(HALVINGS_PER_DEBT_DOUBLING * doublings);
        }
        if backlog.full_memtables + 1 >= Backlog::FULL_MEMTABLES_STOP {
            halvings = halvings.max(HALVINGS_FOR_MEMTABLES);
        }
        let sample = halvings.clamp(HALVINGS_IDLE, f64::from(HALVINGS_MAX + 1));
        self.halvings += SAMPLE_WEIGHT * (sample - self.halvings);
    }

    /// In bytes per second. `None` while compactions keep up.
    pub(super) fn limit(&self) -> Option<u64> {
        let limit = (LIMIT_MAX as f64 / self.halvings.exp2()) as u64;
        (self.halvings > 0.0).then_some(limit.max(LIMIT_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settled_limit(backlog: Backlog, data_bytes: u64) -> Option<u64> {
        let mut pressure = Pressure::default();
        (0..200).for_each(|_| pressure.observe(&backlog, || data_bytes));
        pressure.limit().map(|limit| limit >> 10)
    }

    #[test]
    fn each_kind_of_backlog_sets_a_limit_before_the_store_stalls() {
        let files = |level0_files| Backlog { level0_files, ..Backlog::default() };
        let debt = |debt_bytes| Backlog { debt_bytes, ..Backlog::default() };
        let memtables = |full_memtables| Backlog { full_memtables, ..Backlog::default() };
        for healthy in [files(12), debt(256 << 20), memtables(1)] {
            assert_eq!(settled_limit(healthy, 0), None, "{healthy:?}");
        }
        for behind in [files(36), debt(1 << 30), memtables(2)] {
            assert_eq!(settled_limit(behind, 0), Some(4096), "{behind:?}");
        }
        assert_eq!(settled_limit(debt(1 << 30), 8 << 30), None);
        for severe in [files(52), debt(200 << 30)] {
            assert_eq!(settled_limit(severe, 1 << 50), Some(256), "{severe:?}");
        }
    }

    #[test]
    fn the_debt_levels_off_at_the_rate_that_compactions_sustain() {
        const REWRITES: u64 = 20;
        for sustained in [1 << 20, 8 << 20, 64 << 20] {
            let (mut pressure, mut backlog) = (Pressure::default(), Backlog::default());
            for _ in 0..4_000 {
                let rate = pressure.limit().unwrap_or(u64::MAX).min(4 * sustained);
                backlog.debt_bytes += REWRITES * rate / 4;
                backlog.debt_bytes = backlog.debt_bytes.saturating_sub(REWRITES * sustained / 4);
                pressure.observe(&backlog, || 32 << 30);
                assert!(backlog.debt_bytes < Backlog::DEBT_BYTES_STOP / 4);
            }
            assert!(pressure.limit().unwrap().abs_diff(sustained) < sustained / 4);
        }
    }
}
