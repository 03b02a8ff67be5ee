//! Switches a range to the [lives](latitude_range::LIVES_RULES) of keys, once every node can apply them.
//!
//! The switch is an entry, so all replicas change their rules at one log position. It precedes the range's next
//! proposal, so no write needs the old rules after the upgrade, and an idle range stays quiet.

use std::sync::atomic::{AtomicBool, Ordering};

use latitude_consensus::{Group, LogPosition};
use latitude_directory::{RELEASE_0_7_LEVEL, RangeRecord};
use latitude_range::{Body, LIVES_RULES, ValueType};
use latitude_types::Error;
use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::Proposal;
use crate::cluster::catalog::Catalog;

/// The switch of a range whose type is not register.
pub(super) struct RuleSwitch {
    group: Group,
    catalog: Catalog,
    is_applied: AtomicBool,
    /// The result of the last attempt.
    attempt: Mutex<Option<oneshot::Receiver<Result<LogPosition, Error>>>>,
}

impl RuleSwitch {
    /// `None` for a range of registers.
    pub(super) fn of(record: &RangeRecord, group: &Group, catalog: &Catalog) -> Option<Self> {
        (record.value_type != ValueType::Register).then(|| Self {
            group: group.clone(),
            catalog: catalog.clone(),
            is_applied: AtomicBool::new(false),
            attempt: Mutex::default(),
        })
    }

    /// Queues the entry, unless it is applied or in flight.
    pub(super) fn ensure(&self, queue: impl FnOnce(Proposal)) {
        if self.is_applied.load(Ordering::Relaxed)
            || self.catalog.current().enabled_level() < RELEASE_0_7_LEVEL
        {
            return;
        }
        if self.group.summary().is_some_and(|summary| summary.meta.rules.has_lives) {
            self.is_applied.store(true, Ordering::Relaxed);
            return;
        }
        // The lock is held until the entry is queued, so that no other proposal overtakes it.
        let mut attempt = self.attempt.lock();
        if !matches!(attempt.as_mut().map(|it| it.try_recv()), Some(Err(TryRecvError::Empty))) {
            let (answer, received) = oneshot::channel();
            queue(Proposal::Entry { body: Body::RaiseRules(LIVES_RULES), answer });
            *attempt = Some(received);
        }
    }
}
