//! Authentication, permissions and rate limits.
//!
//! [`Auth`] turns a [`Remote`](access::Remote) and its credentials into a [`Principal`](access::Principal), checks the
//! principal's rights against the roles in the catalog, and counts its requests against its quota. Its tasks confirm
//! that those roles are current, and log bulk reads and deletions.
//!
//! This layer knows no connection type and no request type. It gets a call's path, or a keyspace, a span, a level and
//! the rights that are needed.

pub(crate) mod access;
pub(crate) mod access_log;
pub(crate) mod bulk_log;
pub(crate) mod limiter;
pub(crate) mod login;
pub(crate) mod quota;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use latitude_types::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::access::expiry;
use self::bulk_log::BulkLog;
use self::limiter::Limiter;
use self::login::Logins;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::host::log_throttle::LogThrottle;
use crate::host::ports::Secrets;

/// The state of authentication and rate limiting on this node.
pub(crate) struct Auth {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) logins: Logins,
    pub(crate) bulk_log: BulkLog,
    limiter: Limiter,
    /// When a quorum of the meta range last confirmed the users and roles in the catalog.
    permissions_confirmed: Mutex<Option<Instant>>,
    /// The last such time that the store had at the start.
    confirmed_before_start: Option<Timestamp>,
    /// Whether an attempt to confirm them has failed since the start.
    has_missed_quorum: AtomicBool,
    /// Limits the log to one line a minute for each user and reason of a refusal.
    refusals: LogThrottle<(String, &'static str)>,
}

impl Auth {
    pub(crate) fn new(cluster: &Arc<Cluster>, secrets: Arc<dyn Secrets>) -> Self {
        Self {
            host: Arc::clone(&cluster.host),
            cluster: Arc::clone(cluster),
            logins: Logins::new(secrets),
            bulk_log: BulkLog::default(),
            limiter: Limiter::default(),
            permissions_confirmed: Mutex::default(),
            confirmed_before_start: expiry::stored_confirmation(&cluster.host),
            has_missed_quorum: AtomicBool::new(false),
            refusals: LogThrottle::default(),
        }
    }

    /// Starts the layer's tasks. The node has joined. `refresh` reads the directory linearizably into the catalog, and
    /// returns whether that succeeded.
    pub(crate) fn start<F>(self: &Arc<Self>, refresh: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = bool> + Send + 'static,
    {
        self.host.tasks.spawn("bulk log", bulk_log::run(Arc::clone(self)));
        // Without TLS there are no users.
        if self.host.net.is_encrypted() {
            self.host.tasks.spawn("permissions", expiry::run(Arc::clone(self), refresh));
        }
    }
}
