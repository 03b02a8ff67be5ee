//! Limits client writes at once when the store's last memtable begins to fill. It has no clock and no I/O.
//!
//! A burst fills a memtable long before the [average](super::pressure) reacts. This limit halves quickly, so a
//! node admits only a small part of a memtable before it reaches the lowest limit.

use std::time::Duration;

use latitude_storage::Backlog;

use super::pressure::{LIMIT_MAX, LIMIT_MIN};

const HALVES_IN: Duration = Duration::from_millis(100);
/// After the flush.
const DOUBLES_IN: Duration = Duration::from_millis(500);
/// The first limit would fill the store's first level, which grows with its memtables, in this time.
const FIRST_LEVEL_SECONDS: u64 = 32;

/// The limit in bytes per second, given the limit of `elapsed` ago.
pub(super) fn next_limit(limit: Option<u64>, backlog: &Backlog, elapsed: Duration) -> Option<u64> {
    let first = backlog.first_level_bytes / FIRST_LEVEL_SECONDS;
    let scaled = |doublings: f64| Some((limit? as f64 * doublings.exp2()) as u64);
    if backlog.full_memtables + 1 >= Backlog::FULL_MEMTABLES_STOP {
        let lowered = scaled(-elapsed.div_duration_f64(HALVES_IN)).unwrap_or(first);
        return Some(lowered.min(first).max(LIMIT_MIN));
    }
    let raised = scaled(elapsed.div_duration_f64(DOUBLES_IN))?.max(first);
    (raised < LIMIT_MAX).then_some(raised)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_from_three_nodes_keeps_a_slow_disk_busy_without_a_stall() {
        const TICK: Duration = Duration::from_millis(10);
        for (memtable, flush_rate) in [(4u64 << 20, 1u64 << 20), (128 << 20, 50 << 20)] {
            let first_level_bytes = (8 * memtable).clamp(64 << 20, 512 << 20);
            let mut backlog = Backlog { first_level_bytes, ..Backlog::default() };
            let (mut limit, mut written, mut flushed) = (None::<u64>, 0, 0);
            for _ in 0..6_000 {
                written += 3 * limit.unwrap_or(u64::MAX).min(2 * memtable) / 100;
                flushed += backlog.full_memtables.min(1) * flush_rate / 100;
                backlog.full_memtables = written / memtable - flushed / memtable;
                assert!(backlog.full_memtables < Backlog::FULL_MEMTABLES_STOP);
                limit = next_limit(limit, &backlog, TICK);
            }
            assert!(flushed > 55 * flush_rate);
            backlog.full_memtables = 1;
            assert_eq!(next_limit(limit, &backlog, 600 * TICK), None);
        }
    }
}
