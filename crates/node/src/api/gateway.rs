//! The entry for commands on data, shared by all protocols.
//!
//! ```text
//!   credentials still valid? ─▶ quota ─▶ admission ─▶ parse ─▶ authorize, access log ─▶ kv ─▶ metrics
//! ```
//!
//! A listener gets a [`Principal`] for its connection from the auth layer, translates each request into a
//! [`v1::Command`], and translates the [`v1::Reply`] back. Both are plain structs: nothing here depends on gRPC.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use latitude_directory::Right;
use latitude_range::Transaction;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, KeySpan, Reason};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use crate::auth::access::{self, DataAccess, Principal};
use crate::auth::quota::Quota;
use crate::auth::{Auth, access_log};
use crate::cluster::startup::AfterJoin;
use crate::host::Host;
use crate::host::frames::error_reply;
use crate::host::metrics::CommandLabels;
use crate::kv::Kv;
use crate::kv::request::{Operation, Request};

/// Checks commands and passes them to the kv layer.
pub(crate) struct Gateway {
    host: Arc<Host>,
    auth: Arc<Auth>,
    kv: Arc<AfterJoin<Kv>>,
    /// One permit for each request in flight.
    admission: Semaphore,
}

impl Gateway {
    pub(crate) fn new(auth: &Arc<Auth>, kv: &Arc<AfterJoin<Kv>>) -> Self {
        Self {
            host: Arc::clone(&auth.host),
            auth: Arc::clone(auth),
            kv: Arc::clone(kv),
            admission: Semaphore::new(auth.host.config.limits.requests_in_flight_max),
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
        self.host.metrics.observe_reply(labels, &reply, started.elapsed());
        reply
    }

    /// The number of admitted requests that have no reply yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.host
            .config
            .limits
            .requests_in_flight_max
            .saturating_sub(self.admission.available_permits())
    }

    /// Rejects new commands, and waits up to `limit` for those in flight.
    pub(crate) async fn drain(&self, limit: Duration) {
        self.host.draining.store(true, Ordering::SeqCst);
        let all = self.host.config.limits.requests_in_flight_max as u32;
        let _ = timeout(limit, self.admission.acquire_many(all)).await;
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
        if let Some(quota) = &quota {
            let bytes = command.operation.as_ref().map_or(0, v1::command::Operation::encoded_len);
            quota.admit(&self.auth, bytes).await?;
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
        let _permit = self.admit()?;
        let (keyspace, mut request) = kv.parse(command, started).await?;
        labels.set_level(request.level_asked);
        self.authorize(principal, &request, &keyspace.name)?;
        kv.execute(command, &mut request, &keyspace, started).await
    }

    fn admit(&self) -> Result<SemaphorePermit<'_>, Error> {
        let permit = self.admission.try_acquire();
        // Checked second: a draining node takes all permits, and must not report that as overload.
        if self.host.is_draining() {
            return Err(Error::new(Reason::ShuttingDown, "the node is stopping: try another node"));
        }
        permit.map_err(|_| {
            let message = format!(
                "the node has reached its limit of {} requests in flight: wait and retry",
                self.host.config.limits.requests_in_flight_max
            );
            Error::new(Reason::TooManyRequests, message).retry_after(Duration::from_millis(50))
        })
    }

    fn authorize(
        &self,
        principal: &Principal,
        request: &Request,
        keyspace: &str,
    ) -> Result<(), Error> {
        let directory = self.auth.cluster.catalog.current();
        let check = |span: &dyn Fn() -> KeySpan, rights| {
            let (operation, level) = (request.operation.name(), request.plan.level);
            let command = DataAccess { operation, keyspace, span, level, rights };
            let allowed = access::check_command(principal, &command, &directory);
            access_log::command(principal, &command, &allowed);
            allowed
        };
        let check_key = |key: &Key, rights| check(&|| KeySpan::of_key(key), rights);
        match (&request.operation, request.operation.transaction()) {
            (Operation::GetMany { keys }, _) => {
                keys.iter().try_for_each(|key| check_key(key, &[Right::Read]))
            }
            (_, Some(Transaction { conditions, writes })) => {
                conditions.iter().try_for_each(|of| check_key(&of.key, &[Right::Read]))?;
                writes.iter().try_for_each(|of| check_key(&of.key, &[Right::Write]))
            }
            (operation, None) => check(&|| request.span(), rights(operation)),
        }
    }
}

/// The rights that an operation needs. A write whose reply reveals the key's value also needs the right to read.
fn rights(operation: &Operation) -> &'static [Right] {
    match operation {
        Operation::Get { .. } | Operation::GetMany { .. } | Operation::Scan(_) => &[Right::Read],
        Operation::Write { op, .. } if op.traits().reads_value() => &[Right::Write, Right::Read],
        Operation::Write { .. } => &[Right::Write],
    }
}
