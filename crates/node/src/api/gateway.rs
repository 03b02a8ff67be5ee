//! The entry for commands on data, shared by all protocols.
//!
//! ```text
//!   credentials still valid? ─▶ quota ─▶ admission ─▶ parse ─▶ authorize, access log ─▶ kv ─▶ metrics
//! ```
//!
//! A listener gets a [`Principal`] for its connection from the auth layer, translates each request into a
//! [`v1::Command`], and translates the [`v1::Reply`] back. Both are plain structs: nothing here depends on gRPC.

mod rights;
mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use latitude_directory::KeyspaceRecord;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Error, Reason};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::rights::authorize;
pub(crate) use self::watch::GuardedWatch;
use crate::admin::keyspaces::locks;
use crate::auth::access::Principal;
use crate::auth::quota::Quota;
use crate::auth::{Auth, access_log};
use crate::cluster::startup::AfterJoin;
use crate::host::Host;
use crate::host::frames::error_reply;
use crate::host::metrics::CommandLabels;
use crate::kv::request::{Request, keyspace_of};
use crate::kv::serve::give_up_at;
use crate::kv::{Kv, router};

/// The renewals and releases of locks that are admitted beyond the limit of requests in flight.
const LOCK_RESERVE: usize = 1024;

/// Checks commands and passes them to the kv layer.
pub(crate) struct Gateway {
    host: Arc<Host>,
    auth: Arc<Auth>,
    kv: Arc<AfterJoin<Kv>>,
    /// One permit for each request in flight.
    admission: Semaphore,
    lock_reserve: Semaphore,
    /// Locked while this node creates a keyspace for locks.
    creating_locks: Arc<Mutex<()>>,
    /// Cancelled when the node begins to drain.
    draining: CancellationToken,
}

impl Gateway {
    pub(crate) fn new(auth: &Arc<Auth>, kv: &Arc<AfterJoin<Kv>>) -> Self {
        Self {
            host: Arc::clone(&auth.host),
            auth: Arc::clone(auth),
            kv: Arc::clone(kv),
            admission: Semaphore::new(auth.host.config.limits.requests_in_flight_max),
            lock_reserve: Semaphore::new(LOCK_RESERVE),
            creating_locks: Arc::default(),
            draining: CancellationToken::new(),
        }
    }

    /// Executes a command for a principal. An error becomes part of the reply.
    pub(crate) async fn execute(
        &self,
        principal: &Principal,
        command: &mut v1::Command,
    ) -> v1::Reply {
        self.kv.wait_briefly().await;
        let (started, tag) = (Instant::now(), command.tag);
        let mut labels = CommandLabels::of(command);
        let result = self.within_quota(principal, command, started, &mut labels).await;
        let mut reply = result.unwrap_or_else(|error| {
            access_log::call(&self.auth, principal, "command", Some(&error));
            error_reply(&error)
        });
        reply.tag = tag;
        // Clients derive write ids from this field. An unsettled clock is at its durable bound, seconds ahead.
        if self.host.clock.is_settled() {
            // Read last, so that it is above every timestamp in the reply (INV-2).
            reply.clock = self.host.clock.hybrid().peek().0;
        }
        let took = started.elapsed();
        self.host.metrics.observe_reply(labels, &reply, took);
        if !principal.is_node() {
            self.host.metrics.observe_latency(labels, &reply, took);
        }
        reply
    }

    /// Merges the token of a reply into that of a session slot.
    pub(crate) fn join_tokens(&self, slot: &Bytes, reply: &Bytes) -> Bytes {
        self.kv
            .get()
            .ok()
            .and_then(|kv| kv.join_tokens(slot, reply))
            .unwrap_or_else(|| reply.clone())
    }

    /// The number of admitted requests that have no reply yet.
    pub(crate) fn in_flight(&self) -> usize {
        let free = self.admission.available_permits() + self.lock_reserve.available_permits();
        (self.host.config.limits.requests_in_flight_max + LOCK_RESERVE).saturating_sub(free)
    }

    /// Ends the watches, rejects new commands, and waits up to `limit` for those in flight.
    pub(crate) async fn drain(&self, limit: Duration) {
        self.host.draining.store(true, Ordering::SeqCst);
        self.draining.cancel();
        let all = self.host.config.limits.requests_in_flight_max as u32;
        let finished = async {
            drop(self.admission.acquire_many(all).await);
            drop(self.lock_reserve.acquire_many(LOCK_RESERVE as u32).await);
        };
        let _ = timeout(limit, finished).await;
    }

    /// Resolves when the node begins to drain, with the error that ends a watch.
    pub(crate) fn drained(&self) -> impl Future<Output = Error> + Send + use<> {
        // A token of its own, so that the watches do not all poll the same lock.
        let draining = self.draining.child_token();
        async move {
            draining.cancelled().await;
            stopping()
        }
    }

    /// Charges the command and its reply to the principal's quota.
    async fn within_quota(
        &self,
        principal: &Principal,
        command: &mut v1::Command,
        started: Instant,
        labels: &mut CommandLabels,
    ) -> Result<v1::Reply, Error> {
        principal.confirm(&self.auth)?;
        let quota = Quota::of(&self.auth.cluster, principal);
        match &quota {
            Some(quota) if keeps_or_frees_lock(command) => quota.admit_call(&self.auth).await?,
            Some(quota) => {
                let size = |operation: &Wire| (operation.key_count(), operation.encoded_len());
                let (keys, bytes) = command.operation.as_ref().map_or((1, 0), size);
                quota.admit(&self.auth, keys, bytes).await?;
            }
            None => {}
        }
        let reply = self.serve(principal, command, started, labels).await?;
        if let Some(quota) = &quota {
            quota.charge(&self.auth, &reply);
        }
        Ok(reply)
    }

    async fn serve(
        &self,
        principal: &Principal,
        command: &mut v1::Command,
        started: Instant,
        labels: &mut CommandLabels,
    ) -> Result<v1::Reply, Error> {
        let kv = self.kv.get()?;
        let _permit = self.admit(command)?;
        if let Some(Wire::Join(join)) = &command.operation {
            return Box::pin(kv.join_sessions(command, join, started)).await;
        }
        let (keyspace, mut request) = match kv.parse(command, started).await {
            Err(error) if error.reason == Reason::KeyspaceUnknown => {
                // Boxed, so that this rare path does not enlarge the future of every command.
                Box::pin(self.parse_first_lock(principal, command, started, error)).await?
            }
            parsed => parsed?,
        };
        labels.set_level(request.level_asked);
        authorize(&self.auth, principal, &request, &keyspace.name)?;
        kv.execute(command, &mut request, &keyspace, started).await
    }

    /// Creates the keyspace of a lock that is valid and allowed, and parses the command again. Returns `unknown`
    /// for any other command or keyspace.
    async fn parse_first_lock(
        &self,
        principal: &Principal,
        command: &v1::Command,
        started: Instant,
        unknown: Error,
    ) -> Result<(Arc<KeyspaceRecord>, Request), Error> {
        let is_lock = matches!(command.operation, Some(Wire::Lock(_))) && command.keyspace_id == 0;
        let keyspace = locks::record(keyspace_of(command)).filter(|_| is_lock).ok_or(unknown)?;
        let kv = self.kv.get()?;
        let request = router::parse(&kv.cluster, command.clone(), &keyspace, started)?;
        authorize(&self.auth, principal, &request, &keyspace.name)?;
        let deadline = give_up_at(&kv.cluster, request.deadline, started);
        locks::create(kv, keyspace, &self.creating_locks, deadline).await?;
        kv.parse(command, started).await
    }

    fn admit(&self, command: &v1::Command) -> Result<SemaphorePermit<'_>, Error> {
        let mut permit = self.admission.try_acquire();
        if permit.is_err() && keeps_or_frees_lock(command) {
            permit = self.lock_reserve.try_acquire();
        }
        // Checked second: a draining node takes all permits, and must not report that as overload.
        if self.host.is_draining() {
            return Err(stopping());
        }
        permit.map_err(|_| {
            let message = format!(
                "the node has reached its limit of {} requests in flight: wait and retry",
                self.host.config.limits.requests_in_flight_max
            );
            Error::new(Reason::TooManyRequests, message).retry_after(Duration::from_millis(50))
        })
    }
}

/// Whether a command renews or releases a lock. Other load must not delay these, or locks would expire.
fn keeps_or_frees_lock(command: &v1::Command) -> bool {
    matches!(command.operation, Some(Wire::RenewLock(_) | Wire::Unlock(_)))
}

fn stopping() -> Error {
    Error::new(Reason::ShuttingDown, "the node is stopping: try another node")
}
