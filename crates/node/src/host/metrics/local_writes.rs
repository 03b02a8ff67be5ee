//! The metrics of the causal and eventual writes that this node accepts.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// Why a local write waits before it is stored.
#[derive(Clone, Copy)]
pub(crate) enum Delay {
    /// Writes arrive faster than their range folds them.
    Folds,
    /// Unfolded writes use more than half of a quota.
    Quota,
}

type CauseLabel = [(&'static str, &'static str); 1];

/// Clones share their values.
#[derive(Clone)]
pub(crate) struct LocalWrites {
    /// Seconds from assigning an origin timestamp to applying its fold, both on this node.
    pub(crate) folded_after: Histogram,
    delay_seconds: Family<CauseLabel, Counter<f64, AtomicU64>>,
}

impl Default for LocalWrites {
    fn default() -> Self {
        Self {
            // Up to 15 s, each bucket an eighth wider: a wide-area round trip more or less must show.
            folded_after: Histogram::new(exponential_buckets(0.005, 1.125, 69)),
            delay_seconds: Family::default(),
        }
    }
}

impl LocalWrites {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Time from accepting a local write to applying its fold on this node";
        registry.register("local_write_folded_seconds", help, self.folded_after.clone());
        // Every series exists from the start, so that a rate shows the first delay.
        for cause in [Delay::Folds, Delay::Quota] {
            self.observe_delay(cause, Duration::ZERO);
        }
        let help =
            "The time that local writes have waited on this node for folds or for their quota";
        registry.register("local_write_delay_seconds", help, self.delay_seconds.clone());
    }

    pub(crate) fn observe_delay(&self, cause: Delay, waited: Duration) {
        let cause = match cause {
            Delay::Folds => "folds",
            Delay::Quota => "quota",
        };
        self.delay_seconds.get_or_create(&[("cause", cause)]).inc_by(waited.as_secs_f64());
    }
}
