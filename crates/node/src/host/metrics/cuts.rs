//! The cost of the cuts that strict reads of several ranges take.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

pub(crate) struct Cuts {
    pub(crate) driven: Counter,
    pub(crate) broken_pauses: Counter,
    pub(crate) pause_seconds: Histogram,
}

impl Default for Cuts {
    fn default() -> Self {
        // From 25 µs to 1.6 s.
        let pause_seconds = Histogram::new(exponential_buckets(0.000_025, 2.0, 17));
        Self { driven: Counter::default(), broken_pauses: Counter::default(), pause_seconds }
    }
}

impl Cuts {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Cuts that this node has driven for strict reads of several ranges";
        registry.register("cuts", help, self.driven.clone());
        let help = "Cuts that could not include this node, because it had proposed again after the time limit";
        registry.register("cut_broken_pauses", help, self.broken_pauses.clone());
        let help = "Time for which a cut has paused the proposals of its keyspaces on this node";
        registry.register("cut_pause_seconds", help, self.pause_seconds.clone());
    }
}
