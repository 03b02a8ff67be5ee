//! The entry for commands on data, shared by all protocols.
//!
//! ```text
//!   deadline ─▶ credentials ─▶ quota ─▶ admission ─▶ parse ─▶ authorize, access log ─▶ kv ─▶ metrics
//! ```
//!
//! A listener gets a [`Principal`] for its connection from the auth layer, translates each request into a
//! [`v1::Command`], and translates the [`v1::Reply`] back. Both are plain structs: nothing here depends on gRPC.

mod admission;
mod bulk;
mod delete_prefix;
mod rights;
mod slow_log;
mod watch;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_directory::KeyspaceRecord;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Error, Kind, Reason};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::admission::{Admission, Permit};
use self::delete_prefix::{Deletion, Page};
use self::rights::{authorize, authorize_commit};
use self::slow_log::{SlowLog, Timed};
pub(crate) use self::watch::GuardedWatch;
use crate::admin::keyspaces::locks;
use crate::auth::access::Principal;
use crate::auth::quota::Quota;
use crate::auth::{Auth, access_log};
use crate::cluster::startup::AfterJoin;
use crate::host::Host;
use crate::host::frames::error_reply;
use crate::host::metrics::CommandLabels;
use crate::host::priority::Priority;
use crate::host::stages::{Stage, Timeline};
use crate::kv::deadlines::give_up_at;
use crate::kv::request::{Request, keyspace_of};
use crate::kv::{Kv, router};

/// How often a draining node checks for requests in flight.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Checks commands and passes them to the kv layer.
pub(crate) struct Gateway {
    pub(super) host: Arc<Host>,
    auth: Arc<Auth>,
    kv: Arc<AfterJoin<Kv>>,
    admission: Admission,
    slow_log: SlowLog,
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
            admission: Admission::new(&auth.cluster),
            slow_log: SlowLog::default(),
            creating_locks: Arc::default(),
            draining: CancellationToken::new(),
        }
    }

    /// Executes a command for a principal. Its timeout counts from `arrived`. An error becomes part of the reply.
    pub(crate) async fn execute(
        &self,
        principal: &Principal,
        command: &mut v1::Command,
        arrived: Instant,
    ) -> v1::Reply {
        self.kv.wait_briefly().await;
        let (started, tag) = (Instant::now(), command.tag);
        let mut timed = Timed::new(self, principal, command, Timeline::new(arrived, started));
        let result = {
            let work = pin!(self.within_quota(
                principal,
                timed.command,
                arrived,
                started,
                &mut timed.labels
            ));
            timed.timeline.measure(work).await
        };
        bulk::count_command(&self.auth, principal, timed.command, Some(&result));
        let (labels, reason) = (timed.labels, result.as_ref().err().map(|error| error.reason));
        let mut reply = result.unwrap_or_else(|error| {
            access_log::call(&self.auth, principal, "command", Some(&error));
            if !principal.is_node() && error.kind() != Kind::Redirect {
                self.host.metrics.history.count_error(error.reason.name());
            }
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
            self.host.metrics.observe_conflict(&reply);
        }
        if let Some(receipt) = &mut reply.receipt
            && (timed.command.report_stages || timed.command.receipt() == v1::ReceiptDetail::Full)
        {
            timed.timeline.report(&self.host.metrics.syncs, receipt);
        }
        timed.end(started + took, reason.map(|reason| reason.name()));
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
        self.admission.in_flight()
    }

    /// Ends the watches, rejects new commands, and waits up to `limit` for those in flight.
    pub(crate) async fn drain(&self, limit: Duration) {
        self.host.draining.store(true, Ordering::SeqCst);
        self.draining.cancel();
        let finished = async {
            while self.in_flight() > 0 {
                sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(limit, finished).await;
        self.auth.bulk_log.flush();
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
        arrived: Instant,
        started: Instant,
        labels: &mut CommandLabels,
    ) -> Result<v1::Reply, Error> {
        // A node that has not joined reports that instead, so that the client tries another one.
        if self.kv.get().is_ok() {
            self.admission.deduct_wait(command, started - arrived)?;
        }
        principal.confirm(&self.auth)?;
        let quota = Quota::of(&self.auth.cluster, principal);
        match &quota {
            Some(quota) if Priority::of(command) == Priority::HeldLock => {
                quota.admit_call(&self.auth).await?;
            }
            Some(quota) => {
                let size = |operation: &Wire| (key_count(operation), operation.encoded_len());
                let (keys, bytes) = command.operation.as_ref().map_or((1, 0), size);
                let _waiting = Stage::Queue.begin();
                quota.admit(&self.auth, keys, bytes).await?;
            }
            None => {}
        }
        let reply = if let Some(Wire::DeletePrefix(wire)) = &command.operation {
            let (gateway, quota, command) = (self, quota.as_ref(), &*command);
            Box::pin(Deletion { gateway, principal, quota, command, wire, started }.serve(labels))
                .await?
        } else {
            self.serve(principal, command, started, labels).await?
        };
        if let Some(quota) = &quota {
            quota.charge(&self.auth, &reply);
        }
        Ok(reply)
    }

    /// [`Self::serve`] for other modules. The compiler would copy an async function into each one that awaits it.
    fn serve_boxed<'a>(
        &'a self,
        principal: &'a Principal,
        command: &'a mut v1::Command,
        started: Instant,
        labels: &'a mut CommandLabels,
    ) -> BoxFuture<'a, Result<v1::Reply, Error>> {
        Box::pin(self.serve(principal, command, started, labels))
    }

    async fn serve(
        &self,
        principal: &Principal,
        command: &mut v1::Command,
        started: Instant,
        labels: &mut CommandLabels,
    ) -> Result<v1::Reply, Error> {
        let kv = self.kv.get()?;
        let mut permit = self.admit(principal, command, started)?;
        if let Some(Wire::Join(join)) = &command.operation {
            return Box::pin(kv.join_sessions(command, join, started)).await;
        }
        if let Some(Wire::Commit(wire)) = &command.operation {
            // The permit gets no result, because a wait for locks is no sign of overload.
            return Box::pin(self.commit(principal, command, wire, started, labels)).await;
        }
        let (keyspace, mut request) = match kv.parse(command, started).await {
            Err(error) if error.reason == Reason::KeyspaceUnknown => {
                // Boxed, so that this rare path does not enlarge the future of every command.
                Box::pin(self.parse_first_lock(principal, command, started, error)).await?
            }
            parsed => parsed?,
        };
        labels.set_level(request.level_asked);
        authorize(&self.auth, principal, &request, &keyspace)?;
        let result = kv.execute(command, &mut request, &keyspace, started).await;
        if result.is_ok() && !principal.is_node() {
            self.host.metrics.keyspaces.count(keyspace.id, request.operation.is_write());
        }
        permit.on_result(command, result.as_ref().err());
        result
    }

    async fn commit(
        &self,
        principal: &Principal,
        command: &v1::Command,
        wire: &v1::Commit,
        started: Instant,
        labels: &mut CommandLabels,
    ) -> Result<v1::Reply, Error> {
        let kv = self.kv.get()?;
        let commit = kv.parse_commit(command, wire, started).await?;
        labels.set_level(commit.request.level_asked);
        authorize_commit(&self.auth, principal, &commit)?;
        let written: BTreeSet<_> = commit.writes.iter().map(|(keyspace, _)| keyspace.id).collect();
        let reply = kv.commit(commit, started).await?;
        written.into_iter().for_each(|keyspace| self.host.metrics.keyspaces.count(keyspace, true));
        Ok(reply)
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
        authorize(&self.auth, principal, &request, &keyspace)?;
        let deadline = give_up_at(&kv.cluster, request.deadline, started);
        locks::create(kv, keyspace, &self.creating_locks, deadline).await?;
        kv.parse(command, started).await
    }

    fn admit(
        &self,
        principal: &Principal,
        command: &mut v1::Command,
        now: Instant,
    ) -> Result<Permit<'_>, Error> {
        let permit = self.admission.admit(principal, command, now);
        // Checked second, so that `drain` sees every request that passes.
        if self.host.is_draining() {
            return Err(stopping());
        }
        // New calls are rejected earlier, but a stream may be older than the node's removal.
        if self.auth.cluster.has_left() {
            return Err(Error::new(
                Reason::ShuttingDown,
                "the node has left the cluster: try another node",
            ));
        }
        permit
    }
}

/// The number of operations that a command counts as in its user's quota.
fn key_count(operation: &Wire) -> usize {
    match operation {
        Wire::DeletePrefix(wire) => Page::decode(&wire.page).map_or(1, |it| it.key_count().max(1)),
        _ => operation.key_count(),
    }
}

fn stopping() -> Error {
    Error::new(Reason::ShuttingDown, "the node is stopping: try another node")
}
