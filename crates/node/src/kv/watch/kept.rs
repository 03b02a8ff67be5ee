//! Serves the polls of a watch that asks for every change, from the kept changes in the store. The change buffer only
//! wakes them.

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::Hints;
use latitude_directory::KeyspaceRecord;
use latitude_range::{KeptPage, Reader, Since};
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, Level, Reason, Timestamp};
use tokio::time::Instant;

use super::poll::{Poll, Polled};
use super::rows::{self, NoRows};
use super::step::moved;
use crate::kv::serve::internal;
use crate::kv::{Kv, meta};
use crate::replica::handle::Replica;

/// Validates the options of a request for kept changes. Returns its start, if that lies in the past.
pub(super) async fn start_of(
    kv: &Kv,
    keyspace: &KeyspaceRecord,
    level: Level,
    request: &v1::WatchRequest,
) -> Result<Option<Since>, Error> {
    let invalid = |message: &str| Err(Error::new(Reason::ArgumentInvalid, message).with_remedy());
    match (request.every_change, request.since_ms) {
        (false, 0) => return Ok(None),
        (false, _) => return invalid("a watch that begins in the past must ask for every change"),
        (true, 1..) if request.initial => {
            return invalid(
                "a watch begins either in the past or with the existing keys, not with both",
            );
        }
        (true, _) if !level.writes_through_log() => {
            return invalid(&format!(
                "a watch at level {level} cannot get every change: use level strict or sequential"
            ));
        }
        (true, _) => {}
    }
    let since =
        Duration::from_millis(if request.position.is_empty() { request.since_ms } else { 0 });
    let mut kept_for = keyspace.options.keep_changes;
    if kept_for.is_none_or(|kept_for| kept_for < since) {
        // The setting may have just been changed through another node.
        let directory = meta::newest(&kv.replicas, Instant::now()).await?;
        kept_for = directory.keyspace(&keyspace.name, Some(keyspace.id))?.options.keep_changes;
    }
    let kept_for = kept_for.ok_or_else(|| not_kept(&keyspace.name))?;
    if since > kept_for {
        return invalid(&format!(
            "the keyspace {:?} keeps its changes for only {} min: begin later",
            keyspace.name,
            kept_for.as_secs() / 60
        ));
    }
    let start = kv.host.clock.estimate().ms().saturating_sub(since.as_millis() as u64);
    Ok((!since.is_zero()).then(|| Since::Past(Timestamp::from_ms(start))))
}

pub(super) fn not_kept(keyspace: &str) -> Error {
    let message = format!(
        "the keyspace {keyspace:?} does not keep its changes: run `latitude admin keyspace set {keyspace} \
         --keep-changes 24h`"
    );
    Error::new(Reason::ArgumentInvalid, message).with_remedy()
}

/// Adds one page to a result without changes. Returns its size, and the keys that need a reset.
pub(super) async fn add_page(
    kv: &Kv,
    handle: &Replica,
    poll: &Poll,
    pieces: Vec<(KeySpan, Timestamp)>,
    polled: &mut Polled,
) -> Result<(usize, Vec<KeySpan>), NoRows> {
    let (span, applied, budget) = (polled.span.clone(), polled.applied, poll.budget);
    if pieces.iter().all(|(_, mark)| *mark >= applied) {
        return Ok((0, Vec::new()));
    }
    let spans: Vec<_> = pieces.iter().map(|(span, _)| span.clone()).collect();
    let read = move |reader: &Reader<'_>| {
        if reader.meta().span != span {
            return Err(moved());
        }
        check_index(reader)?;
        reader.kept_changes(&pieces, applied, budget).map_err(internal)
    };
    let KeptPage { changes, marks, gaps, has_more, bytes } =
        rows::read(kv, handle, poll, &spans, false, read).await?;
    let changes = changes.into_iter().map(|(change, detail)| (Arc::new(change), detail));
    (polled.changes, polled.details) = changes.unzip();
    polled.marks.extend(marks);
    polled.has_more |= has_more;
    Ok((bytes, gaps))
}

/// A snapshot brings changes without their index rows. Until the node has written those, a poll would skip them.
fn check_index(reader: &Reader<'_>) -> Result<(), Error> {
    let unreadable = |error: std::io::Error| Error::new(Reason::Internal, error.to_string());
    if Hints::are_missing(reader.view(), reader.meta()).map_err(unreadable)?
        && !latitude_probe::InjectedBug::IndexTrustedAfterSnapshot.is_on()
    {
        let message = "the replica is still indexing the changes of a snapshot";
        return Err(Error::new(Reason::ReplicaBehind, message));
    }
    Ok(())
}
