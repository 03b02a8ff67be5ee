//! Decides whether a cluster kept its promise to the neighbours of a flood.

use std::time::Duration;

/// A light request may take this much longer than on the idle cluster.
const DELAY_MAX: Duration = Duration::from_millis(500);
/// A flood tests the promise only if it adds this many cores to the nodes' CPU usage.
const ADDED_CORES_MIN: f64 = 0.25;

/// The figures of one flood that decide the verdict.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    pub(super) delay: Duration,
    /// The number of light requests that failed.
    pub(super) failed: u64,
    pub(super) locks_lost: usize,
    pub(super) elections: u64,
    /// Whether any operation of the flood succeeded.
    pub(super) flood_succeeded: bool,
    /// The CPU usage of all nodes beside the flood, and before it.
    pub(super) cores: f64,
    pub(super) idle_cores: f64,
}

impl Evidence {
    pub(super) fn verdict(&self) -> &'static str {
        let was_hurt =
            self.delay > DELAY_MAX || self.failed > 0 || self.locks_lost > 0 || self.elections > 0;
        let was_loaded = self.flood_succeeded && self.cores >= self.idle_cores + ADDED_CORES_MIN;
        match (was_hurt, was_loaded) {
            (true, _) => "broken",
            (false, true) => "kept",
            (false, false) => "untested",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT: Evidence = Evidence {
        delay: DELAY_MAX,
        failed: 0,
        locks_lost: 0,
        elections: 0,
        flood_succeeded: true,
        cores: 0.5,
        idle_cores: 0.25,
    };

    #[test]
    fn each_harm_breaks_the_promise_even_without_load() {
        assert_eq!(KEPT.verdict(), "kept");
        for evidence in [
            Evidence { delay: DELAY_MAX + Duration::from_millis(1), ..KEPT },
            Evidence { failed: 1, ..KEPT },
            Evidence { locks_lost: 1, ..KEPT },
            Evidence { elections: 1, ..KEPT },
        ] {
            assert_eq!(evidence.verdict(), "broken", "{evidence:?}");
            assert_eq!(Evidence { flood_succeeded: false, ..evidence }.verdict(), "broken");
        }
    }

    #[test]
    fn a_flood_that_loads_no_node_proves_nothing() {
        assert_eq!(Evidence { flood_succeeded: false, ..KEPT }.verdict(), "untested");
        assert_eq!(Evidence { cores: 0.49, ..KEPT }.verdict(), "untested");
    }
}
