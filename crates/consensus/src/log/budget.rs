//! One budget for the sizes of all logs of a node.
//!
//! ```text
//!   █
//!   █ █
//!   █ █ █        level: above the budget, the larger logs are purged to one size, so that a quarter of it is free
//!   █ █ █ █
//!   █ █ █ █ █
//! ```
//!
//! The append that exceeds the budget assigns these purges, and wakes the [trimming](super::trim) of each log. So
//! an idle log needs no timer.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{RangeLog, Shared};

/// The budget. Lock it before the state of a log, never after.
pub(crate) struct LogBudget {
    bytes_max: u64,
    charges: Mutex<Charges>,
}

#[derive(Default)]
struct Charges {
    /// Each log and its size, by the number of its [`Account`].
    logs: BTreeMap<u64, (Weak<Shared>, u64)>,
    accounts: u64,
    bytes: u64,
    /// The smallest total since purges were last assigned. Followers can delay purges, so the total may stay above
    /// the budget.
    lowest: u64,
    /// The size of a log at which all logs would fit into [`LogBudget::hard_max`].
    hard_level: u64,
}

/// Counts a log against the budget until it is dropped.
pub(crate) struct Account {
    budget: Arc<LogBudget>,
    number: u64,
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut charges = self.budget.charges.lock();
        if let Some((_, bytes)) = charges.logs.remove(&self.number) {
            charges.bytes -= bytes;
        }
    }
}

impl LogBudget {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, charges: Mutex::default() }
    }

    /// Above this total, the largest logs are purged even if a slow follower still needs their entries.
    fn hard_max(&self) -> u64 {
        self.bytes_max.saturating_mul(4)
    }

    /// The size up to which the budget lets a log grow for a slow follower.
    pub(crate) fn hard_level(&self) -> u64 {
        let charges = self.charges.lock();
        if charges.bytes > self.hard_max() { charges.hard_level } else { u64::MAX }
    }

    fn assign_purges(&self, charges: &mut Charges) {
        let mut sizes: Vec<_> = charges.logs.values().map(|(_, bytes)| *bytes).collect();
        sizes.sort_unstable();
        (charges.lowest, charges.hard_level) = (charges.bytes, level(&sizes, self.hard_max()));
        let kept = level(&sizes, self.bytes_max / 4 * 3);
        let larger = charges.logs.values().filter(|(_, bytes)| *bytes > kept);
        for log in larger.filter_map(|(log, _)| log.upgrade()) {
            let mut state = log.state.lock();
            state.purge_due = state.sizes.purgeable(u64::MAX, kept);
            log.grown.notify_one();
        }
    }
}

/// The highest limit for each of these ascending sizes that keeps their sum within `total`.
fn level(sizes: &[u64], mut total: u64) -> u64 {
    for (smaller, size) in sizes.iter().enumerate() {
        let share = total / (sizes.len() - smaller) as u64;
        if *size > share {
            return share;
        }
        total -= size;
    }
    u64::MAX
}

impl RangeLog {
    /// Counts this log against `budget`.
    pub(crate) fn limit_size(&self, budget: &Arc<LogBudget>) -> Account {
        let mut charges = budget.charges.lock();
        charges.accounts += 1;
        let number = charges.accounts;
        charges.logs.insert(number, (Arc::downgrade(&self.shared), 0));
        drop(charges);
        self.shared.account.get_or_init(|| (Arc::clone(budget), number));
        self.charge_size();
        Account { budget: Arc::clone(budget), number }
    }

    /// The last entry that the budget wants purged, while the log still has it.
    pub(crate) fn purge_due(&self) -> Option<u64> {
        let state = self.state();
        state.purge_due.filter(|index| *index >= state.first)
    }

    /// Records the size of this log, and assigns purges if the logs exceed the budget.
    pub(super) fn charge_size(&self) {
        let Some((budget, number)) = self.shared.account.get() else { return };
        let charges = &mut *budget.charges.lock();
        let Some((_, charged)) = charges.logs.get_mut(number) else { return };
        let bytes = self.bytes();
        charges.bytes = charges.bytes - std::mem::replace(charged, bytes) + bytes;
        charges.lowest = charges.lowest.min(charges.bytes);
        let has_grown = charges.bytes - charges.lowest > budget.bytes_max / 16;
        if charges.bytes > budget.bytes_max && has_grown {
            budget.assign_purges(charges);
        }
    }
}
