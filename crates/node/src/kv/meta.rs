//! Reads and writes the records of the meta range.
//!
//! Every call is a strict request through the router, so it works on any node. A write carries an operation id and
//! takes effect at most once, however often it is retried.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_directory::{
    Counter, Directory, KeyspaceRecord, NodeRecord, RangeRecord, Role, User, key,
};
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::pb::v1::compare_and_set::Expected;
use latitude_rpc::pb::v1::{self, reply};
use latitude_types::{Error, Key, KeyspaceId, OperationKind, Outcome, Reason};
use tokio::time::{Instant, sleep};

use super::Kv;
use crate::cluster::Cluster;
use crate::cluster::catalog::meta_keyspace;
use crate::cluster::startup::StartupPhase;
use crate::kv::router::{id_to_wire, parse, route_boxed};
use crate::kv::write_ids::OwnId;
use crate::kv::{lookup, quorum};
use crate::replica::Replicas;

/// The timeout of a write whose caller gives no deadline.
pub(crate) const WRITE_WITHIN: Duration = Duration::from_secs(10);
/// The pause between two attempts to refresh the directory.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A record that is stored as its own encoding. A range's row also depends on the directory: see [`replace_range`].
pub(crate) trait Record {
    fn key(&self) -> Key;
    fn row(&self) -> Vec<u8>;
}

impl Record for NodeRecord {
    fn key(&self) -> Key {
        key::node(self.id)
    }

    fn row(&self) -> Vec<u8> {
        self.encode()
    }
}

impl Record for KeyspaceRecord {
    fn key(&self) -> Key {
        key::keyspace(&self.name)
    }

    fn row(&self) -> Vec<u8> {
        self.encode()
    }
}

impl Record for User {
    fn key(&self) -> Key {
        key::user(&self.name)
    }

    fn row(&self) -> Vec<u8> {
        self.encode()
    }
}

impl Record for Role {
    fn key(&self) -> Key {
        key::role(&self.name)
    }

    fn row(&self) -> Vec<u8> {
        self.encode()
    }
}

/// Writes a record unless its key exists. Returns whether it was written.
pub(crate) async fn insert(
    kv: &Kv,
    record: &impl Record,
    deadline: Instant,
) -> Result<bool, Error> {
    compare_and_set(kv, &record.key(), None, record.row(), deadline).await
}

/// Writes the first record of a range unless it has one. Returns whether it was written.
pub(crate) async fn insert_range(
    kv: &Kv,
    record: &RangeRecord,
    deadline: Instant,
) -> Result<bool, Error> {
    compare_and_set(kv, &key::range(record.id), None, record.encode(), deadline).await
}

/// Writes `record` in place of `known`. Fails if the stored record is a different one.
pub(crate) async fn replace<R: Record>(
    kv: &Kv,
    known: Option<&R>,
    record: &R,
) -> Result<(), Error> {
    replace_row(kv, &record.key(), known.map(R::row), record.row()).await
}

/// Like [`replace`], for a range.
pub(crate) async fn replace_range(
    kv: &Kv,
    known: &RangeRecord,
    record: &RangeRecord,
) -> Result<(), Error> {
    let directory = kv.cluster.catalog.current();
    replace_row(kv, &key::range(known.id), directory.stored(known), directory.row_of(record)).await
}

/// Like [`replace`], for any row.
pub(crate) async fn replace_row(
    kv: &Kv,
    key: &Key,
    expected: Option<Vec<u8>>,
    row: Vec<u8>,
) -> Result<(), Error> {
    let is_written = compare_and_set(kv, key, expected, row, Instant::now() + WRITE_WITHIN).await?;
    kv.cluster.catalog.request_refresh();
    match is_written {
        true => Ok(()),
        false => Err(Error::new(
            Reason::RangeMoved,
            format!("{key:?} was changed concurrently in the meta range: try again"),
        )),
    }
}

/// Reserves `count` consecutive ids that are never used again. Returns the first.
pub(crate) async fn allocate(
    kv: &Kv,
    counter: Counter,
    count: u64,
    deadline: Instant,
) -> Result<u64, Error> {
    let key = key::next(counter);
    loop {
        let Some(next) = get_number(kv, &key, deadline).await? else {
            // The founder writes the counters almost last.
            if Instant::now() >= deadline {
                return Err(StartupPhase::Founding.error());
            }
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        if compare_and_set(kv, &key, Some(number_row(next)), number_row(next + count), deadline)
            .await?
        {
            return Ok(next);
        }
    }
}

/// Reads a row that holds a number.
pub(crate) async fn get_number(
    kv: &Kv,
    key: &Key,
    deadline: Instant,
) -> Result<Option<u64>, Error> {
    let Some(row) = get(kv, key, deadline).await? else { return Ok(None) };
    let number = std::str::from_utf8(&row).ok().and_then(|text| text.parse().ok());
    let damaged =
        || Error::new(Reason::Internal, format!("{key:?} in the meta range is not a number"));
    number.map(Some).ok_or_else(damaged)
}

/// Writes a number unless its key exists. Returns whether it was written.
pub(crate) async fn insert_number(
    kv: &Kv,
    key: &Key,
    number: u64,
    deadline: Instant,
) -> Result<bool, Error> {
    compare_and_set(kv, key, None, number_row(number), deadline).await
}

fn number_row(number: u64) -> Vec<u8> {
    number.to_string().into_bytes()
}

/// Reads a row.
pub(crate) async fn get(kv: &Kv, key: &Key, deadline: Instant) -> Result<Option<Bytes>, Error> {
    match execute(kv, Operation::Get(v1::Get { key: wire_key(key) }), deadline).await? {
        Some(reply::Result::Get(found)) => Ok(found.value),
        _ => Err(unexpected_reply()),
    }
}

/// Writes a row unconditionally.
pub(crate) async fn put(kv: &Kv, key: &Key, value: Bytes) -> Result<(), Error> {
    let put = v1::Put { key: wire_key(key), value, ..v1::Put::default() };
    execute(kv, Operation::Put(put), Instant::now() + WRITE_WITHIN).await?;
    kv.cluster.catalog.request_refresh();
    Ok(())
}

/// Deletes a row.
pub(crate) async fn delete(kv: &Kv, key: &Key) -> Result<(), Error> {
    delete_by(kv, key, Instant::now() + WRITE_WITHIN).await?;
    kv.cluster.catalog.request_refresh();
    Ok(())
}

/// Deletes one of many rows, with their common deadline.
pub(crate) async fn delete_by(kv: &Kv, key: &Key, deadline: Instant) -> Result<(), Error> {
    let delete = v1::Delete { key: wire_key(key), ..v1::Delete::default() };
    execute(kv, Operation::Delete(delete), deadline).await.map(drop)
}

/// Writes a row if the stored one is `expected`, where `None` means absent. Returns whether it was written.
pub(crate) async fn compare_and_set(
    kv: &Kv,
    key: &Key,
    expected: Option<Vec<u8>>,
    row: Vec<u8>,
    deadline: Instant,
) -> Result<bool, Error> {
    set_if(kv, key, expected, Some(row), deadline).await
}

/// The key of a row and its expected value, where `None` means absent.
pub(crate) type Condition = (Key, Option<Vec<u8>>);

/// Writes several rows at once, if all conditions hold. Returns whether they were written. A leader of release 0.6 rejects it.
pub(crate) async fn transact(
    kv: &Kv,
    conditions: Vec<Condition>,
    writes: Vec<(Key, Vec<u8>)>,
    deadline: Instant,
) -> Result<bool, Error> {
    let condition = |(key, row): Condition| v1::Condition {
        key: wire_key(&key),
        expected: Some(row.map_or(v1::condition::Expected::Exists(false), |row| {
            v1::condition::Expected::Value(row.into())
        })),
    };
    let write = |(key, row): (Key, Vec<u8>)| {
        let put = v1::Put { key: wire_key(&key), value: row.into(), ..v1::Put::default() };
        v1::TransactWrite { ttl_ms: None, operation: Some(v1::transact_write::Operation::Put(put)) }
    };
    let operation = Operation::Transact(v1::Transact {
        conditions: conditions.into_iter().map(condition).collect(),
        writes: writes.into_iter().map(write).collect(),
    });
    let result = execute(kv, operation, deadline).await?;
    kv.cluster.catalog.request_refresh();
    match result {
        Some(reply::Result::Transact(result)) => Ok(result.applied),
        _ => Err(unexpected_reply()),
    }
}

/// Deletes a record unless it has changed.
pub(crate) async fn delete_unchanged(
    kv: &Kv,
    record: &impl Record,
    deadline: Instant,
) -> Result<(), Error> {
    set_if(kv, &record.key(), Some(record.row()), None, deadline).await.map(drop)
}

async fn set_if(
    kv: &Kv,
    key: &Key,
    expected: Option<Vec<u8>>,
    row: Option<Vec<u8>>,
    deadline: Instant,
) -> Result<bool, Error> {
    let operation = Operation::CompareAndSet(v1::CompareAndSet {
        key: wire_key(key),
        expected: Some(expected.map_or(Expected::Absent(true), |row| Expected::Value(row.into()))),
        new_value: row.map(Bytes::from),
    });
    match execute(kv, operation, deadline).await? {
        Some(reply::Result::CompareAndSet(result)) => Ok(result.applied),
        _ => Err(unexpected_reply()),
    }
}

/// The directory after a linearizable refresh. Waits for an election until `deadline`, and at least [`WRITE_WITHIN`].
pub(crate) async fn newest(
    replicas: &Replicas,
    deadline: Instant,
) -> Result<Arc<Directory>, Error> {
    refresh(replicas, deadline, |_| Ok(())).await
}

/// Like [`newest`], but stops waiting as soon as [`quorum::check_meta`] fails.
pub(crate) async fn newest_with_quorum(replicas: &Replicas) -> Result<Arc<Directory>, Error> {
    refresh(replicas, Instant::now(), quorum::check_meta).await
}

/// Fails with an error that clients retry, until the founder has written its last record. Before that, the directory may
/// lack the cluster's feature level.
pub(crate) fn check_founded(directory: &Directory) -> Result<(), Error> {
    directory.keyspace(lookup::DEFAULT, None).map(drop).map_err(|_| StartupPhase::Founding.error())
}

async fn refresh(
    replicas: &Replicas,
    deadline: Instant,
    may_retry: fn(&Cluster) -> Result<(), Error>,
) -> Result<Arc<Directory>, Error> {
    let give_up = deadline.max(Instant::now() + WRITE_WITHIN);
    while !replicas.refresh_catalog().await {
        may_retry(&replicas.cluster)?;
        if Instant::now() >= give_up {
            let message = "cannot read the latest directory: too many nodes are unreachable";
            return Err(Error::new(Reason::Unreachable, message));
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(replicas.cluster.catalog.current())
}

fn wire_key(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

fn unexpected_reply() -> Error {
    Error::new(Reason::Internal, "unexpected reply type from the meta range")
}

async fn execute(
    kv: &Kv,
    operation: Operation,
    deadline: Instant,
) -> Result<Option<reply::Result>, Error> {
    let left = deadline.saturating_duration_since(Instant::now());
    let own_id = OwnId::make(kv, OperationKind::Log).await?;
    let command = v1::Command {
        // A node that receives the forwarded command recognizes the meta range by this id.
        keyspace_id: KeyspaceId::META.0,
        operation: Some(operation),
        timeout_ms: (left.as_millis() as u32).max(1),
        id: Some(id_to_wire(&own_id.id)),
        ..v1::Command::default()
    };
    Ok(execute_on_meta(kv, command).await?.result)
}

/// Executes a command on the meta range, on this node or another. Retries until the deadline.
pub(crate) async fn execute_on_meta(kv: &Kv, command: v1::Command) -> Result<v1::Reply, Error> {
    let keyspace = meta_keyspace();
    let started = Instant::now();
    let request = parse(&kv.cluster, command.clone(), &keyspace, started)?;
    let mut unknown = false;
    loop {
        let result = route_boxed(kv, &command, &request, &keyspace, started).await;
        let error = match result {
            Ok(v1::Reply { result: Some(reply::Result::Error(wire)), .. }) => {
                Error::from_wire(wire)?
            }
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        // Every attempt has the same id, so a retry is always safe. An earlier attempt may have taken effect,
        // though.
        unknown |= error.may_have_applied();
        if !error.is_retryable() || Instant::now() >= request.deadline || request.no_forward {
            return Err(with_unknown_outcome(error, unknown));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Marks the outcome as unknown if an earlier attempt may have taken effect.
pub(super) fn with_unknown_outcome(error: Error, unknown: bool) -> Error {
    if unknown { Error { outcome: Outcome::Unknown, ..error } } else { error }
}
