//! A watch with the rights and the quota of its client.

use std::sync::Arc;

use latitude_directory::Right;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeyspaceId, Reason};
use prost::Message;
use tokio::time::Instant;

use super::bulk::WatchCount;
use super::{Gateway, stopping};
use crate::auth::access::{self, DataAccess, Principal};
use crate::auth::quota::Quota;
use crate::auth::{Auth, access_log};
use crate::cluster::HAS_LEFT;
use crate::host::metrics::CommandLabels;
use crate::kv::watch::Watch;
use crate::kv::watch::frame::Frame;

/// The name in metrics and in the access log.
const OPERATION: &str = "watch";

/// An open watch. It returns no frame that its client may not read.
pub(crate) struct GuardedWatch {
    auth: Arc<Auth>,
    principal: Principal,
    watch: Watch,
    count: WatchCount,
    /// Whether bytes were charged since the quota last had bandwidth.
    was_charged: bool,
}

impl Gateway {
    /// Opens a watch for a principal. That counts as one operation, but the watch is no request in flight.
    pub(crate) async fn watch(
        &self,
        principal: Principal,
        request: v1::WatchRequest,
    ) -> Result<GuardedWatch, Error> {
        self.kv.wait_briefly().await;
        let (started, mut labels) = (Instant::now(), CommandLabels::new(OPERATION, request.level));
        let opened = self.open_watch(principal, request, &mut labels).await;
        let result = opened.as_ref().map_or_else(|error| error.reason.name(), |_| "ok");
        self.host.metrics.observe_operation(labels, result, started.elapsed());
        opened
    }

    async fn open_watch(
        &self,
        principal: Principal,
        request: v1::WatchRequest,
        labels: &mut CommandLabels,
    ) -> Result<GuardedWatch, Error> {
        if let Some(quota) = Quota::of(&self.auth.cluster, &principal) {
            quota.admit(&self.auth, 1, request.encoded_len()).await?;
        }
        if self.host.is_draining() {
            return Err(stopping());
        }
        let is_initial = request.initial && request.position.is_empty();
        let watch = Watch::parse(self.kv.get()?, request).await?;
        labels.set_level(watch.level());
        let auth = Arc::clone(&self.auth);
        let count = WatchCount::new(&auth, &principal, &watch, is_initial);
        let mut watch = GuardedWatch { auth, principal, watch, count, was_charged: false };
        let allowed = watch.authorize();
        watch.with_access(|access| access_log::command(&watch.principal, access, &allowed));
        allowed.inspect_err(|error| watch.count.on_error(error))?;
        Ok(watch)
    }
}

impl GuardedWatch {
    /// The next frame, within a second. Rights are checked after the read, so a revoked client gets no later write.
    pub(crate) async fn next(&mut self) -> Result<Frame, Error> {
        let frame = self.watch.next().await.inspect_err(|error| self.count.on_error(error))?;
        self.confirm().inspect_err(|error| self.count.on_error(error))?;
        self.count.on_frame(&frame);
        let sent = if frame.events().next().is_none() { 0 } else { frame.encoded_len() };
        let bytes = sent.max(frame.scanned);
        if bytes > 0
            && let Some(quota) = self.quota()
        {
            quota.charge_bytes(&self.auth, bytes);
            self.was_charged = true;
        }
        Ok(frame)
    }

    /// See [`Watch::use_compact_positions`].
    pub(crate) fn use_compact_positions(&mut self) {
        self.watch.use_compact_positions();
    }

    /// See [`Watch::shared_batch`].
    pub(crate) async fn shared_batch(&mut self) {
        self.watch.shared_batch().await;
    }

    /// See [`Watch::has_large_backlog`].
    pub(crate) fn has_large_backlog(&self) -> bool {
        self.watch.has_large_backlog()
    }

    /// See [`Watch::next_frame_at`].
    pub(crate) fn next_frame_at(&self) -> Option<Instant> {
        self.watch.next_frame_at()
    }

    /// The keyspace of the watched keys.
    pub(crate) fn keyspace(&self) -> KeyspaceId {
        self.watch.keyspace().id
    }

    /// The number of ranges that hold the watched keys.
    pub(crate) fn range_count(&self) -> usize {
        self.watch.range_count()
    }

    /// Counts the events of a frame that goes to the client.
    pub(crate) fn count_sent(&self, frame: &Frame) {
        self.auth.host.metrics.observe_events(frame.events(), frame.shared.len());
    }

    /// Whether the client's limit of bytes has paid for the earlier frames.
    pub(crate) async fn has_bandwidth(&mut self) -> Result<bool, Error> {
        if self.was_charged {
            self.was_charged = match self.quota() {
                Some(quota) => !quota.has_bytes(&self.auth).await?,
                None => false,
            };
        }
        Ok(!self.was_charged)
    }

    /// Fails if the watch must end, because the client has lost its login or its right, or the node has left.
    pub(crate) fn confirm(&self) -> Result<(), Error> {
        if self.auth.cluster.has_left() {
            return Err(Error::new(Reason::ShuttingDown, HAS_LEFT));
        }
        self.authorize().inspect_err(|error| {
            access_log::call(&self.auth, &self.principal, OPERATION, Some(error));
        })
    }

    fn authorize(&self) -> Result<(), Error> {
        self.principal.confirm(&self.auth)?;
        let directory = self.auth.cluster.catalog.current();
        self.with_access(|access| access::check_command(&self.principal, access, &directory))
    }

    fn with_access<T>(&self, act: impl FnOnce(&DataAccess<'_>) -> T) -> T {
        act(&DataAccess {
            operation: OPERATION,
            keyspace: &self.watch.keyspace().name,
            span: &|| self.watch.span().clone(),
            level: self.watch.level(),
            rights: &[Right::Read],
        })
    }

    /// Read each time, because an operator can change it while the watch runs.
    fn quota(&self) -> Option<Quota> {
        Quota::of(&self.auth.cluster, &self.principal)
    }
}
