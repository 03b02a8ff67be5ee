//! The use of the budget for background work, by kind.

use std::sync::atomic::{AtomicU64, Ordering};

use latitude_consensus::{BackgroundBudget, Work};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Labels {
    kind: &'static str,
}

#[derive(Default)]
pub(super) struct Background {
    bytes: Family<Labels, Counter>,
    waited: Family<Labels, Counter<f64, AtomicU64>>,
}

impl Background {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register("background_bytes", "Bytes of background work", metrics.bytes.clone());
        registry.register(
            "background_wait_seconds",
            "Time that background work has waited for the node's budget",
            metrics.waited.clone(),
        );
        metrics
    }

    pub(super) fn refresh(&self, budget: &BackgroundBudget) {
        for work in Work::ALL {
            let (labels, waited) =
                (Labels { kind: work.name() }, budget.waited(work).as_secs_f64());
            self.bytes.get_or_create(&labels).inner().store(budget.spent(work), Ordering::Relaxed);
            self.waited.get_or_create(&labels).inner().store(waited.to_bits(), Ordering::Relaxed);
        }
    }
}
