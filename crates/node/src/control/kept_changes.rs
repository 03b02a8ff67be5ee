//! Gives the ranges of a keyspace its setting for kept changes.
//!
//! The operator's command waits for all of them. The sweeper repairs a range that differs from the directory, as after a
//! command that has failed, or a recovery.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use latitude_directory::KeyspaceRecord;
use latitude_range::{Body, KeepChanges, Reader};
use latitude_types::{Error, KeySpan, RangeId, Reason};
use tokio::time::{Instant, sleep, timeout_at};

use super::messages::{self, Message};
use crate::kv::serve::internal;
use crate::kv::{Kv, meta};
use crate::replica::errors::not_leader;
use crate::streams::sweeper::keep_changes_of;

/// The most ranges that switch at a time.
const CONCURRENT_MAX: usize = 64;
/// The pause before ranges are tried again.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns once every key is in a range that has the current setting. It goes by keys, because ranges may split and merge.
pub(crate) async fn switch_all(
    kv: &Kv,
    keyspace: &KeyspaceRecord,
    deadline: Instant,
) -> Result<(), Error> {
    let mut failure = Error::new(Reason::DeadlineExceeded, "a range did not reply in time");
    let rounds = async {
        let mut rest = vec![KeySpan::all()];
        loop {
            let directory = meta::newest_with_quorum(&kv.replicas).await?;
            let record = directory.keyspace(&keyspace.name, Some(keyspace.id))?;
            let setting = keep_changes_of(&kv.cluster, &directory, Some(record));
            let mut ranges = BTreeSet::new();
            for keys in &rest {
                ranges.extend(directory.ranges_in(keyspace.id, keys).map(|range| range.id));
            }
            let send = |range| {
                messages::to_leader::<KeySpan>(kv, range, Message::KeepChanges(range, setting))
            };
            let mut results = stream::iter(ranges).map(send).buffer_unordered(CONCURRENT_MAX);
            while let Some(result) = results.next().await {
                match result {
                    Ok(done) => rest = rest.iter().flat_map(|keys| keys.without(&done)).collect(),
                    Err(error) => failure = error,
                }
            }
            if rest.is_empty() {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    };
    let ended = timeout_at(deadline, Box::pin(rounds)).await;
    ended.unwrap_or(Err(failure))
}

/// Switches a range that this node leads. Returns its keys.
pub(super) async fn switch(
    kv: &Kv,
    range: RangeId,
    setting: KeepChanges,
) -> Result<KeySpan, Error> {
    let handle = kv.replicas.get(range).ok_or_else(|| not_leader(range, None))?;
    handle.proposer.propose_entry(Body::KeepChanges(setting)).await?;
    let snapshot = kv.host.engine.snapshot();
    let base = Reader::new(range, &*snapshot).map_err(internal)?;
    match base.keep_changes().map_err(internal)?.directory >= setting.directory {
        true => Ok(base.meta().span.clone()),
        // A frozen base ignores the entry.
        false => Err(latitude_range::Refusal::Frozen.into_error()),
    }
}
