//! How long a node trusts the users and roles that it knows.
//!
//! A node that is cut off from the meta range serves on, since causal and eventual requests are made for partitions.
//! But it hears of no revocation, so that time has a limit.

use std::sync::Arc;
use std::time::Duration;

use latitude_types::{Error, Reason};
use tokio::time::{Instant, sleep};

use crate::catalog;
use crate::shared::{NO_PANIC, Shared};

const CONFIRM_EVERY: Duration = Duration::from_secs(5);

/// Confirms the directory with a quorum of the meta range, for as long as the node runs.
pub(crate) async fn keep_confirmed(shared: Arc<Shared>) {
    let every = CONFIRM_EVERY.min(shared.config.limits.permissions_age_max / 8);
    let confirm = async {
        loop {
            let asked = Instant::now();
            if catalog::refresh(&shared).await {
                *shared.permissions_confirmed.lock().expect(NO_PANIC) = asked;
            }
            sleep(every).await;
        }
    };
    shared.stop.run_until_cancelled(confirm).await;
}

/// Fails if the users and roles were not confirmed for too long.
pub(super) fn check(shared: &Shared) -> Result<(), Error> {
    let most = shared.config.limits.permissions_age_max;
    if shared.permissions_confirmed.lock().expect(NO_PANIC).elapsed() <= most {
        return Ok(());
    }
    let message = format!(
        "the node could not confirm its users and roles for {most:?} (--permissions-max-age), because it reaches no \
         quorum of the meta range: ask another node"
    );
    Err(Error::new(Reason::NoQuorum, message))
}
