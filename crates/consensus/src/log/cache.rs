//! One memory budget for the cached log entries of all replicas of a node.
//!
//! When the budget is exceeded, the least recently appended log loses its whole cache. Its entries have most
//! likely been replicated and applied, and a later read finds them in the store.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{RangeLog, Shared};

/// The budget. Lock it before the state of a log, never after.
pub(crate) struct CacheBudget {
    bytes_max: usize,
    charges: Mutex<Charges>,
}

#[derive(Default)]
struct Charges {
    /// Each log and the size of its cache after its last append, keyed by the sequence number of that append.
    by_append: BTreeMap<u64, (Weak<Shared>, usize)>,
    /// The sequence number of the last append.
    appends: u64,
    bytes: usize,
}

impl CacheBudget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, charges: Mutex::default() }
    }
}

impl RangeLog {
    /// Counts this log's cache against `budget` from now on.
    pub(crate) fn limit_cache(&self, budget: &Arc<CacheBudget>) {
        self.shared.budget.get_or_init(|| Arc::clone(budget));
        self.charge_cache();
    }

    /// Records the size of this log's cache, and evicts the caches of other logs until all fit the budget.
    pub(super) fn charge_cache(&self) {
        let Some(budget) = self.shared.budget.get() else { return };
        let mut charges = budget.charges.lock();
        charges.appends += 1;
        let append = charges.appends;
        let (previous, bytes) = {
            let mut state = self.state();
            (std::mem::replace(&mut state.charged_at, append), state.cache_bytes)
        };
        if let Some((_, charged)) = charges.by_append.remove(&previous) {
            charges.bytes -= charged;
        }
        charges.bytes += bytes;
        while charges.bytes > budget.bytes_max
            && let Some((_, (log, charged))) = charges.by_append.pop_first()
        {
            charges.bytes -= charged;
            if let Some(log) = log.upgrade() {
                let mut state = log.state.lock();
                (state.cache, state.cache_bytes) = (VecDeque::new(), 0);
            }
        }
        charges.by_append.insert(append, (Arc::downgrade(&self.shared), bytes));
    }
}
