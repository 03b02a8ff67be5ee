//! Limits how long a node trusts its copy of the users and roles.
//!
//! A node that is cut off from the meta range keeps serving, because causal and eventual requests must
//! survive partitions. But it receives no revocations, so its copy expires.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use latitude_types::{Error, Reason};
use tokio::time::{Instant, sleep};

use crate::auth::Auth;

const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Periodically confirms the directory with a quorum of the meta range, until the node stops.
pub(crate) async fn run<F: Future<Output = bool>>(auth: Arc<Auth>, refresh: impl Fn() -> F) {
    let interval = CONFIRM_INTERVAL.min(auth.host.config.limits.permissions_age_max / 8);

    let mut was_expired = false;
    loop {
        let started = Instant::now();
        let is_confirmed = refresh().await;
        if is_confirmed {
            *auth.permissions_confirmed.lock() = Some(started);
        } else {
            auth.has_missed_quorum.store(true, Ordering::Relaxed);
        }
        let warning = warning(&auth);
        match (&warning, was_expired) {
            (Some(warning), false) => tracing::warn!("{warning}"),
            (None, true) => tracing::info!("users and roles are confirmed again"),
            _ => {}
        }
        was_expired = warning.is_some();
        sleep(if is_confirmed { interval } else { RETRY_AFTER }).await;
    }
}

/// A warning for the operator, if the users and roles have expired.
pub(crate) fn warning(auth: &Auth) -> Option<String> {
    let age_max = auth.host.config.limits.permissions_age_max;
    let confirmed = auth.permissions_confirmed.lock().unwrap_or(auth.host.started);
    (auth.host.net.is_encrypted() && confirmed.elapsed() > age_max).then(|| {
        format!(
            "the node serves only root: it cannot reach a quorum of the meta range, and could not confirm its users and \
             roles for {age_max:?} (--permissions-max-age)"
        )
    })
}

/// Fails unless the users and roles can be trusted.
pub(super) fn check(auth: &Auth) -> Result<(), Error> {
    if let Some(warning) = warning(auth) {
        return Err(Error::new(Reason::NoQuorum, warning));
    }
    // The directory of another node may be older than the one that this node enforced before its restart.
    let is_confirmed = auth.permissions_confirmed.lock().is_some();
    if is_confirmed || auth.cluster.catalog.is_local() || trusts_stored_copy(auth) {
        Ok(())
    } else {
        Err(super::users_not_loaded())
    }
}

/// The stored directory lacks the revocations of the node's downtime, so the node first tries to reach a quorum. A
/// quarantined store may be an old copy.
fn trusts_stored_copy(auth: &Auth) -> bool {
    auth.cluster.catalog.is_restored()
        && auth.has_missed_quorum.load(Ordering::Relaxed)
        && auth.cluster.quarantine().is_none()
}
