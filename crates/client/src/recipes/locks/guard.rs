//! The guard of a lock, and the task that renews it.
//!
//! Invariants:
//!
//! - Each method of the guard reads the clock itself, so the guard is lost on time even if its task does not run.
//! - A renewal extends only a term that has not ended, so a lost guard stays lost.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use latitude_types::{Error, Reason, Result};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tracing::{Instrument, Span, debug};

use super::RETRY_PAUSE;
use super::claim::{Claim, runtime_ended};
use crate::net::stopwatch::Stopwatch;

/// A lock that this client holds. It renews the lock in the background, each time a third of its time has
/// passed. Dropping the guard releases the lock in the background.
///
/// The guard is lost before the cluster can grant the lock to another client. But a process can pause between
/// a check of the guard and its next action. So pass [`Guard::fence`] to the resource that the lock protects,
/// and have the resource reject lower fences.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct Guard {
    key: Bytes,
    fence: u64,
    state: watch::Sender<State>,
    /// Sending or dropping it makes the task release the lock. The span is that of the caller.
    release: oneshot::Sender<(oneshot::Sender<Result<bool>>, Span)>,
}

/// The time for which one reply grants a lock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Term {
    /// Started before the request was first sent.
    sent: Stopwatch,
    valid: Duration,
}

#[derive(Debug)]
struct State {
    /// `None` if the cluster has rejected a renewal.
    term: Option<Term>,
    /// The error of the last renewal, if it failed.
    failure: Option<Error>,
    /// Set when a check finds the term over, because the wall clock can go back afterwards.
    has_ended: AtomicBool,
}

impl Term {
    pub(super) fn new(sent: Stopwatch, valid_ms: u64, ttl: Duration) -> Self {
        Self { sent, valid: Duration::from_millis(valid_ms).min(ttl) }
    }

    /// Whether enough time is left for a renewal.
    pub(super) fn is_usable(&self) -> bool {
        self.remaining() > self.valid / 3
    }

    fn remaining(&self) -> Duration {
        self.sent.until(self.valid)
    }
}

impl State {
    fn new(term: Option<Term>) -> Self {
        Self { term, failure: None, has_ended: AtomicBool::new(false) }
    }

    fn remaining(&self) -> Duration {
        let left = self.term.map_or(Duration::ZERO, |term| term.remaining());
        let had_ended = self.has_ended.fetch_or(left.is_zero(), Ordering::Relaxed);
        if had_ended { Duration::ZERO } else { left }
    }

    /// The term, unless the lock is lost.
    fn current(&self) -> Option<Term> {
        self.term.filter(|_| !self.remaining().is_zero())
    }
}

impl Guard {
    pub(super) fn start(claim: Claim, fence: u64, term: Term) -> Self {
        let state = watch::Sender::new(State::new(Some(term)));
        let (release, mut released) = oneshot::channel();
        let guard = Self { key: claim.key.clone(), fence, state: state.clone(), release };
        tokio::spawn(async move {
            let report = tokio::select! {
                biased;
                report = &mut released => report,
                // A lost lock is released only with its guard, because the caller may still be stopping its work.
                () = renew_until_lost(&claim, fence, &state) => released.await,
            };
            let (report, caller) = report.ok().unzip();
            let release =
                claim.release(fence, |result| drop(report.map(|report| report.send(result))));
            release.instrument(caller.unwrap_or_else(Span::none)).await;
        });
        guard
    }

    /// Returns the fencing token. It is higher for each new holder of the lock.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Whether this client still holds the lock. Once it is false, it stays false.
    pub fn is_held(&self) -> bool {
        self.state.borrow().current().is_some()
    }

    /// Returns how long this client holds the lock if no further renewal succeeds. Zero if the lock is lost.
    pub fn remaining(&self) -> Duration {
        self.state.borrow().remaining()
    }

    /// Waits until the lock is lost, and returns an error with [`Reason::LockLost`]. It is cancel-safe.
    pub async fn lost(&self) -> Error {
        let mut state = self.state.subscribe();
        loop {
            let Some(term) = state.borrow_and_update().current() else { return self.loss() };
            tokio::select! {
                biased;
                () = term.sent.reach(term.valid) => {}
                _ = state.changed() => {}
            }
        }
    }

    /// Releases the lock, and waits for the reply.
    ///
    /// # Errors
    /// [`Reason::LockLost`] if the lock was lost before. After any other error, the client keeps trying in the
    /// background.
    pub async fn release(self) -> Result<()> {
        if !self.is_held() {
            return Err(self.loss());
        }
        let (report, reported) = oneshot::channel();
        drop(self.release.send((report, Span::current())));
        match reported.await.map_err(|_| runtime_ended())?? {
            true => Ok(()),
            false => Err(lock_lost(&self.key, "had expired or was removed before its release")),
        }
    }

    fn loss(&self) -> Error {
        match &*self.state.borrow() {
            State { term: None, .. } => lock_lost(&self.key, "has expired or was removed"),
            State { failure: None, .. } => lock_lost(&self.key, "was not renewed in time"),
            State { failure: Some(failure), .. } => {
                lock_lost(&self.key, &format!("was not renewed in time ({failure})"))
            }
        }
    }
}

fn lock_lost(key: &[u8], cause: &str) -> Error {
    let message =
        format!("the lock \"{}\" {cause}: another client may hold it now", key.escape_ascii());
    Error::new(Reason::LockLost, message)
}

/// Renews the lock until it is lost. No error ends it earlier: the lock is held until its term ends.
async fn renew_until_lost(claim: &Claim, fence: u64, state: &watch::Sender<State>) {
    loop {
        let Some(term) = state.borrow().current() else { return };
        term.sent.reach(term.valid / 3).await;
        let left = state.borrow().remaining();
        if left.is_zero() {
            return;
        }
        match claim.renew(fence, left).await {
            Ok(term) => state.send_modify(|state| {
                if state.current().is_some() {
                    *state = State::new(term);
                }
            }),
            Err(failure) => {
                debug!(%failure, "a lock renewal failed");
                state.send_modify(|state| state.failure = Some(failure));
                sleep(claim.keyspace.client().inner.jittered(RETRY_PAUSE, RETRY_PAUSE)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::client::Client;

    #[tokio::test]
    async fn a_pause_that_only_the_wall_clock_shows_ends_the_term_forever() {
        let (sent, valid) =
            (Client::builder().build().inner.stopwatch(), Duration::from_secs(3600));
        let mut state = State::new(None);
        // In the last step, the wall clock is set back.
        for (pause, is_held) in [(valid / 2, true), (valid, false), (Duration::ZERO, false)] {
            let mut term = Term { sent, valid };
            term.sent.wall = sent.wall.map(|wall| wall - pause);
            state.term = Some(term);
            assert_eq!(state.current().is_some(), is_held, "{pause:?}");
        }
    }
}
