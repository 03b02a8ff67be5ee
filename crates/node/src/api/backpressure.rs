//! Room for answers that wait to be sent, bounded in bytes for each connection and for the node.
//!
//! ```text
//!   reserve what such answers take ─▶ read ─▶ hold what it takes ─▶ the connection has taken its bytes
//!      └─ no room: the command waits, and with it what comes after it on its stream
//! ```
//!
//! Without it a client that asks and does not read would have the node keep every answer. A connection may
//! hold half of what all together leave free: few may hold much, many little, and there is always room for
//! one more. One that holds nothing may always ask for one answer. (The rule is that of switches with shared
//! memory: Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998.)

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

/// How often what waits for room that other connections take looks again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What waits to be sent from a node.
#[derive(Debug)]
pub(crate) struct ReplyBudget {
    /// Bytes that all connections together are to hold at most. With twice as many no further one is kept.
    max: usize,
    held: AtomicUsize,
}

impl ReplyBudget {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, held: AtomicUsize::new(0) }
    }

    /// Bytes that wait now.
    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Whether more waits than should.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.held() > self.max
    }

    /// Whether no answer of any length can be taken.
    fn is_exhausted(&self) -> bool {
        self.held() > 2 * self.max
    }
}

/// What waits to be sent on one connection.
#[derive(Debug)]
pub(crate) struct Unsent {
    budget: Arc<ReplyBudget>,
    held: AtomicUsize,
    scans: SizeEstimate,
    gets: SizeEstimate,
    /// Whether anything was sent since this was last asked.
    made_progress: AtomicBool,
    freed: Notify,
}

/// What an answer of some kind is taken to need before it is there: the most of the last ones, slowly
/// forgotten.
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
            // As much as a scan may bring; most values are far shorter than the longest.
            scans: SizeEstimate(AtomicUsize::new(8 << 20)),
            gets: SizeEstimate(AtomicUsize::new(64 << 10)),
            made_progress: AtomicBool::new(true),
            freed: Notify::new(),
        }
    }

    /// Whether something waits, and nothing was sent since this was last asked.
    pub(crate) fn is_stuck(&self) -> bool {
        let made_progress = self.made_progress.swap(false, Ordering::Relaxed);
        !made_progress && self.held.load(Ordering::Relaxed) > 0
    }

    /// Holds bytes that are there already.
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

    /// Room for the answer to a command, if there is any.
    pub(crate) fn reserve(self: &Arc<Self>, command: &v1::Command) -> Option<Held> {
        let Some(expected) = self.expected(command) else { return Some(self.hold(0)) };
        let expected = expected.0.load(Ordering::Relaxed);
        let has_room = match self.held.load(Ordering::Relaxed) {
            0 => !self.budget.is_exhausted(),
            held => held + expected <= self.budget.max.saturating_sub(self.budget.held()) / 2,
        };
        has_room.then(|| self.hold(expected))
    }

    /// Waits until there may be room again.
    pub(crate) async fn freed(&self) {
        // Time that is up is no failure: other connections tell nothing here.
        let _ = timeout(POLL_INTERVAL, self.freed.notified()).await;
    }
}

/// Bytes that wait to be sent, until this is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    unsent: Arc<Unsent>,
    bytes: usize,
}

impl Held {
    /// Holds what an answer takes, in place of what it was expected to. An error if the node cannot: then the
    /// answer must not be kept.
    pub(crate) fn resize_for(self, reply: &v1::Reply) -> Result<Self, Self> {
        let bytes = reply.encoded_len();
        match reply.result {
            Some(reply::Result::Scan(_)) => self.unsent.scans.observe(bytes),
            Some(reply::Result::Get(_)) => self.unsent.gets.observe(bytes),
            // Neither what was written nor an error is ever refused for its length.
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

/// The bytes of an answer on their way into a connection: held until they have left.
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

/// The body of an answer, whose bytes are held from when it gives them until the connection has taken them.
pub(crate) struct HeldBody {
    body: Body,
    unsent: Arc<Unsent>,
    /// What is held for the message that the body will give first.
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

    /// Answers gets of so many bytes until there is no room; nothing is sent.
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
        // All began while answers were short.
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
