//! Limits the memory of replies that wait to be sent, for each connection and for the node.
//!
//! ```text
//!   reserve the estimated size ─▶ read ─▶ hold the actual size ─▶ release when the connection has sent it
//!      └─ over budget: the command waits, and so do the later commands of its stream
//! ```
//!
//! Without this limit, a client that never reads would make the node buffer every reply. A connection may
//! hold half of the unused budget. So a few connections may hold a lot, many may hold a little each, and a
//! new one always finds room. A connection that holds nothing may reserve one reply, unless the node holds
//! twice its budget. (Shared-memory switches use the same rule: Choudhury and Hahne, "Dynamic queue length
//! thresholds for shared-memory packet switches", 1998.)

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use latitude_rpc::OperationClass;
use latitude_rpc::pb::v1::{self, reply};
use prost::Message;
use tokio::sync::Notify;
use tokio::time::timeout;

/// How often a waiting command checks whether other connections have released memory.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The node's memory budget for unsent replies.
#[derive(Debug)]
pub(crate) struct ReplyBudget {
    /// The soft limit for all connections together, in bytes. The hard limit is twice as high.
    max: usize,
    held: AtomicUsize,
}

impl ReplyBudget {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, held: AtomicUsize::new(0) }
    }

    /// The soft limit, in bytes.
    pub(crate) fn max(&self) -> usize {
        self.max
    }

    /// The bytes that are reserved or waiting to be sent.
    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Whether the soft limit is exceeded.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.held() > self.max
    }

    /// Whether the hard limit is exceeded.
    fn is_exhausted(&self) -> bool {
        self.held() > 2 * self.max
    }
}

/// The unsent replies of one connection.
#[derive(Debug)]
pub(crate) struct Unsent {
    budget: Arc<ReplyBudget>,
    held: AtomicUsize,
    /// For scans, and for reads of several keys.
    scans: SizeEstimate,
    gets: SizeEstimate,
    /// Whether anything was sent since the last call of `is_stuck`.
    made_progress: AtomicBool,
    freed: Notify,
}

/// The estimated size of the next reply of one kind: a decaying maximum of recent sizes.
#[derive(Debug)]
struct SizeEstimate(AtomicUsize);

impl SizeEstimate {
    fn observe(&self, bytes: usize) {
        let before = self.0.load(Ordering::Relaxed);
        self.0.store(bytes.max(before - before / 8), Ordering::Relaxed);
    }
}

impl Unsent {
    pub(crate) fn new(budget: Arc<ReplyBudget>) -> Self {
        Self {
            budget,
            held: AtomicUsize::new(0),
            // A scan starts at its maximum size. Most values are far below theirs.
            scans: SizeEstimate(AtomicUsize::new(8 << 20)),
            gets: SizeEstimate(AtomicUsize::new(64 << 10)),
            made_progress: AtomicBool::new(true),
            freed: Notify::new(),
        }
    }

    /// The bytes that are reserved or waiting to be sent.
    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Whether replies are waiting and nothing was sent since the last call.
    pub(crate) fn is_stuck(&self) -> bool {
        let made_progress = self.made_progress.swap(false, Ordering::Relaxed);
        !made_progress && self.held.load(Ordering::Relaxed) > 0
    }

    /// Accounts for bytes that are already in memory, regardless of the budget.
    pub(crate) fn hold(self: &Arc<Self>, bytes: usize) -> Held {
        self.held.fetch_add(bytes, Ordering::Relaxed);
        self.budget.held.fetch_add(bytes, Ordering::Relaxed);
        Held { unsent: Arc::clone(self), bytes }
    }

    fn expected(&self, command: &v1::Command) -> Option<&SizeEstimate> {
        match command.operation.as_ref()?.traits().class {
            OperationClass::Scan => Some(&self.scans),
            OperationClass::Get => Some(&self.gets),
            // The reply to a write is short.
            OperationClass::Write => None,
        }
    }

    /// Reserves memory for the reply to a command. `None` if the budget does not allow it.
    pub(crate) fn reserve(self: &Arc<Self>, command: &v1::Command) -> Option<Held> {
        self.reserve_in_batch(command, 0, 0)
    }

    /// Like [`Self::reserve`], with a lower bound for the estimate of a read. The batch's finished replies, of
    /// `kept_bytes`, do not count against it, because only its end releases them.
    pub(crate) fn reserve_in_batch(
        self: &Arc<Self>,
        command: &v1::Command,
        bytes_min: usize,
        kept_bytes: usize,
    ) -> Option<Held> {
        let Some(expected) = self.expected(command) else { return Some(self.hold(0)) };
        let expected = expected.0.load(Ordering::Relaxed).max(bytes_min);
        let free = (self.budget.max + kept_bytes).saturating_sub(self.budget.held());
        let has_room = match self.held.load(Ordering::Relaxed) {
            0 => !self.budget.is_exhausted(),
            held => held.saturating_sub(kept_bytes) + expected <= free / 2,
        };
        has_room.then(|| self.hold(expected))
    }

    /// Waits until a reservation may succeed.
    pub(crate) async fn freed(&self) {
        // A timeout is normal: other connections do not notify this one when they release memory.
        let _ = timeout(POLL_INTERVAL, self.freed.notified()).await;
    }
}

/// Bytes that count against the budget until this is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    unsent: Arc<Unsent>,
    bytes: usize,
}

impl Held {
    /// Replaces the estimate with the reply's actual size. On an error the caller must discard the reply.
    pub(crate) fn resize_for(self, reply: &v1::Reply) -> Result<Self, Self> {
        let bytes = reply.encoded_len();
        match reply.result {
            Some(
                reply::Result::Scan(_)
                | reply::Result::GetMany(_)
                | reply::Result::DeletePrefix(v1::DeletePrefixResult { deleted: 0, .. }),
            ) => {
                self.unsent.scans.observe(bytes);
            }
            Some(reply::Result::Get(_) | reply::Result::GetPart(_)) => {
                self.unsent.gets.observe(bytes)
            }
            // Write replies and errors are never rejected for their size.
            _ => return Ok(self.unsent.hold(bytes)),
        }
        if bytes > self.bytes && self.unsent.budget.is_exhausted() {
            return Err(self.unsent.hold(0));
        }
        Ok(self.unsent.hold(bytes))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.unsent.held.fetch_sub(self.bytes, Ordering::Relaxed);
        self.unsent.budget.held.fetch_sub(self.bytes, Ordering::Relaxed);
        self.unsent.freed.notify_one();
    }
}

/// Reply bytes that count against the budget until the connection has sent them.
struct Outgoing {
    bytes: Bytes,
    held: Held,
}

impl AsRef<[u8]> for Outgoing {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.held.unsent.made_progress.store(true, Ordering::Relaxed);
    }
}

/// A response body whose frames count against the budget until the connection has sent them.
pub(crate) struct HeldBody {
    body: Body,
    unsent: Arc<Unsent>,
    /// The reservation for the body's first message.
    message: Option<Arc<Held>>,
}

impl HeldBody {
    pub(crate) fn new(body: Body, unsent: Arc<Unsent>, message: Option<Arc<Held>>) -> Self {
        Self { body, unsent, message }
    }
}

impl HttpBody for HeldBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, unsent, message } = self.get_mut();
        let polled = Pin::new(body).poll_frame(cx);
        polled.map_ok(|frame| {
            frame.map_data(|bytes| {
                let held = unsent.hold(bytes.len());
                drop(message.take());
                Bytes::from_owner(Outgoing { bytes, held })
            })
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use v1::command::Operation;

    use super::*;

    const MIB: usize = 1 << 20;

    fn get() -> v1::Command {
        v1::Command {
            operation: Some(Operation::Get(v1::Get::default())),
            ..v1::Command::default()
        }
    }

    fn got(len: usize) -> v1::Reply {
        let value = Some(Bytes::from(vec![0; len]));
        let got = v1::GetResult { value, ..v1::GetResult::default() };
        v1::Reply { result: Some(reply::Result::Get(got)), ..v1::Reply::default() }
    }

    /// Holds replies of `len` bytes until the budget is used up. Sends nothing.
    fn fill(unsent: &Arc<Unsent>, len: usize) -> Vec<Held> {
        let mut held = Vec::new();
        while let Some(reserved) = unsent.reserve(&get()) {
            held.extend(reserved.resize_for(&got(len)));
            assert!(held.len() < 100_000, "the budget is never exhausted");
        }
        held
    }

    #[test]
    fn clients_that_do_not_read_leave_room_for_one_that_does() {
        let budget = Arc::new(ReplyBudget::new(256 * MIB));
        let connections: Vec<_> =
            (0..10).map(|_| Arc::new(Unsent::new(Arc::clone(&budget)))).collect();
        let held: Vec<_> = connections.iter().map(|unsent| fill(unsent, MIB)).collect();
        assert!(held[0].len() > 50, "the first connection had {} replies", held[0].len());
        assert!(!budget.is_exceeded(), "{} bytes are held", budget.held());
        let reads = Arc::new(Unsent::new(Arc::clone(&budget)));
        for _ in 0..1000 {
            let reserved = reads.reserve(&get()).expect("it holds nothing");
            assert!(reserved.resize_for(&got(MIB)).is_ok(), "there is room");
        }
        drop(held);
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn replies_larger_than_estimated_stop_at_twice_the_budget() {
        let budget = Arc::new(ReplyBudget::new(16 * MIB));
        let unsent = Arc::new(Unsent::new(Arc::clone(&budget)));
        // All reservations use the small initial estimate.
        let begun: Vec<_> = (0..50).map(|_| unsent.reserve(&get()).unwrap()).collect();
        let (kept, refused): (Vec<_>, Vec<_>) =
            begun.into_iter().map(|held| held.resize_for(&got(MIB))).partition(Result::is_ok);
        assert!(!kept.is_empty() && !refused.is_empty());
        assert!(budget.held() <= 33 * MIB, "{} bytes are held", budget.held());
        assert!(unsent.reserve(&get()).is_none());
        let write = v1::Command::default();
        let written = unsent.reserve(&write).expect("a write never waits");
        assert!(written.resize_for(&v1::Reply::default()).is_ok());
    }

    #[test]
    fn a_read_of_several_keys_is_refused_like_any_other_when_the_budget_is_exhausted() {
        let unsent = Arc::new(Unsent::new(Arc::new(ReplyBudget::new(MIB))));
        let _unread = unsent.hold(3 * MIB);
        let results = vec![v1::GetResult::default(); 128];
        let result = Some(reply::Result::GetMany(v1::GetManyResult { results }));
        assert!(unsent.hold(0).resize_for(&v1::Reply { result, ..v1::Reply::default() }).is_err());
    }

    #[test]
    fn a_batch_waits_for_the_replies_of_others_but_not_for_its_own() {
        let unsent = Arc::new(Unsent::new(Arc::new(ReplyBudget::new(32 * MIB))));
        let started = |kept_bytes| {
            let reads = (0..100).map_while(|_| unsent.reserve_in_batch(&get(), MIB, kept_bytes));
            reads.collect::<Vec<_>>()
        };
        assert_eq!(started(0).len(), 11);
        let _kept = unsent.hold(20 * MIB);
        assert_eq!(started(20 * MIB).len(), 11);
        assert!(started(0).is_empty());
    }

    #[test]
    fn the_size_estimate_decays_after_a_large_reply() {
        let unsent = Arc::new(Unsent::new(Arc::new(ReplyBudget::new(16 * MIB))));
        drop(unsent.reserve(&get()).unwrap().resize_for(&got(4 * MIB)));
        let first = unsent.reserve(&get()).unwrap();
        assert!(unsent.reserve(&get()).is_none(), "the next reply is estimated to be as large");
        drop(first);
        for _ in 0..100 {
            drop(unsent.reserve(&get()).unwrap().resize_for(&got(10)));
        }
        let many: Vec<_> = (0..100).map_while(|_| unsent.reserve(&get())).collect();
        assert_eq!(many.len(), 100);
    }
}
