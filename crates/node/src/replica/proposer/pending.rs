//! The writes of a range that are queued or in flight, and the requests that wait for them.
//!
//! A retry joins its first attempt, so a slow write is not replicated twice. This only saves work: a retry that arrives
//! later is proposed again, and the range deduplicates it by its id.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use latitude_consensus::LeaderToken;
use latitude_types::{Error, OperationId, Reason};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Written;
use crate::host::priority::Priority;

/// Attempts share a result only if they agree in all of these.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Attempt {
    pub(crate) id: OperationId,
    /// Another write that reuses the id must reach the range, which rejects it.
    pub(crate) fingerprint: Option<u64>,
    pub(crate) priority: Priority,
    /// The leadership when the attempt arrived. An entry of an earlier one may have been overwritten.
    pub(crate) leadership: LeaderToken,
}

type Answer = oneshot::Sender<Result<Written, Error>>;

/// The requests that wait for one write.
struct Waiters {
    first: Answer,
    retries: Vec<Answer>,
    /// The latest of their deadlines.
    deadline: Instant,
}

/// The pending writes of a range. Clones share them.
#[derive(Clone, Default)]
pub(super) struct PendingWrites(Arc<Mutex<BTreeMap<Attempt, Waiters>>>);

/// The duty to answer the requests of one write. Dropping it closes their channels.
pub(super) struct PendingWrite {
    writes: PendingWrites,
    /// `None` once the requests are answered. A later retry may then be pending under the same key.
    attempt: Option<Attempt>,
}

impl PendingWrites {
    /// Registers a request. Returns the write to propose, or `None` if the request has joined an earlier attempt.
    pub(super) fn register(
        &self,
        attempt: Attempt,
        deadline: Instant,
        answer: Answer,
    ) -> Option<PendingWrite> {
        match self.0.lock().entry(attempt) {
            Entry::Vacant(slot) => {
                slot.insert(Waiters { first: answer, retries: Vec::new(), deadline });
                Some(PendingWrite { writes: self.clone(), attempt: Some(attempt) })
            }
            Entry::Occupied(slot) => {
                let waiters = slot.into_mut();
                waiters.retries.retain(|retry| !retry.is_closed());
                waiters.retries.push(answer);
                waiters.deadline = waiters.deadline.max(deadline);
                None
            }
        }
    }
}

impl PendingWrite {
    pub(super) fn priority(&self) -> Priority {
        self.attempt.map_or(Priority::Normal, |attempt| attempt.priority)
    }

    /// Ends a queued write whose requests have all gone or expired. If this returns `true`, do not propose the write.
    pub(super) fn end_if_abandoned(&mut self, now: Instant) -> bool {
        // One lock covers the check and the removal, so that no retry joins between them.
        let mut writes = self.writes.0.lock();
        let abandoned = self.attempt.take_if(|attempt| writes[&*attempt].have_given_up(now));
        let Some(waiters) = abandoned.and_then(|attempt| writes.remove(&attempt)) else {
            return false;
        };
        drop(writes);
        let message = "the deadline passed while the write was queued at the range's leader";
        waiters.answer(Err(Error::new(Reason::DeadlineExceeded, message)));
        true
    }

    /// Sends the result to every request that waits for the write.
    pub(super) fn answer(mut self, result: Result<Written, Error>) {
        if let Some(waiters) = self.take_waiters() {
            waiters.answer(result);
        }
    }

    fn take_waiters(&mut self) -> Option<Waiters> {
        let attempt = self.attempt.take()?;
        self.writes.0.lock().remove(&attempt)
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.take_waiters();
    }
}

impl Waiters {
    fn have_given_up(&self, now: Instant) -> bool {
        self.deadline <= now || self.first.is_closed() && self.retries.iter().all(Answer::is_closed)
    }

    fn answer(self, result: Result<Written, Error>) {
        for retry in self.retries {
            let mut result = result.clone();
            if let Ok(Written { reply, .. }) = &mut result {
                reply.duplicate = reply.result.is_ok();
            }
            drop(retry.send(result));
        }
        drop(self.first.send(result));
    }
}
