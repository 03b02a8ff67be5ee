//! The retry budget of a client. It keeps retries from multiplying the load of a cluster that is too busy.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A success earns one credit, and a retry costs this many.
const RETRY_CREDITS: u32 = 10;
/// Enough for about a full window of commands to leave a stuck node at once.
const CREDITS_MAX: u32 = 1000 * RETRY_CREDITS;
/// Time earns credits too, so that a client without successes notices the end of an overload.
const CREDIT_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(crate) struct RetryBudget {
    spent: AtomicU32,
    /// The time up to which credits were earned. `None` before the first retry.
    credited_to: Mutex<Option<Instant>>,
}

impl RetryBudget {
    /// A retry that succeeds after a refusal was not wasted, so it is refunded.
    pub(super) fn on_success(&self, was_refused: bool) {
        self.earn(if was_refused { 1 + RETRY_CREDITS } else { 1 });
    }

    /// Pays for one retry, if the budget allows it.
    pub(super) fn spend(&self) -> bool {
        let (now, mut credited_to) = (Instant::now(), self.credited_to.lock());
        let since = credited_to.get_or_insert(now);
        let intervals =
            now.saturating_duration_since(*since).as_millis() / CREDIT_INTERVAL.as_millis();
        let credits = u32::try_from(intervals).unwrap_or(u32::MAX);
        *since += CREDIT_INTERVAL * credits;
        self.earn(credits);
        let pay = |spent: u32| Some(spent + RETRY_CREDITS).filter(|spent| *spent <= CREDITS_MAX);
        self.spent.try_update(Relaxed, Relaxed, pay).is_ok()
    }

    fn earn(&self, credits: u32) {
        // A full budget is only read, so that successes do not contend for it.
        let repay = |spent: u32| (spent > 0).then(|| spent.saturating_sub(credits));
        let _ = self.spent.try_update(Relaxed, Relaxed, repay);
    }
}
