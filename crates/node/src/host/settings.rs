//! The settings that change while the node runs. Read them here: the configuration has their values at the start.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::config::NodeConfig;
use super::ports::Process;

/// The rate limits are not here, but in their limiters.
pub(crate) struct RuntimeSettings {
    pub(crate) slow_request: SharedDuration,
    pub(crate) replace_after: SharedDuration,
    /// It owns the log level.
    pub(crate) process: Option<Arc<dyn Process>>,
}

impl RuntimeSettings {
    pub(crate) fn new(config: &NodeConfig, process: Option<Arc<dyn Process>>) -> Self {
        let shared = |time: Duration| SharedDuration(AtomicU64::new(time.as_millis() as u64));
        Self {
            slow_request: shared(config.limits.slow_request),
            replace_after: shared(config.replace_after),
            process,
        }
    }
}

/// A duration in whole milliseconds.
pub(crate) struct SharedDuration(AtomicU64);

impl SharedDuration {
    pub(crate) fn get(&self) -> Duration {
        Duration::from_millis(self.ms())
    }

    pub(crate) fn ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set_ms(&self, ms: u64) {
        self.0.store(ms, Ordering::Relaxed);
    }
}
