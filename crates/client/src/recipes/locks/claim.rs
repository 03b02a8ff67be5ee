//! The requests on one lock: take, renew and release.
//!
//! A lock is taken in a task of its own, which outlives a cancelled caller. So every lock that the cluster grants
//! either reaches the caller as a guard, or is released.

use std::time::Duration;

use bytes::Bytes;
use latitude_probe::InjectedBug;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Error, OPERATION_ID_LIFETIME, Reason, Result};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tracing::Instrument;

use super::guard::{Guard, Term};
use super::{LOCKS, RETRY_PAUSE, is_transient};
use crate::api::keyspace::Keyspace;
use crate::api::run::{Call, Unsettled};
use crate::model::answer::unexpected_reply;
use crate::model::entry::{checked_key, ttl_ms};
use crate::model::session::is_token_rejection;
use crate::net::stopwatch::Stopwatch;
use crate::recipes::consumer::CONSUMERS;

const TTL_MIN: Duration = Duration::from_secs(3);

/// A lock that this client wants or holds.
#[derive(Debug, Clone)]
pub(super) struct Claim {
    pub(super) keyspace: Keyspace,
    pub(super) key: Bytes,
    value: Bytes,
    pub(super) ttl: Duration,
}

/// The result of one request to take a lock.
pub(super) enum Claimed {
    Taken(Guard),
    /// The lock has a holder.
    Held,
    /// The lock was granted, but the reply arrived too late to use it.
    Late,
}

impl Claim {
    pub(super) fn new(
        keyspace: &Keyspace,
        name: impl AsRef<[u8]>,
        value: Bytes,
        ttl: Duration,
    ) -> Result<Self> {
        if ttl < TTL_MIN {
            let message =
                format!("the TTL of {ttl:?} is too short for a lock: use at least {TTL_MIN:?}");
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let ttl = Duration::from_millis(ttl_ms(ttl)?);
        Ok(Self { keyspace: keyspace.for_locks().for_call(), key: checked_key(name)?, value, ttl })
    }

    /// Tries to take the lock within `timeout`. Also returns a future that ends when a late or uncertain
    /// lock has been released. The release continues if that future is dropped.
    pub(super) async fn start(
        &self,
        timeout: Duration,
    ) -> (Result<Claimed>, impl Future<Output = ()> + use<>) {
        let (report, reported) = oneshot::channel();
        let task = tokio::spawn(self.clone().take(timeout, report).in_current_span());
        let claimed = reported.await.unwrap_or_else(|_| Err(runtime_ended()));
        (claimed, async move { drop(task.await) })
    }

    /// If the caller is gone, the report drops the guard, which releases the lock.
    async fn take(self, timeout: Duration, report: oneshot::Sender<Result<Claimed>>) {
        let unsettled = Unsettled::default();
        // HAZARD: the TTL may start at any attempt, so the guard counts from before the first one.
        let mut sent = self.stopwatch();
        let result =
            match self.send_lock(self.keyspace.clone().with_timeout(timeout), &unsettled).await {
                Ok(result) if result.applied => result,
                Ok(_) => return drop(report.send(Ok(Claimed::Held))),
                Err(error) => {
                    drop(report.send(Err(error)));
                    return self.settle(&unsettled).await;
                }
            };
        if InjectedBug::GuardFromReply.is_on() {
            sent = self.stopwatch();
        }
        let term = Term::new(sent, result.valid_ms, self.ttl);
        if term.is_usable() {
            return drop(report.send(Ok(Claimed::Taken(Guard::start(self, result.fence, term)))));
        }
        drop(report.send(match result.valid_ms {
            0 => Err(Error::new(
                Reason::ArgumentInvalid,
                "the TTL is not above twice the cluster's maximum clock offset: use a longer TTL",
            )),
            _ => Ok(Claimed::Late),
        }));
        self.release(result.fence, drop).await;
    }

    /// Repeats a request whose outcome is unknown, with its id, to learn the fence and release the lock.
    /// Otherwise the lock would stay taken without a holder until it expires.
    async fn settle(&self, unsettled: &Unsettled) {
        let deadline = self.cleanup_deadline();
        while unsettled.is_pending() && Instant::now() < deadline {
            let left = deadline.saturating_duration_since(Instant::now());
            // The session may be the cause of the failure, and nobody would see the error of its reset.
            let keyspace = self.keyspace.clone().without_session();
            let keyspace = keyspace.with_timeout(left.min(self.keyspace.options().timeout));
            match self.send_lock(keyspace, unsettled).await {
                Ok(result) if result.applied => return self.release(result.fence, drop).await,
                Err(error) if error.is_retryable() || error.reason == Reason::DeadlineExceeded => {
                    sleep(RETRY_PAUSE).await;
                }
                _ => return,
            }
        }
    }

    /// Releases the lock, and reports whether it was still held. After a reported failure, it keeps trying.
    pub(super) async fn release(&self, fence: u64, report: impl FnOnce(Result<bool>)) {
        let deadline = self.cleanup_deadline();
        let mut result = self.send_unlock(fence).await;
        report(result.clone().map(|result| result.applied));
        while result.as_ref().is_err_and(is_transient) && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
            result = self.send_unlock(fence).await;
        }
    }

    /// A release may run in the background, so it never resets the session. If that has ended, it goes on without one.
    async fn send_unlock(&self, fence: u64) -> Result<v1::LockResult> {
        let unlock = |_: &_| Wire::Unlock(v1::Unlock { key: self.key.clone(), fence });
        let sessionless = self.keyspace.clone().without_session();
        let current = match &self.keyspace.options().session {
            Some(session) => self.keyspace.clone().with_session(session.rebind()),
            None => sessionless.clone(),
        };
        let call = Call::log_write("unlock", &current, &self.key, &unlock);
        let result = send(&Call { may_reset_session: false, ..call }).await;
        let Err(error) = &result else { return result };
        if !is_token_rejection(error.reason) && error.reason != Reason::SessionReset {
            return result;
        }
        let again = send(&Call::log_write("unlock", &sessionless, &self.key, &unlock)).await;
        // If the first request may have released the lock, the second cannot tell whether it was still held.
        if error.may_have_applied() && !again.as_ref().is_ok_and(|again| again.applied) {
            result
        } else {
            again
        }
    }

    /// Restarts the TTL. Returns the new term, or `None` if the lock has expired or was removed.
    pub(super) async fn renew(&self, fence: u64, within: Duration) -> Result<Option<Term>> {
        // A renewal must not wait for the dependencies of a session.
        let timeout = within.min(self.keyspace.options().timeout);
        let keyspace = self.keyspace.clone().without_session().with_timeout(timeout);
        let ttl_ms = self.ttl.as_millis() as u64;
        let renew = |_: &_| Wire::RenewLock(v1::RenewLock { key: self.key.clone(), fence, ttl_ms });
        let sent = self.stopwatch();
        let call = Call {
            is_urgent: true,
            ..Call::log_write("lock renewal", &keyspace, &self.key, &renew)
        };
        let result = send(&call).await?;
        Ok(result.applied.then(|| Term::new(sent, result.valid_ms, self.ttl)))
    }

    async fn send_lock(&self, keyspace: Keyspace, unsettled: &Unsettled) -> Result<v1::LockResult> {
        let ttl_ms = self.ttl.as_millis() as u64;
        let lock = |_: &_| {
            Wire::Lock(v1::Lock { key: self.key.clone(), value: self.value.clone(), ttl_ms })
        };
        let call = Call {
            creates_keyspace: [LOCKS, CONSUMERS].contains(&keyspace.name()),
            unsettled: Some(unsettled),
            ..Call::log_write("lock", &keyspace, &self.key, &lock)
        };
        send(&call).await
    }

    /// When to stop trying to release the lock. After its TTL, it expires without a release.
    fn cleanup_deadline(&self) -> Instant {
        Instant::now() + self.ttl.min(OPERATION_ID_LIFETIME)
    }

    fn stopwatch(&self) -> Stopwatch {
        self.keyspace.client().inner.stopwatch()
    }
}

async fn send(call: &Call<'_>) -> Result<v1::LockResult> {
    match call.keyspace.send(call).await?.value {
        Some(v1::reply::Result::Lock(result)) => Ok(result),
        _ => Err(unexpected_reply(call.name, true)),
    }
}

/// The error of a request whose task was stopped.
pub(super) fn runtime_ended() -> Error {
    Error::unknown(Reason::Unreachable, "the Tokio runtime that ran the lock's requests has ended")
}
