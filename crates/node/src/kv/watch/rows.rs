//! Reads rows for a poll from one snapshot, as a get at its level sees them.

use std::sync::Arc;
use std::time::Duration;

use latitude_range::Reader;
use latitude_storage::{Lane, offload};
use latitude_types::{Error, Key, KeySpan, Reason};
use tokio::time::Instant;

use super::local::check_origin;
use super::poll::Poll;
use crate::kv::Kv;
use crate::kv::disk::{Pass, read_cached};
use crate::kv::read::unmet::Waiter;
use crate::kv::read::view::{Target, Unchecked, Unit, View};
use crate::kv::serve::internal;
use crate::replica::handle::Replica;

/// How long one poll waits for causes. A range counts as watched for only 10 s after the start of a poll.
const CAUSES_TIMEOUT: Duration = Duration::from_secs(8);

/// The reason why a poll gets no rows.
pub(super) enum NoRows {
    /// These keys may lack a cause. They are sorted.
    Held(Vec<Key>),
    Failed(Error),
}

impl From<Error> for NoRows {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Runs a read of keys in `spans`. A short read first tries the cache on this thread.
pub(super) async fn read<T: Send + 'static>(
    kv: &Kv,
    handle: &Replica,
    poll: &Poll,
    spans: &[KeySpan],
    is_short: bool,
    read: impl Fn(&Reader<'_>) -> Result<T, Error> + Send + Sync + 'static,
) -> Result<T, NoRows> {
    let (level, now, read) = (poll.level, kv.expiry_time(poll.clock), Arc::new(read));
    let target = Target { kv, handle, level, spans, unit: Unit::Key, now };
    let read_now = || read_once(target, is_short, Arc::clone(&read));
    let mut gaps = match read_now().await?.check() {
        Ok(rows) => return Ok(rows),
        Err(gaps) => gaps,
    };
    if !poll.reports_gaps {
        let waiter = Waiter { kv, give_up: Instant::now() + CAUSES_TIMEOUT, needs_quorum: false };
        match Box::pin(gaps.fill(&target, || waiter, read_now, &*read)).await {
            Err(error) if error.reason == Reason::ReplicaBehind => kv.record_missing_cause(&error),
            filled => return Ok(filled?),
        }
    }
    Err(NoRows::Held(Vec::from_iter(gaps.keys)))
}

async fn read_once<T: Send + 'static>(
    target: Target<'_>,
    is_short: bool,
    read: Arc<impl Fn(&Reader<'_>) -> Result<T, Error> + Send + Sync + 'static>,
) -> Result<Unchecked<T>, Error> {
    let Target { kv, handle, level, .. } = target;
    let view = View::open(&target);
    if !level.writes_through_log() && handle.has_streams() {
        // The origin may have been sealed during an earlier read of this poll.
        check_origin(handle)?;
    }
    let read_in = move |kv: &Kv, handle: &Replica, Pass { tier, decoder }: Pass<'_>| {
        let snapshot = kv.host.engine.snapshot_in(tier);
        let base = Reader::new(handle.id(), &*snapshot).map_err(internal)?;
        view.read(kv, handle, base.decoding(decoder), &*read)
    };
    let result = match is_short.then(|| read_cached(|pass| read_in(kv, handle, pass))) {
        Some(Ok(result)) => result,
        Some(Err(obstacle)) => {
            let (node, replica) = (kv.clone(), handle.clone());
            let read = move |pass: Pass<'_>| read_in(&node, &replica, pass);
            Box::pin(kv.read_again(handle.record.keyspace, obstacle, read)).await
        }
        None => {
            let (engine, node, replica) = (&*kv.host.engine, kv.clone(), handle.clone());
            let (keyspace, job) =
                (handle.record.keyspace, move || read_in(&node, &replica, Pass::BULK));
            match handle.record.value_type.has_elements() {
                // Each change of a large collection can make all its watches scan.
                true => Box::pin(kv.host.heavy_work.run(keyspace, job)).await,
                false => offload(engine, Lane::Background, job).await,
            }
        }
    };
    if let Err(error) = &result
        && error.reason == Reason::ReplicaQuarantined
    {
        kv.replicas.report_damage(handle, &error.message);
    }
    result
}
