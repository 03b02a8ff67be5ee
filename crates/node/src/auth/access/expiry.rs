//! How long a node trusts the users and roles that it knows.
//!
//! A node that is cut off from the meta range serves on, since causal and eventual requests are made for partitions.
//! But it hears of no revocation, so that time has a limit.

use std::sync::Arc;
use std::time::Duration;

use latitude_types::{Error, RangeId, Reason};
use tokio::time::{Instant, sleep};

use crate::replica::catalog_sync;
use crate::shared::Shared;

const CONFIRM_EVERY: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Confirms the directory with a quorum of the meta range, for as long as the node runs.
pub(crate) async fn keep_confirmed(shared: Arc<Shared>) {
    let every = CONFIRM_EVERY.min(shared.config.limits.permissions_age_max / 8);
    let confirm = async {
        let mut was_expired = false;
        loop {
            let asked = Instant::now();
            let is_confirmed = catalog_sync::refresh(&shared).await;
            if is_confirmed {
                *shared.permissions_confirmed.lock() = Some(asked);
            }
            let warning = warning(&shared);
            match (&warning, was_expired) {
                (Some(warning), false) => tracing::warn!("{warning}"),
                (None, true) => tracing::info!("users and roles are confirmed again"),
                _ => {}
            }
            was_expired = warning.is_some();
            sleep(if is_confirmed { every } else { RETRY_AFTER }).await;
        }
    };
    shared.stop.run_until_cancelled(confirm).await;
}

/// What to tell an operator, if the users and roles were not confirmed for too long.
pub(crate) fn warning(shared: &Shared) -> Option<String> {
    let most = shared.config.limits.permissions_age_max;
    let confirmed = shared.permissions_confirmed.lock().unwrap_or(shared.started);
    (shared.net.is_encrypted() && confirmed.elapsed() > most).then(|| {
        format!(
            "the node serves only root: it reaches no quorum of the meta range, and could not confirm its users and \
             roles for {most:?} (--permissions-max-age)"
        )
    })
}

/// Fails unless the users and roles can be trusted.
pub(super) fn check(shared: &Shared) -> Result<(), Error> {
    if let Some(warning) = warning(shared) {
        return Err(Error::new(Reason::NoQuorum, warning));
    }
    // The directory of another node may be older than the one that this node enforced before its restart.
    let is_confirmed = shared.permissions_confirmed.lock().is_some();
    if is_confirmed || shared.range(RangeId::META).is_some() {
        Ok(())
    } else {
        Err(super::not_known())
    }
}
