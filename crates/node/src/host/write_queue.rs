//! The one queue in which writes wait for credit, before they hold anything that a read or a lock needs.
//!
//! ```text
//!   time × the rate that compactions sustain ──┐
//!   the end of a large write ──────────────────┼─ credit, in bytes ─▶ a line for each limit ─▶ writes
//!   a fold of local writes ────────────────────┘
//! ```
//!
//! The limits differ only in the source of their credit. [`line`] has the order of the writes, and
//! `kv/write/credit.rs` decides which limits a write meets.

mod line;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use latitude_types::{KeyspaceId, OperationId, RangeId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::line::Grant;
use self::line::{Line, Place};
use super::arrivals::Arrivals;
use super::throttle::Debtor;

/// A source of credit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Limit {
    /// While a store's compactions are behind, the [throttle](super::throttle) grants credit at a steady rate.
    Compactions(Debtor),
    /// It always applies. A write only borrows this credit, and returns it with its [`Ticket`].
    LargeWrites,
    /// While a range's folds are late, each fold grants credit (`streams/flow_control.rs`).
    Folds(RangeId),
}

/// The limits that apply now, and the writes that wait for them.
pub(crate) struct WriteQueue {
    /// Whether compactions or folds are behind. It is all that a small write reads otherwise.
    has_backlog: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Dropping a sender admits its write.
    lines: BTreeMap<Limit, Line<oneshot::Sender<()>>>,
    arrivals: Arrivals,
    attempts: u64,
}

/// A write, as the queue sees it.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) id: Option<OperationId>,
    pub(crate) time: Timestamp,
}

/// A write's claim to credit. Dropping it leaves the queue, or returns borrowed credit.
pub(crate) struct Ticket {
    queue: Arc<WriteQueue>,
    limit: Limit,
    bytes: u64,
    id: Option<OperationId>,
    /// `None` once the write knows that it has its credit.
    waiting: Option<(Place, oneshot::Receiver<()>)>,
}

impl WriteQueue {
    /// A queue that lends this many bytes to large writes.
    pub(crate) fn new(large_bytes: u64) -> Arc<Self> {
        let queue = Self { has_backlog: AtomicBool::new(false), state: Mutex::default() };
        queue.grant(Limit::LargeWrites, Grant::of(large_bytes));
        Arc::new(queue)
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.has_backlog.load(Ordering::Relaxed)
    }

    /// Gives credit to a limit, which applies from its first grant until it is lifted.
    pub(crate) fn grant(&self, limit: Limit, grant: Grant) {
        let lines = &mut self.state.lock().lines;
        lines.entry(limit).or_default().grant(grant);
        self.has_backlog.store(lines.len() > 1, Ordering::Relaxed);
    }

    /// Ends a limit, and admits the writes that wait for it.
    pub(crate) fn lift(&self, limit: Limit) {
        let lines = &mut self.state.lock().lines;
        lines.remove(&limit);
        self.has_backlog.store(lines.len() > 1, Ordering::Relaxed);
    }

    /// The number of writes that wait for a limit.
    pub(crate) fn waiting(&self, limit: Limit) -> usize {
        self.state.lock().lines.get(&limit).map_or(0, Line::waiting)
    }

    /// The credit that a limit must grant until its line is empty and paid for.
    pub(crate) fn owed_bytes(&self, limit: Limit) -> u64 {
        self.state.lock().lines.get(&limit).map_or(0, Line::owed_bytes)
    }

    /// Takes credit for a write, or a place in the line.
    pub(crate) fn enter(self: &Arc<Self>, limit: Limit, write: Arrival, bytes: u64) -> Ticket {
        let Arrival { keyspace, id, time } = write;
        let State { lines, arrivals, attempts } = &mut *self.state.lock();
        let mut waiting = None;
        if let Some(line) = lines.get_mut(&limit)
            && !line.try_pass(keyspace, bytes)
        {
            *attempts += 1;
            let arrival = id.map_or(time, |id| arrivals.first(id, time));
            let place = Place { arrival, attempt: *attempts, keyspace };
            let (admit, admitted) = oneshot::channel();
            line.push(place, bytes, admit);
            waiting = Some((place, admitted));
        }
        Ticket { queue: Arc::clone(self), limit, bytes, id, waiting }
    }
}

impl Ticket {
    pub(crate) fn must_wait(&self) -> bool {
        self.waiting.is_some()
    }

    /// Waits for the credit. Returns `false` if there is none by `until`. The write then still has its place.
    pub(crate) async fn wait(&mut self, until: Instant) -> bool {
        let Some((_, admitted)) = &mut self.waiting else { return true };
        if timeout_at(until, admitted).await.is_err() {
            return false;
        }
        self.waiting = None;
        if let Some(id) = &self.id {
            self.queue.state.lock().arrivals.passed(id);
        }
        true
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let lines = &mut self.queue.state.lock().lines;
        let Some(line) = lines.get_mut(&self.limit) else { return };
        // A write can be admitted just as it gives up, so only the line knows whether it has credit.
        let has_credit = self.waiting.as_ref().and_then(|(place, _)| line.remove(*place)).is_none();
        if has_credit && self.limit == Limit::LargeWrites {
            line.grant(Grant::of(self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Arrival = Arrival { keyspace: KeyspaceId(16), id: None, time: Timestamp::ZERO };

    #[test]
    fn borrowed_credit_returns_once_also_from_a_write_that_never_noticed_its_admission() {
        let queue = WriteQueue::new(1 << 20);
        let enter = || queue.enter(Limit::LargeWrites, WRITE, 1 << 20);
        let [running, admitted, abandoned] = [(); 3].map(|()| enter());
        assert!(!running.must_wait() && admitted.must_wait());
        drop((abandoned, running));
        assert_eq!(queue.waiting(Limit::LargeWrites), 0);
        drop(admitted);
        assert_eq!([(); 2].map(|()| enter()).map(|ticket| ticket.must_wait()), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_limit_holds_back_only_its_own_writes_until_it_is_lifted() {
        let (queue, late) = (WriteQueue::new(1), Limit::Folds(RangeId(7)));
        queue.grant(late, Grant::of(0));
        let mut ticket = queue.enter(late, WRITE, 1 << 20);
        assert!(queue.has_backlog() && !ticket.wait(Instant::now()).await);
        assert!(!queue.enter(Limit::Folds(RangeId(8)), WRITE, 1 << 20).must_wait());
        queue.lift(late);
        assert!(!queue.has_backlog() && ticket.wait(Instant::now()).await);
    }
}
