//! The order in which a leader proposes the writes that meet locks of transactions.
//!
//! A write waits for the locks on its keys, and for the Prepares in flight that will take such locks. A Prepare also
//! waits for older writes, so that none starves. A lock whose Finish is queued blocks nothing. A span counts as a
//! shared access to each of its keys.
//!
//! *Older* means an earlier arrival at a node. A Prepare has its arrival at the coordinator, so all ranges agree on the
//! order. The expiry of a key goes before all Prepares, with a [`Reservation`].
//!
//! No safety rule depends on the queue. Apply checks the locks again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use latitude_range::{Accesses, Locks, SpanSet};
use latitude_types::{Key, OperationId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, watch};

/// The most early Finishes behind Prepares that are not applied yet. Each needs an entry, so a longer chain would delay
/// the writes to the range's other keys.
const EARLY_FINISHES_MAX: usize = 48;

/// The id of a write, and a number for its attempt.
type Attempt = (OperationId, u64);

/// The order of the fields is the order of the queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket {
    arrival: Timestamp,
    attempt: Attempt,
}

/// The facts by which a write is ordered.
#[derive(Clone, Copy)]
pub(crate) struct Rank {
    /// A Prepare must have the same arrival in all ranges, or a deadlock could go unnoticed.
    pub(crate) arrival: Timestamp,
    /// Whether it is a Prepare.
    pub(crate) takes_locks: bool,
}

/// The waiting writes of one replica.
pub(crate) struct LockQueue {
    state: Mutex<State>,
    /// The transactions whose Finish is queued or in flight. Its receivers also wake for reserved keys.
    finishing: watch::Sender<BTreeSet<OperationId>>,
    early_finishes: Semaphore,
}

impl Default for LockQueue {
    fn default() -> Self {
        let early_finishes = Semaphore::new(EARLY_FINISHES_MAX);
        Self { state: Mutex::default(), finishing: watch::Sender::default(), early_finishes }
    }
}

#[derive(Default)]
struct State {
    attempts: u64,
    stages: BTreeMap<Attempt, watch::Sender<Stage>>,
    /// For each key its writes, and whether they need it exclusively.
    by_key: BTreeMap<Key, BTreeMap<Ticket, bool>>,
    /// The writes with conditions on spans.
    spans: BTreeMap<Ticket, SpanSet>,
    /// The latest [`Rank::arrival`] among the attempts of each transaction.
    holders: BTreeMap<OperationId, Timestamp>,
    /// The number of reservations of each key.
    reserved: BTreeMap<Key, usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Waiting,
    /// A Prepare is in flight.
    Proposed,
    /// The range has a vote of the transaction or will vote no, or its Finish is queued. So the write blocks nothing.
    Voted,
}

/// The reason why a write must wait.
pub(crate) enum Blocker {
    /// Another write in the queue. The receiver reports its next stage, or its end.
    Write(watch::Receiver<Stage>),
    /// The locks of these transactions, or only a reservation if there are none.
    Holders(BTreeSet<OperationId>),
}

/// The place of a write in the queue, until it is dropped.
pub(crate) struct Place<'a> {
    queue: &'a LockQueue,
    ticket: Ticket,
    accesses: BTreeMap<Key, bool>,
    spans: SpanSet,
    takes_locks: bool,
    pub(crate) stage: watch::Receiver<Stage>,
}

/// Keeps new Prepares from locking keys, until it is dropped.
pub(crate) struct Reservation<'a> {
    queue: &'a LockQueue,
    keys: BTreeSet<Key>,
}

/// Marks a Finish as in flight until it is dropped.
pub(crate) struct Finishing<'a>(&'a LockQueue, OperationId);

impl State {
    /// The writes with a span that has this key, oldest first.
    fn around<'a>(&'a self, key: &'a Key) -> impl DoubleEndedIterator<Item = &'a Ticket> {
        self.spans
            .iter()
            .filter(|(_, spans)| spans.contains(key.as_bytes()))
            .map(|(ticket, _)| ticket)
    }
}

/// The entries whose keys are in the spans.
fn in_spans<'a, T>(
    by_key: &'a BTreeMap<Key, T>,
    spans: &'a SpanSet,
) -> impl Iterator<Item = (&'a Key, &'a T)> {
    spans.iter().flat_map(|span| {
        let end = span.end().map_or(Bound::Unbounded, Bound::Excluded);
        by_key.range::<[u8], _>((Bound::Included(span.start()), end))
    })
}

impl LockQueue {
    /// Adds a write.
    pub(crate) fn enter(&self, id: OperationId, accesses: &Accesses, rank: Rank) -> Place<'_> {
        let mut merged: BTreeMap<Key, bool> = BTreeMap::new();
        for (key, is_exclusive) in &accesses.keys {
            *merged.entry(key.clone()).or_default() |= *is_exclusive;
        }
        let (sender, stage) = watch::channel(Stage::Waiting);
        let mut state = self.state.lock();
        state.attempts += 1;
        let ticket = Ticket { arrival: rank.arrival, attempt: (id, state.attempts) };
        state.stages.insert(ticket.attempt, sender);
        if let Rank { arrival, takes_locks: true } = rank {
            let latest = state.holders.entry(id).or_insert(arrival);
            *latest = arrival.max(*latest);
        }
        for (key, is_exclusive) in &merged {
            state.by_key.entry(key.clone()).or_default().insert(ticket, *is_exclusive);
        }
        if !accesses.spans.is_empty() {
            state.spans.insert(ticket, accesses.spans.clone());
        }
        Place {
            queue: self,
            ticket,
            accesses: merged,
            spans: accesses.spans.clone(),
            takes_locks: rank.takes_locks,
            stage,
        }
    }

    /// Drops the ranks of the transactions that neither wait nor have a record, once they are the majority.
    pub(crate) fn forget_ended(&self, locks: &Locks) {
        let State { holders, stages, .. } = &mut *self.state.lock();
        if holders.len() > 2 * (stages.len() + locks.records().len()) {
            let waits = |id| stages.range((id, 0)..=(id, u64::MAX)).next().is_some();
            holders.retain(|id, _| waits(*id) || locks.record(id).is_some());
        }
    }

    pub(crate) fn reserve(&self, keys: BTreeSet<Key>) -> Reservation<'_> {
        let mut state = self.state.lock();
        for key in &keys {
            *state.reserved.entry(key.clone()).or_default() += 1;
        }
        Reservation { queue: self, keys }
    }

    pub(crate) fn is_reserved(&self, key: &Key) -> bool {
        self.state.lock().reserved.contains_key(key)
    }

    /// Whether an entry that is proposed now will find the key unlocked.
    pub(crate) fn is_free(&self, key: &Key, locks: &Locks) -> bool {
        let is_finishing = |id| self.finishing.borrow().contains(&id);
        if !locks.on(key.as_bytes()).all(|lock| is_finishing(lock.id)) {
            return false;
        }
        let state = self.state.lock();
        let on_key = state.by_key.get(key).into_iter().flat_map(BTreeMap::keys);
        let mut writes = on_key.chain(state.around(key));
        writes.all(|write| *state.stages[&write.attempt].borrow() != Stage::Proposed)
    }

    /// The arrival of a lock's holder. After an election or a split, it is unknown, but precedes the holder's vote.
    pub(crate) fn arrival_of(&self, holder: OperationId, voted: Timestamp) -> Timestamp {
        self.state.lock().holders.get(&holder).copied().unwrap_or(voted)
    }

    fn wake(&self) {
        self.finishing.send_modify(|_| {});
    }

    /// Releases the writes that wait for a transaction. Call it after its Finish is with the proposer.
    pub(crate) fn on_finish_queued(&self, id: OperationId) -> Finishing<'_> {
        self.finishing.send_if_modified(|finishing| finishing.insert(id));
        for (_, stage) in self.state.lock().stages.range((id, 0)..=(id, u64::MAX)) {
            if *stage.borrow() == Stage::Proposed {
                stage.send_replace(Stage::Voted);
            }
        }
        Finishing(self, id)
    }

    /// The stage of a write's latest attempt, if one is in the queue.
    pub(crate) fn stage_of(&self, id: OperationId) -> Option<watch::Receiver<Stage>> {
        let state = self.state.lock();
        state.stages.range((id, 0)..=(id, u64::MAX)).next_back().map(|(_, stage)| stage.subscribe())
    }

    /// Whether another write waits, and uses one of a transaction's keys or spans.
    pub(crate) fn has_waiter(&self, id: OperationId, keys: &[Key], spans: &SpanSet) -> bool {
        let state = self.state.lock();
        let named = keys.iter().filter_map(|key| state.by_key.get(key));
        let scanned = in_spans(&state.by_key, spans).map(|(_, writes)| writes);
        let around = keys.iter().flat_map(|key| state.around(key));
        let mut others = named.chain(scanned).flat_map(BTreeMap::keys).chain(around);
        others.any(|other| {
            other.attempt.0 != id && *state.stages[&other.attempt].borrow() == Stage::Waiting
        })
    }

    /// Waits until fewer than [`EARLY_FINISHES_MAX`] slots are taken.
    pub(crate) async fn early_finish_slot(&self) -> SemaphorePermit<'_> {
        self.early_finishes.acquire().await.expect("the semaphore is never closed")
    }

    /// Reports each further Finish that is queued, and each write or reservation that leaves a reserved key.
    pub(crate) fn releases(&self) -> watch::Receiver<BTreeSet<OperationId>> {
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
        let (mut holders, mut meets_reservation) = (BTreeSet::new(), false);
        for (key, is_exclusive) in &self.accesses {
            // A reservation waits for shared locks too, so a deadlock can pass through them.
            let is_reserved = self.takes_locks && self.queue.is_reserved(key);
            meets_reservation |= is_reserved;
            holders.extend(locks.blocking(key, *is_exclusive || is_reserved).map(|lock| lock.id));
        }
        holders.extend(
            self.spans.iter().flat_map(|span| locks.exclusive(span)).map(|(_, lock)| lock.id),
        );
        if self.takes_locks && !self.spans.is_empty() {
            for (key, _) in in_spans(&self.queue.state.lock().reserved, &self.spans) {
                meets_reservation = true;
                holders.extend(locks.on(key.as_bytes()).map(|lock| lock.id));
            }
        }
        let finishing = self.queue.finishing.borrow();
        holders.retain(|id| !finishing.contains(id));
        (meets_reservation || !holders.is_empty()).then_some(Blocker::Holders(holders))
    }

    /// Whether the holder of a lock may be younger than this write.
    pub(crate) fn may_precede(&self, holder: OperationId, voted: Timestamp) -> bool {
        let Ticket { arrival, attempt: (id, _) } = self.ticket;
        (arrival, id) <= (self.queue.arrival_of(holder, voted), holder)
    }

    /// Finds the nearest conflicting write ahead. So a released lock wakes one Prepare, and not all.
    fn write_ahead(&self) -> Option<watch::Receiver<Stage>> {
        let state = self.queue.state.lock();
        let is_ahead = |other: &&Ticket| {
            other.attempt.0 != self.ticket.attempt.0
                && match *state.stages[&other.attempt].borrow() {
                    Stage::Waiting => self.takes_locks && **other < self.ticket,
                    Stage::Proposed => true,
                    Stage::Voted => false,
                }
        };
        let named =
            self.accesses.iter().map(|(key, is_exclusive)| (&state.by_key[key], *is_exclusive));
        let scanned = in_spans(&state.by_key, &self.spans).map(|(_, writes)| (writes, false));
        let on_keys = named.chain(scanned).flat_map(|(writes, is_exclusive)| {
            let nearest_first =
                writes.range(..self.ticket).rev().chain(writes.range(self.ticket..));
            nearest_first
                .filter(move |(_, is_other_exclusive)| is_exclusive || **is_other_exclusive)
        });
        let written = self.accesses.iter().filter(|(_, is_exclusive)| **is_exclusive);
        let on_spans = written.flat_map(|(key, _)| state.around(key).rev());
        let ahead = on_spans.chain(on_keys.map(|(other, _)| other)).find(is_ahead)?;
        Some(state.stages[&ahead.attempt].subscribe())
    }

    pub(crate) fn set_stage(&self, stage: Stage) {
        self.queue.state.lock().stages[&self.ticket.attempt].send_replace(stage);
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.stages.remove(&self.ticket.attempt);
        state.spans.remove(&self.ticket);
        for key in self.accesses.keys() {
            let writes = state.by_key.get_mut(key).expect("a place is listed under its keys");
            writes.remove(&self.ticket);
            if writes.is_empty() {
                state.by_key.remove(key);
            }
        }
        // After a no vote, no change of the locks wakes a reservation.
        let has_reserved_key = self.accesses.keys().any(|key| state.reserved.contains_key(key))
            || in_spans(&state.reserved, &self.spans).next().is_some();
        drop(state);
        if has_reserved_key {
            self.queue.wake();
        }
    }
}

impl Reservation<'_> {
    pub(crate) fn keys(&self) -> &BTreeSet<Key> {
        &self.keys
    }

    /// Moves the keys that are [free](LockQueue::is_free) into a reservation of their own.
    pub(crate) fn take_free(&mut self, locks: &Locks) -> Option<Self> {
        let (free, locked): (BTreeSet<_>, _) = std::mem::take(&mut self.keys)
            .into_iter()
            .partition(|key| self.queue.is_free(key, locks));
        self.keys = locked;
        (!free.is_empty()).then(|| Self { queue: self.queue, keys: free })
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        for key in &self.keys {
            if let Some((key, count @ 2..)) = state.reserved.remove_entry(key) {
                state.reserved.insert(key, count - 1);
            }
        }
        drop(state);
        self.queue.wake();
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
    use latitude_types::{ClientId, KeySpan, OperationKind};

    use super::*;

    fn id(birth_ms: u8) -> OperationId {
        let (birth, client) = (Timestamp::from_ms(birth_ms.into()), ClientId([!birth_ms; 16]));
        OperationId { birth, client, sequence: 1, kind: OperationKind::Log }
    }

    fn key() -> Key {
        Key::new(b"k").unwrap()
    }

    fn access(is_exclusive: bool) -> Accesses {
        Accesses { keys: vec![(key(), is_exclusive)], ..Accesses::default() }
    }

    /// The two ways to share the key.
    fn conditions() -> [Accesses; 2] {
        [access(false), Accesses { keys: Vec::new(), spans: vec![KeySpan::all()].into() }]
    }

    fn prepare(arrival: u64) -> Rank {
        Rank { arrival: Timestamp(arrival), takes_locks: true }
    }

    fn plain(arrival: u64) -> Rank {
        Rank { takes_locks: false, ..prepare(arrival) }
    }

    fn waits(place: &Place<'_>) -> bool {
        place.blocker(&Locks::default()).is_some()
    }

    #[test]
    fn prepares_go_in_the_order_of_their_arrivals_and_not_of_their_births() {
        let queue = LockQueue::default();
        let [young, old, retry] = [(1, 20), (2, 10), (2, 10)]
            .map(|(birth, arrival)| queue.enter(id(birth), &access(true), prepare(arrival)));
        assert_eq!([&young, &old, &retry].map(waits), [true, false, false]);
        queue.on_voted(id(2));
        assert!(!waits(&young));
        drop([young, old, retry]);
        queue.forget_ended(&Locks::default());
        let state = queue.state.lock();
        assert!(state.by_key.is_empty() && state.holders.is_empty());
    }

    #[test]
    fn a_finish_behind_a_prepare_in_flight_releases_the_next_write() {
        for shared in conditions() {
            let queue = LockQueue::default();
            let has_waiter = || queue.has_waiter(id(1), &[key()], &SpanSet::default());
            let first = queue.enter(id(1), &access(true), prepare(1));
            assert!(!has_waiter());
            first.set_stage(Stage::Proposed);
            let next = queue.enter(id(2), &shared, prepare(2));
            assert!(has_waiter() && waits(&next));
            let _finishing = queue.on_finish_queued(id(1));
            assert!(!waits(&next));
        }
    }

    #[test]
    fn conditions_share_a_key_until_a_write_waits_for_it() {
        for shared in conditions() {
            let queue = LockQueue::default();
            let [first, last] =
                [1, 3].map(|time| queue.enter(id(time), &shared, prepare(time.into())));
            first.set_stage(Stage::Proposed);
            assert!(!waits(&last));
            let put = queue.enter(id(2), &access(true), plain(2));
            assert_eq!([&put, &last].map(waits), [true, true]);
        }
    }

    #[test]
    fn a_holder_is_older_only_if_all_its_attempts_are_known_to_be() {
        let queue = LockQueue::default();
        let waiter = queue.enter(id(2), &access(true), prepare(20));
        let precedes = |voted| waiter.may_precede(id(1), Timestamp(voted));
        assert_eq!([15, 25].map(precedes), [false, true], "only its vote is known");
        for (arrival, is_younger) in [(10, false), (30, true), (10, true)] {
            drop(queue.enter(id(1), &access(true), prepare(arrival)));
            assert_eq!(precedes(25), is_younger);
        }
    }

    #[test]
    fn a_reservation_waits_for_a_prepare_in_flight_and_holds_back_only_prepares() {
        for shared in conditions() {
            let (queue, locks) = (LockQueue::default(), Locks::default());
            let in_flight = queue.enter(id(1), &shared, prepare(1));
            in_flight.set_stage(Stage::Proposed);
            let condition = queue.enter(id(2), &shared, prepare(2));
            let renewal = queue.enter(id(3), &access(false), plain(3));
            let mut reservation = queue.reserve([key()].into());
            drop(queue.reserve([key()].into()));
            assert_eq!([&condition, &renewal].map(waits), [true, false]);
            let releases = queue.releases();
            assert!(reservation.take_free(&locks).is_none() && !releases.has_changed().unwrap());
            drop(in_flight);
            assert!(releases.has_changed().unwrap() && reservation.take_free(&locks).is_some());
            assert!(!waits(&condition));
        }
    }
}
