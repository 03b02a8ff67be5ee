//! A member's promise that it can make the merged range on its own, also after a restart and in a partition.

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::Origins;
use latitude_types::{Error, RangeId};
use tokio::time::{sleep, timeout};

use super::Attempt;
use crate::kv::Kv;
use crate::replica::stored::StoredReplicas;

/// How often the streams are checked while one range lags.
const CHECK_EVERY: Duration = Duration::from_millis(5);

/// Waits until both replicas are frozen for the attempt, and that is durable.
pub(crate) async fn confirm(kv: &Kv, attempt: Attempt, limit: Duration) -> Result<(), Error> {
    let own = kv.cluster.node()?;
    let confirmed = async {
        for range in [attempt.left, attempt.right] {
            frozen(kv, range, attempt.into).await?;
        }
        // From here on, the first message of the merged range starts its birth.
        kv.replicas.registry.listen_for_merged();
        let mut nudged = None;
        while let Some(origin) = kv.streams.uneven_origin([attempt.left, attempt.right])? {
            if nudged.replace(origin) != Some(origin) {
                kv.streams.nudge(&kv.cluster, origin);
            }
            sleep(CHECK_EVERY).await;
        }
        // Without a version, an old directory could create the halves again.
        if !StoredReplicas::has_version(&*kv.host.engine) {
            return Err("its store does not follow the directory yet");
        }
        kv.host.committer.durable().await.map_err(|_| "its disk has failed")
    };
    let result = timeout(limit, confirmed).await.unwrap_or(Err("it is behind a log or a stream"));
    result.map_err(|why| attempt.refused(&format!("{own} cannot confirm, because {why}")))
}

async fn frozen(kv: &Kv, range: RangeId, attempt: RangeId) -> Result<(), &'static str> {
    let closed = "one of its replicas is not open";
    let handle = kv.replicas.get(range).ok_or(closed)?;
    let freeze_of =
        |origins: &Origins| origins.merging?.freeze().filter(|freeze| freeze.into == attempt);
    let is_settled = |origins: &Arc<Origins>| {
        freeze_of(origins).is_some()
            || origins.merging.is_some_and(|merging| merging.has_ended(attempt))
    };
    let origins =
        Arc::clone(&*handle.group.origins().wait_for(is_settled).await.map_err(|_| closed)?);
    let freeze = freeze_of(&origins).ok_or("a split or a transaction came before the freeze")?;
    if handle.group.configuration().borrow().at() != freeze.members_at {
        return Err("the replicas have changed");
    }
    kv.streams.on_folded(range, &origins);
    Ok(())
}
