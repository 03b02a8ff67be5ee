//! The connections that carry the watches of a link.
//!
//! A node accepts 1,024 streams on a connection, and all streams share one flow-control window. So watches have
//! connections of their own, and never delay commands.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason, Result};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::progress::BYTES_PER_SECOND_MIN;
use super::{Link, Shared, client};
use crate::net::connection::Connection;

/// The most watches on one connection.
const WATCHES_MAX: usize = 512;
/// How many timeouts a watch waits behind other data. That data may be of other watches, while this one is stuck.
const BUSY_TIMEOUTS_MAX: u32 = 10;

/// The open connections. Each reference to one, except the pool's, is a watch.
#[derive(Default)]
pub(super) struct Pool(Mutex<Vec<Arc<Pooled>>>);

impl Pool {
    /// Makes later watches open new connections.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

struct Pooled {
    connection: Connection,
    /// Held during the check, so that watches that start together send one `Hello`.
    checking: tokio::sync::Mutex<()>,
}

/// The place of one watch on a checked connection.
pub(crate) struct WatchSlot {
    shared: Arc<Shared>,
    pooled: Arc<Pooled>,
}

impl Link {
    /// Finds or opens a connection that has room for a watch.
    pub(crate) async fn watch_slot(&self) -> Result<WatchSlot> {
        let slot = WatchSlot { shared: Arc::clone(&self.shared), pooled: self.shared.pooled()? };
        let limit = self.shared.transport.open_timeout();
        let checked = timeout(limit, async {
            let _turn = slot.pooled.checking.lock().await;
            self.shared.check(&slot.pooled.connection, limit).await
        });
        match checked.await {
            Ok(checked) => checked?,
            Err(_) => return Err(slot.abandon()),
        }
        if slot.pooled.connection.node().is_none() {
            let message = format!("the node at {} has not joined the cluster", self.address());
            return Err(Error::new(Reason::Unreachable, message));
        }
        Ok(slot)
    }
}

impl Shared {
    fn pooled(&self) -> Result<Arc<Pooled>> {
        let mut pool = self.watches.0.lock();
        pool.retain(|pooled| !pooled.connection.is_closed());
        // The first connection stays open for the next watch.
        while pool.len() > 1 && pool.pop_if(|last| Arc::strong_count(last) == 1).is_some() {}
        if let Some(pooled) = pool.iter().find(|pooled| Arc::strong_count(pooled) <= WATCHES_MAX) {
            return Ok(Arc::clone(pooled));
        }
        let connection = Connection::new(&self.transport, &self.address)?;
        let pooled = Arc::new(Pooled { connection, checking: tokio::sync::Mutex::default() });
        pool.push(Arc::clone(&pooled));
        Ok(pooled)
    }
}

impl WatchSlot {
    pub(crate) fn address(&self) -> &str {
        &self.shared.address
    }

    /// Starts the call. It has no timeout.
    pub(crate) async fn open(
        &self,
        request: v1::WatchRequest,
    ) -> Result<Streaming<v1::WatchFrame>> {
        let opened = client(&self.pooled.connection).watch(request).await;
        opened.map(tonic::Response::into_inner).map_err(|status| self.explain(&status))
    }

    /// Waits for the next frame. A stream never ends without an error. It is cancel-safe.
    pub(crate) async fn next(
        &self,
        frames: &mut Streaming<v1::WatchFrame>,
    ) -> Result<v1::WatchFrame> {
        frames.message().await.map_err(|status| self.explain(&status))?.ok_or_else(|| {
            Error::new(Reason::Unreachable, format!("{} closed the watch", self.address()))
        })
    }

    /// Waits for a step of the call. `None` after `limit`, unless the connection is busy with a transfer. Then
    /// it calls `on_busy`, and goes on waiting.
    pub(crate) async fn unless_silent<T>(
        &self,
        limit: Duration,
        step: impl Future<Output = T>,
        on_busy: impl Fn(),
    ) -> Option<T> {
        let (mut step, traffic) = (pin!(step), self.pooled.connection.traffic());
        for _ in 0..BUSY_TIMEOUTS_MAX {
            let before = traffic.received();
            if let Ok(output) = timeout(limit, &mut step).await {
                return Some(output);
            }
            if traffic.received() - before < BYTES_PER_SECOND_MIN * limit.as_secs() {
                break;
            }
            on_busy();
        }
        None
    }

    /// Keeps later watches off a connection that has gone silent, and returns the error for that.
    pub(crate) fn abandon(&self) -> Error {
        self.pooled.connection.avoid_address();
        self.shared.watches.0.lock().retain(|pooled| !Arc::ptr_eq(pooled, &self.pooled));
        Error::new(Reason::Unreachable, format!("{} did not reply in time", self.address()))
    }

    fn explain(&self, status: &Status) -> Error {
        let error = self.shared.explain(&self.pooled.connection, status);
        Error { outcome: latitude_types::Outcome::NotApplied, ..error }
    }
}
