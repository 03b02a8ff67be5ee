//! Transactions on any keys. See `docs/internals/transactions.md`.
//!
//! ```text
//!   one range:  Commit ─▶ reply
//!   several:    Prepare ─┬─ all votes, or one no ─┬─▶ Finish ─▶ reply ─▶ Forget
//!                        └─ a failure ─▶ Ask ─────┘
//! ```
//!
//! The node that receives the request is its [`coordinator`]. It first checks its other transactions for [`rivals`].
//! Between regions, an [`early_reply`] does not wait for the Finish. Any node can [`settle`] a
//! transaction. The [`monitor`] decides when, or at a contended key [`overdue`] does. The coordinator and a settling node
//! use a [`round`] for each step, whose [`delivery`] finds the leaders, if necessary through a [`relay`]. Each leader
//! serves the step as a [`participant`].

mod coordinator;
mod decision;
mod delivery;
mod early_finish;
mod early_reply;
pub(crate) mod message;
pub(super) mod monitor;
pub(super) mod overdue;
mod part;
mod participant;
mod relay;
pub(crate) mod request;
mod rivals;
mod round;
pub(super) mod settle;
pub(super) mod walk;

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{NodeId, OperationId, RangeId};
use parking_lot::Mutex;

/// The transactions that this node works on.
#[derive(Default)]
pub(crate) struct Transactions {
    /// The attempts that it coordinates.
    running: Counts,
    rivals: rivals::Rivals,
    /// The steps that it sends to a node that answers no pings, or for which it finds no leader.
    stalled: Counts,
    /// The holders of locks whose coordinators it has just asked.
    checked: Mutex<BTreeSet<OperationId>>,
    settling: Mutex<BTreeSet<OperationId>>,
    /// The ranges that have failed the last attempt to settle a transaction, with their errors. Empty after a success.
    awaited: Mutex<BTreeMap<OperationId, BTreeMap<RangeId, String>>>,
    /// The last known leaders of ranges without a replica on this node.
    leaders: Mutex<BTreeMap<RangeId, NodeId>>,
}

impl Transactions {
    /// The ranges that a transaction is known to wait for, with their errors.
    pub(crate) fn awaited_ranges(&self, id: &OperationId) -> BTreeMap<RangeId, String> {
        self.awaited.lock().get(id).cloned().unwrap_or_default()
    }

    fn has_settled(&self, id: &OperationId) -> bool {
        self.awaited.lock().get(id).is_some_and(BTreeMap::is_empty)
    }

    fn is_running(&self, id: &OperationId) -> bool {
        self.running.contains(id)
    }

    /// Whether this node runs the transaction, and reaches every leader that it waits for.
    fn is_proceeding(&self, id: &OperationId) -> bool {
        self.running.contains(id) && !self.stalled.contains(id)
    }
}

/// A number for each transaction.
#[derive(Default)]
struct Counts(Mutex<BTreeMap<OperationId, usize>>);

/// Counts a transaction until it is dropped.
struct Counted<'a>(&'a Counts, OperationId);

impl Counts {
    fn add(&self, id: OperationId) -> Counted<'_> {
        *self.0.lock().entry(id).or_default() += 1;
        Counted(self, id)
    }

    fn contains(&self, id: &OperationId) -> bool {
        self.0.lock().contains_key(id)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock();
        if let Some(count @ 2..) = counts.remove(&self.1) {
            counts.insert(self.1, count - 1);
        }
    }
}
