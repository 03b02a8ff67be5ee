//! The order in which a leader proposes the writes that meet locks of transactions.
//!
//! A write waits for the locks on its keys, and for the Prepares in flight that will take such locks. A Prepare also
//! waits for older writes, so that none starves. A lock whose Finish is queued blocks nothing.
//!
//! The queue only saves work. Apply checks the locks again.

use std::collections::{BTreeMap, BTreeSet};

use latitude_range::Locks;
use latitude_types::{Key, OperationId};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The id of a write, and a number for its attempt. Ids are ordered by birth, so a retry keeps its place.
type Ticket = (OperationId, u64);

/// The waiting writes of one replica.
#[derive(Default)]
pub(crate) struct LockQueue {
    state: Mutex<State>,
    /// The transactions whose Finish is queued or in flight.
    finishing: watch::Sender<BTreeSet<OperationId>>,
}

#[derive(Default)]
struct State {
    attempts: u64,
    stages: BTreeMap<Ticket, watch::Sender<Stage>>,
    /// For each key its writes, and whether they need it exclusively.
    by_key: BTreeMap<Key, BTreeMap<Ticket, bool>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Waiting,
    /// A Prepare is in flight.
    Proposed,
    /// The range has a vote of the transaction or will vote no, so the write will take no lock.
    Voted,
}

/// The reason why a write must wait.
pub(crate) enum Blocker {
    /// Another write in the queue. The receiver reports its next stage, or its end.
    Write(watch::Receiver<Stage>),
    /// The locks of these transactions.
    Holders(BTreeSet<OperationId>),
}

/// The place of a write in the queue, until it is dropped.
pub(crate) struct Place<'a> {
    queue: &'a LockQueue,
    ticket: Ticket,
    accesses: BTreeMap<Key, bool>,
    takes_locks: bool,
    pub(crate) stage: watch::Receiver<Stage>,
}

/// Marks a Finish as in flight until it is dropped.
pub(crate) struct Finishing<'a>(&'a LockQueue, OperationId);

impl LockQueue {
    /// Adds a write. Each access is a key, and whether the write needs it exclusively.
    pub(crate) fn enter(
        &self,
        id: OperationId,
        accesses: &[(Key, bool)],
        takes_locks: bool,
    ) -> Place<'_> {
        let mut merged: BTreeMap<Key, bool> = BTreeMap::new();
        for (key, is_exclusive) in accesses {
            *merged.entry(key.clone()).or_default() |= *is_exclusive;
        }
        let (sender, stage) = watch::channel(Stage::Waiting);
        let mut state = self.state.lock();
        state.attempts += 1;
        let ticket = (id, state.attempts);
        state.stages.insert(ticket, sender);
        for (key, is_exclusive) in &merged {
            state.by_key.entry(key.clone()).or_default().insert(ticket, *is_exclusive);
        }
        Place { queue: self, ticket, accesses: merged, takes_locks, stage }
    }

    /// Releases the writes that wait for a transaction. Call it after its Finish is with the proposer.
    pub(crate) fn on_finish_queued(&self, id: OperationId) -> Finishing<'_> {
        self.finishing.send_if_modified(|finishing| finishing.insert(id));
        Finishing(self, id)
    }

    /// Reports each further Finish that is queued.
    pub(crate) fn finishes(&self) -> watch::Receiver<BTreeSet<OperationId>> {
        self.finishing.subscribe()
    }

    /// Releases the Prepares of a transaction for which the range has stored a vote.
    pub(crate) fn on_voted(&self, id: OperationId) {
        for (_, stage) in self.state.lock().stages.range((id, 0)..=(id, u64::MAX)) {
            stage.send_replace(Stage::Voted);
        }
    }
}

impl Place<'_> {
    /// Returns the queued write or the applied lock that blocks this write.
    pub(crate) fn blocker(&self, locks: &Locks) -> Option<Blocker> {
        if let Some(stage) = self.write_ahead() {
            return Some(Blocker::Write(stage));
        }
        let finishing = self.queue.finishing.borrow();
        let held =
            self.accesses.iter().flat_map(|(key, is_exclusive)| locks.blocking(key, *is_exclusive));
        let holders: BTreeSet<_> =
            held.map(|lock| lock.id).filter(|id| !finishing.contains(id)).collect();
        (!holders.is_empty()).then_some(Blocker::Holders(holders))
    }

    /// Finds the nearest conflicting write ahead. So a released lock wakes one Prepare, and not all.
    fn write_ahead(&self) -> Option<watch::Receiver<Stage>> {
        let state = self.queue.state.lock();
        for (key, is_exclusive) in &self.accesses {
            let writes = &state.by_key[key];
            let nearest_first =
                writes.range(..self.ticket).rev().chain(writes.range(self.ticket..));
            for (other, is_other_exclusive) in nearest_first {
                let conflicts = other.0 != self.ticket.0 && (*is_exclusive || *is_other_exclusive);
                let is_ahead = || match *state.stages[other].borrow() {
                    Stage::Waiting => self.takes_locks && *other < self.ticket,
                    Stage::Proposed => true,
                    Stage::Voted => false,
                };
                if conflicts && is_ahead() {
                    return Some(state.stages[other].subscribe());
                }
            }
        }
        None
    }

    pub(crate) fn set_stage(&self, stage: Stage) {
        self.queue.state.lock().stages[&self.ticket].send_replace(stage);
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.stages.remove(&self.ticket);
        for key in self.accesses.keys() {
            let writes = state.by_key.get_mut(key).expect("a place is listed under its keys");
            writes.remove(&self.ticket);
            if writes.is_empty() {
                state.by_key.remove(key);
            }
        }
    }
}

impl Drop for Finishing<'_> {
    fn drop(&mut self) {
        // This releases no write, so it wakes none.
        self.0.finishing.send_if_modified(|finishing| {
            finishing.remove(&self.1);
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClientId, OperationKind, Timestamp};

    use super::*;

    fn id(birth_ms: u8) -> OperationId {
        let (birth, client) = (Timestamp::from_ms(birth_ms.into()), ClientId([!birth_ms; 16]));
        OperationId { birth, client, sequence: 1, kind: OperationKind::Log }
    }

    fn access(is_exclusive: bool) -> [(Key, bool); 1] {
        [(Key::new(b"k").unwrap(), is_exclusive)]
    }

    fn waits(place: &Place<'_>) -> bool {
        place.blocker(&Locks::default()).is_some()
    }

    #[test]
    fn prepares_go_in_the_order_of_their_births_and_a_retry_keeps_its_place() {
        let queue = LockQueue::default();
        let [young, old, retry] =
            [2, 1, 1].map(|birth| queue.enter(id(birth), &access(true), true));
        assert_eq!([&young, &old, &retry].map(waits), [true, false, false]);
        queue.on_voted(id(1));
        assert!(!waits(&young));
        drop([young, old, retry]);
        assert!(queue.state.lock().by_key.is_empty());
    }

    #[test]
    fn conditions_share_a_key_until_a_write_waits_for_it() {
        let queue = LockQueue::default();
        let [first, last] = [1, 3].map(|birth| queue.enter(id(birth), &access(false), true));
        first.set_stage(Stage::Proposed);
        assert!(!waits(&last));
        let put = queue.enter(id(2), &access(true), false);
        assert_eq!([&put, &last].map(waits), [true, true]);
    }
}
