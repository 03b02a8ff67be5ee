//! Reads and writes the records of the meta range.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_directory::{Counter, Directory, NodeRecord, RangeRecord, key as directory_key};
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Key, KeyspaceId, OperationKind, Outcome, Reason};
use tokio::time::{Instant, sleep};

use super::Kv;
use crate::cluster::catalog::meta_keyspace;
use crate::cluster::startup::StartupPhase;
use crate::kv::router::{id_to_wire, parse, route};
use crate::kv::write_ids::OwnId;
use crate::replica::Replicas;

/// How long a record may take to be written.
pub(crate) const WRITE_WITHIN: Duration = Duration::from_secs(10);

/// Between two attempts to learn the newest directory.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// Reads a row of the meta range, strictly.
pub(crate) async fn get(kv: &Kv, key: &Key, deadline: Instant) -> Result<Option<Bytes>, Error> {
    let get = v1::command::Operation::Get(v1::Get { key: Bytes::copy_from_slice(key.as_bytes()) });
    match execute_meta(kv, get, deadline).await?.result {
        Some(v1::reply::Result::Get(found)) => Ok(found.value),
        _ => Err(Error::new(Reason::Internal, "the meta range answered something else")),
    }
}

/// Writes a row of the meta range.
pub(crate) async fn put(kv: &Kv, key: &Key, value: Bytes) -> Result<(), Error> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let put = v1::command::Operation::Put(v1::Put { key, value, ..v1::Put::default() });
    execute_meta(kv, put, Instant::now() + WRITE_WITHIN).await?;
    kv.cluster.catalog.is_behind();
    Ok(())
}

/// Removes a row of the meta range.
pub(crate) async fn delete(kv: &Kv, key: &Key) -> Result<(), Error> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let delete = v1::command::Operation::Delete(v1::Delete { key, ..v1::Delete::default() });
    execute_meta(kv, delete, Instant::now() + WRITE_WITHIN).await?;
    kv.cluster.catalog.is_behind();
    Ok(())
}

/// Replaces a row of the meta range, if it is what is expected.
pub(crate) async fn swap(
    kv: &Kv,
    key: &Key,
    expected: Option<Vec<u8>>,
    value: Vec<u8>,
) -> Result<(), Error> {
    let expected = match expected {
        Some(value) => v1::compare_and_set::Expected::Value(value.into()),
        None => v1::compare_and_set::Expected::Absent(true),
    };
    let swap = v1::command::Operation::CompareAndSet(v1::CompareAndSet {
        key: Bytes::copy_from_slice(key.as_bytes()),
        expected: Some(expected),
        new_value: Some(value.into()),
    });
    let deadline = Instant::now() + WRITE_WITHIN;
    let result = execute_meta(kv, swap, deadline).await?.result;
    kv.cluster.catalog.is_behind();
    match result {
        Some(v1::reply::Result::CompareAndSet(result)) if result.applied => Ok(()),
        _ => {
            let message = format!("{key:?} has changed in the meta range: try again");
            Err(Error::new(Reason::RangeMoved, message))
        }
    }
}

/// Puts a record in place of the one that is known.
pub(crate) async fn write_record(
    kv: &Kv,
    known: &RangeRecord,
    record: &RangeRecord,
) -> Result<(), Error> {
    let directory = kv.cluster.catalog.current();
    swap(kv, &directory_key::range(known.id), directory.stored(known), directory.row_of(record))
        .await
}

/// The same for a node's record.
pub(crate) async fn write_node(
    kv: &Kv,
    known: &NodeRecord,
    record: &NodeRecord,
) -> Result<(), Error> {
    swap(kv, &directory_key::node(known.id), Some(known.encode()), record.encode()).await
}

/// The directory as it is now. While the meta range changes its leader it is waited for.
pub(crate) async fn newest(
    replicas: &Replicas,
    deadline: Instant,
) -> Result<Arc<Directory>, Error> {
    let give_up = deadline.max(Instant::now() + WRITE_WITHIN);
    while !replicas.refresh_catalog().await {
        if Instant::now() >= give_up {
            let message = "the newest directory is not known here: too few nodes answer";
            return Err(Error::new(Reason::Unreachable, message));
        }
        sleep(LOOK_AGAIN).await;
    }
    Ok(replicas.cluster.catalog.current())
}

/// Writes a record of the meta range unless there is one; `true`: it was written.
pub(crate) async fn put_if_absent(
    kv: &Kv,
    key: Key,
    value: Vec<u8>,
    deadline: Instant,
) -> Result<bool, Error> {
    let operation = v1::command::Operation::CompareAndSet(v1::CompareAndSet {
        key: Bytes::copy_from_slice(key.as_bytes()),
        expected: Some(v1::compare_and_set::Expected::Absent(true)),
        new_value: Some(value.into()),
    });
    match execute_meta(kv, operation, deadline).await?.result {
        Some(v1::reply::Result::CompareAndSet(result)) => Ok(result.applied),
        _ => Err(Error::new(Reason::Internal, "the meta range answered something else")),
    }
}

/// Takes `count` numbers that were never used and never will be again; returns the first.
pub(crate) async fn allocate(
    kv: &Kv,
    counter: Counter,
    count: u64,
    deadline: Instant,
) -> Result<u64, Error> {
    let internal = |message: &str| Error::new(Reason::Internal, message);
    let key = Bytes::copy_from_slice(directory_key::next(counter).as_bytes());
    loop {
        let get = v1::command::Operation::Get(v1::Get { key: key.clone() });
        let Some(v1::reply::Result::Get(found)) = execute_meta(kv, get, deadline).await?.result
        else {
            return Err(internal("the meta range answered something else"));
        };
        let Some(value) = found.value else {
            // The counters are among the last that a founding writes.
            if Instant::now() >= deadline {
                return Err(StartupPhase::Founding.error());
            }
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        let next = std::str::from_utf8(&value).ok().and_then(|text| text.parse::<u64>().ok());
        let next = next.ok_or_else(|| internal("a counter of the meta range is no number"))?;
        let swap = v1::command::Operation::CompareAndSet(v1::CompareAndSet {
            key: key.clone(),
            expected: Some(v1::compare_and_set::Expected::Value(value)),
            new_value: Some((next + count).to_string().into_bytes().into()),
        });
        match execute_meta(kv, swap, deadline).await?.result {
            Some(v1::reply::Result::CompareAndSet(result)) if result.applied => return Ok(next),
            // Another request took some at the same time.
            Some(v1::reply::Result::CompareAndSet(_)) => {}
            _ => return Err(internal("the meta range answered something else")),
        }
    }
}

/// A command of this node's own, on the meta range.
pub(crate) async fn execute_meta(
    kv: &Kv,
    operation: v1::command::Operation,
    deadline: Instant,
) -> Result<v1::Reply, Error> {
    let left = deadline.saturating_duration_since(Instant::now());
    let own_id = OwnId::make(kv, OperationKind::Log).await?;
    let command = v1::Command {
        // How the node it is passed on to knows that the meta range is meant.
        keyspace_id: KeyspaceId::META.0,
        operation: Some(operation),
        timeout_ms: (left.as_millis() as u32).max(1),
        id: Some(id_to_wire(&own_id.id)),
        ..v1::Command::default()
    };
    execute_on_meta(kv, command).await
}

/// Does what a command says on the meta range, here or at another node.
pub(crate) async fn execute_on_meta(kv: &Kv, command: v1::Command) -> Result<v1::Reply, Error> {
    let keyspace = meta_keyspace();
    let started = Instant::now();
    let request = parse(&kv.cluster, command.clone(), &keyspace, started)?;
    let mut unknown = false;
    loop {
        let result = route(kv, &command, &request, &keyspace, started).await;
        let error = match result {
            Ok(v1::Reply { result: Some(v1::reply::Result::Error(wire)), .. }) => {
                Error::from_wire(wire)?
            }
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        // The id is the same each time, so it may be sent again after any outcome of an earlier attempt; but that one
        // may have happened.
        unknown |= error.may_have_applied();
        if !error.is_retryable() || Instant::now() >= request.deadline || request.no_forward {
            return Err(after_passes(error, unknown));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// The error of a command that was passed on: an earlier node may have done what the last one refused.
fn after_passes(error: Error, unknown: bool) -> Error {
    if unknown { Error { outcome: Outcome::Unknown, ..error } } else { error }
}
