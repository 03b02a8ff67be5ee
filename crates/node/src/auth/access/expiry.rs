//! Limits how long a node trusts its copy of the users and roles.
//!
//! A node that is cut off from the meta range keeps serving, because causal and eventual requests must
//! survive partitions. But it receives no revocations, so its copy expires. The store has the time of the last
//! confirmation, so a restart does not renew the copy.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use latitude_storage::{Batch, Column, key};
use latitude_types::{Error, Reason, Timestamp};
use tokio::time::{Instant, sleep};

use crate::auth::Auth;
use crate::host::Host;

const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);
const STORE_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Periodically confirms the directory with a quorum of the meta range, until the node stops.
pub(crate) async fn run<F: Future<Output = bool>>(auth: Arc<Auth>, refresh: impl Fn() -> F) {
    let host = &auth.host;
    let [interval, store_interval] = [CONFIRM_INTERVAL, STORE_INTERVAL]
        .map(|longest| longest.min(host.config.limits.permissions_age_max / 8));
    if auth.confirmed_before_start.is_none() {
        store_confirmation(host, host.clock.estimate()).await;
    }

    let (mut was_expired, mut stored_at) = (false, None::<Instant>);
    loop {
        let (started, time) = (Instant::now(), host.clock.estimate());
        let is_confirmed = refresh().await;
        if is_confirmed {
            *auth.permissions_confirmed.lock() = Some(started);
            if stored_at.is_none_or(|at| started - at >= store_interval) {
                stored_at = Some(started);
                store_confirmation(host, time).await;
            }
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

/// The time of the last confirmation in the store. A store of 0.6 has none. An unreadable one counts as expired.
pub(crate) fn stored_confirmation(host: &Host) -> Option<Timestamp> {
    let row = host.engine.get(Column::Node, &key::node::permissions_confirmed()).transpose()?;
    Some(row.map_or(Timestamp::ZERO, |row| decode(&row)))
}

fn encode(time: Timestamp) -> Vec<u8> {
    time.0.to_be_bytes().to_vec()
}

fn decode(row: &[u8]) -> Timestamp {
    Timestamp(row.try_into().map_or(0, u64::from_be_bytes))
}

/// After a failure the earlier time remains, which is safe.
async fn store_confirmation(host: &Host, time: Timestamp) {
    let mut batch = Batch::new();
    batch.put(Column::Node, key::node::permissions_confirmed(), encode(time));
    if host.engine.write(batch).is_ok() {
        let _ = host.committer.durable().await;
    }
}

/// The time since the last confirmation.
///
/// HAZARD: the downtime is measured by the clock, so a clock that was set back hides some of it.
fn age(auth: &Auth) -> Duration {
    if let Some(confirmed) = *auth.permissions_confirmed.lock() {
        return confirmed.elapsed();
    }
    let since = |time: Timestamp| auth.host.clock.estimate().ms().saturating_sub(time.ms());
    let stored_age = Duration::from_millis(auth.confirmed_before_start.map_or(0, since));
    stored_age.max(auth.host.started.elapsed())
}

/// A warning for the operator, if the users and roles have expired.
pub(crate) fn warning(auth: &Auth) -> Option<String> {
    let age_max = auth.host.config.limits.permissions_age_max;
    (auth.host.net.is_encrypted() && age(auth) > age_max).then(|| {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_confirmation_keeps_its_stored_bytes() {
        let (row, time) = ([0, 0x15, 0x3f, 0x20, 0x9a, 0x3d, 0, 7], Timestamp(0x15_3f20_9a3d_0007));
        assert_eq!((encode(time), decode(&row)), (row.to_vec(), time));
        assert_eq!(decode(&row[1..]), Timestamp::ZERO);
    }
}
