//! Ends the attempts that have no driver: cancels the left range, then the right one, and releases both records.
//!
//! The left log decides, so the right range must stay frozen until that log has a `Cancel`. The leader of either frozen range
//! starts this, so log writes resume without the meta range.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_directory::{Directory, key};
use latitude_range::{Body, Merging};
use latitude_types::{Error, RangeId};
use tokio::time::{Instant, sleep, timeout};

use super::{Attempt, CONFIRM};
use crate::control::messages::{Message, to_leader};
use crate::kv::Kv;
use crate::kv::meta::{self, WRITE_WITHIN};
use crate::replica::errors::not_leader;

/// The pause before an attempt that is still there is ended again.
const PAUSE: Duration = Duration::from_millis(100);

/// Ends abandoned attempts until the node stops.
pub(crate) async fn run(kv: Arc<Kv>) {
    let mut directories = kv.cluster.catalog.watch();
    let (mut ending, mut working) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let directory = Arc::clone(&directories.borrow_and_update());
        for attempt in abandoned(&kv, &directory) {
            if ending.insert(attempt) {
                let kv = &*kv;
                working.push(async move {
                    if let Err(error) = Box::pin(abandon(kv, attempt)).await {
                        tracing::debug!(?attempt, %error, "cannot cancel a merge: retrying");
                    }
                    sleep(PAUSE).await;
                    attempt
                });
            }
        }
        tokio::select! {
            biased;
            Some(attempt) = working.next(), if !working.is_empty() => { ending.remove(&attempt); }
            changed = directories.changed() => if changed.is_err() { return },
            () = kv.replicas.merges.changed() => {}
        }
    }
}

/// The attempts in the ranges that this node leads, unless it drives them. Before a freeze, the right range has another
/// leader than the driver, so a reservation counts only at the left one.
fn abandoned(kv: &Kv, directory: &Directory) -> Vec<Attempt> {
    let of_replica = |range: RangeId, merging| match merging {
        Some(Merging::Decided(_)) => None,
        Some(Merging::Frozen(freeze)) => {
            Some(Attempt { left: freeze.left, right: freeze.right, into: freeze.into })
        }
        Some(Merging::Ended(_)) | None => {
            let left = directory.range(range)?;
            let into = left.merging()?;
            let right = directory
                .ranges()
                .find(|other| other.merging() == Some(into) && other.span > left.span)?;
            Some(Attempt { left: range, right: right.id, into })
        }
    };
    let found = kv.replicas.all().into_iter().filter_map(|handle| {
        let attempt = of_replica(handle.id(), handle.group.merging())?;
        (handle.leads() && !kv.replicas.merges.drives(attempt.into)).then_some(attempt)
    });
    found.collect()
}

async fn abandon(kv: &Kv, attempt: Attempt) -> Result<(), Error> {
    for range in [attempt.left, attempt.right] {
        let cancelled = to_leader::<bool>(kv, range, Message::Cancel(range, attempt.into));
        let limit = 2 * CONFIRM.duration(&kv.cluster.peers);
        if !timeout(limit, cancelled).await.map_err(|_| attempt.timed_out())?? {
            return Ok(());
        }
    }
    let directory = kv.cluster.catalog.current();
    let records =
        [attempt.left, attempt.right].into_iter().filter_map(|range| directory.range(range));
    let (conditions, writes): (Vec<_>, Vec<_>) = records
        .filter(|record| record.merging() == Some(attempt.into))
        .map(|record| {
            let key = key::range(record.id);
            ((key.clone(), directory.stored(record)), (key, directory.row_of(&record.release())))
        })
        .unzip();
    if !writes.is_empty()
        && meta::transact(kv, conditions, writes, Instant::now() + WRITE_WITHIN).await?
    {
        tracing::info!(left = %attempt.left, right = %attempt.right, "a merge was cancelled");
        kv.host.metrics.cancelled_merges.inc();
    }
    Ok(())
}

/// Ends an attempt in the log of a range. Returns `false` if the ranges have merged instead.
pub(crate) async fn cancel(kv: &Kv, range: RangeId, attempt: RangeId) -> Result<bool, Error> {
    let handle = kv.replicas.get(range).ok_or_else(|| not_leader(range, None))?;
    let has_ended = || handle.group.merging().is_some_and(|merging| merging.has_ended(attempt));
    if !has_ended() {
        handle.proposer.propose_entry(Body::Cancel(attempt)).await?;
    }
    Ok(has_ended())
}
