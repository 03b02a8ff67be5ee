//! Sends the directory to a node without the meta range: all rows once, and then only the changed ones.
//!
//! As in a watch, a *mark* is the time of the last entry that the receiver has seen. All replicas have the same
//! timestamps, so any of them can continue from it.

use std::collections::BTreeMap;

use bytes::Bytes;
use latitude_consensus::Group;
use latitude_directory::{Directory, NodeRecord, RangeRecord};
use latitude_range::{ChangePage, Content, Reader, Since};
use latitude_rpc::pb::peer as pb;
use latitude_storage::View;
use latitude_types::{CommitTimestamp, Error, KeySpan, RangeId, Reason, Timestamp};
use parking_lot::Mutex;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::cluster::catalog::{WireRows, assemble, read_rows, to_wire};
use crate::replica::Replicas;

/// The changed keys, each with its value unless it was deleted.
type Changes = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// A reply, with the mark of its request. After a change, most nodes send the same mark.
#[derive(Default)]
pub(crate) struct LastReply(Mutex<Option<(Option<u64>, pb::DirectoryReply)>>);

/// Serves another node's request for the directory.
pub(crate) async fn serve_directory(
    replicas: &Replicas,
    request: &pb::DirectoryRequest,
) -> Result<pb::DirectoryReply, Error> {
    let no_replica =
        || Error::new(Reason::RangeNotHere, "this node has no replica of the meta range");
    if request.strict {
        let meta = replicas.get(RangeId::META).ok_or_else(no_replica)?;
        meta.strict_read_barrier(CommitTimestamp::ZERO).await?;
    }
    let reply = match replicas.registry.get(RangeId::META) {
        Some(group) => serve_from_replica(replicas, &group, request)?,
        None => serve_from_catalog(&replicas.cluster, request).ok_or_else(no_replica)?,
    };
    let sent = reply.directory.iter().chain(&reply.changes).map(Bytes::len).sum::<usize>();
    if request.len_max.is_some_and(|len_max| sent > len_max as usize) {
        return Ok(pb::DirectoryReply { version: reply.version, ..Default::default() });
    }
    replicas.host.metrics.directory_sent_bytes.inc_by(sent as u64);
    Ok(reply)
}

fn serve_from_replica(
    replicas: &Replicas,
    group: &Group,
    request: &pb::DirectoryRequest,
) -> Result<pb::DirectoryReply, Error> {
    let applied = group.applied_position().0.index;
    if applied <= request.version {
        return Ok(pb::DirectoryReply { version: applied, ..Default::default() });
    }
    let mut last = replicas.served_directory.0.lock();
    if let Some((mark, reply)) = &*last
        && *mark == request.changes_after
        && reply.version >= applied
    {
        return Ok(reply.clone());
    }
    let membership = replicas.cluster.membership().ok_or_else(|| {
        Error::new(Reason::NotInitialized, "this node has not joined a cluster yet")
    })?;
    let snapshot = replicas.host.engine.snapshot();
    let version = group.applied_in(&*snapshot).map_err(internal)?.index;
    let reply = read_reply(&*snapshot, &membership.meta, request.changes_after.map(Timestamp))?;
    let reply = pb::DirectoryReply { version, ..reply };
    *last = Some((request.changes_after, reply.clone()));
    Ok(reply)
}

/// The changes after a mark, or else all rows.
fn read_reply(
    snapshot: &dyn View,
    meta: &RangeRecord,
    after: Option<Timestamp>,
) -> Result<pb::DirectoryReply, Error> {
    let reader = Reader::new(RangeId::META, snapshot).map_err(internal)?;
    let mark = reader.meta().last_commit_ts.time;
    let mut reply = pb::DirectoryReply { mark: Some(mark.0), ..Default::default() };
    // A deletion after the mark must still have its tombstone.
    match after.filter(|after| (reader.meta().gc_commit_ts.time..=mark).contains(after)) {
        Some(after) => reply.changes = Some(encode(&read_changes(&reader, after)?)),
        None => {
            reply.directory =
                Some(encode(&WireRows { meta: meta.encode(), rows: read_rows(snapshot)? }))
        }
    }
    Ok(reply)
}

fn read_changes(reader: &Reader<'_>, after: Timestamp) -> Result<Changes, Error> {
    let mut page = ChangePage::default();
    reader
        .changed_since(&KeySpan::all(), Since::After(after), &mut page, usize::MAX)
        .map_err(internal)?;
    assert!(page.resets.is_empty() && page.scanned == [KeySpan::all()], "the page has all changes");
    let changes = page.changes.iter().map(|change| match &change.content {
        Content::Plain(value) => (change.key.as_bytes().to_vec(), Some(value.to_vec())),
        _ => (change.key.as_bytes().to_vec(), None),
    });
    Ok(changes.collect())
}

/// Serves the request from this node's cached copy, for a node that has found no replica of the meta range.
fn serve_from_catalog(
    cluster: &Cluster,
    request: &pb::DirectoryRequest,
) -> Option<pb::DirectoryReply> {
    let directory = cluster.catalog.current();
    let version = directory.version();
    if request.strict || version == 0 {
        return None;
    }
    let is_newer = version > request.version;
    let directory = is_newer.then(|| to_wire(&directory).into());
    Some(pb::DirectoryReply { version, directory, ..Default::default() })
}

/// The rows that this node has received. A directory lacks some, such as the ranges of a keyspace that is being created.
#[derive(Default)]
pub(super) struct Fetched(Option<Rows>);

struct Rows {
    meta: RangeRecord,
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    mark: Option<u64>,
}

impl Fetched {
    /// The mark for the next request. Without one, the reply has all rows.
    pub(super) fn mark(&self) -> Option<u64> {
        self.0.as_ref()?.mark
    }

    /// Applies a reply that is newer than the rows, and returns its directory if it has one. Its request had the
    /// current [mark](Self::mark) or an earlier one. An error discards all rows.
    pub(super) fn update(
        &mut self,
        reply: &pb::DirectoryReply,
        founders: &[NodeRecord],
    ) -> Result<Option<Directory>, Error> {
        let (meta, values) = match (&reply.directory, &reply.changes, self.0.take()) {
            (Some(bytes), ..) => {
                let (meta, rows) = WireRows::decode(bytes)?;
                (meta, rows.into_iter().collect())
            }
            (None, Some(bytes), Some(Rows { meta, mut values, mark: Some(_) })) => {
                for (key, value) in postcard::from_bytes::<Changes>(bytes).map_err(malformed)? {
                    match value {
                        Some(value) => values.insert(key, value),
                        None => values.remove(&key),
                    };
                }
                (meta, values)
            }
            // Without a mark, the rows may lack some from before these changes.
            (None, _, unchanged) => {
                self.0 = unchanged;
                return Ok(None);
            }
        };
        let directory =
            assemble(reply.version, meta.clone(), founders, values.clone().into_iter().collect())?;
        self.0 = Some(Rows { meta, values, mark: reply.mark });
        Ok(Some(directory))
    }
}

fn encode(rows: &impl Serialize) -> Bytes {
    postcard::to_vec(rows).expect("directory rows always serialize").into()
}

fn internal(error: impl ToString) -> Error {
    Error::new(Reason::Internal, error.to_string())
}

fn malformed(error: impl ToString) -> Error {
    Error::new(Reason::Malformed, error.to_string())
}
