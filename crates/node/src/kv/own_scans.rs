//! Scans that the node makes for its own tasks.

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, Key, KeySpan, Level, Reason};
use tokio::time::Instant;

use super::Kv;
use super::router::route_boxed;

/// A scan of these keys, without a limit.
pub(super) fn rows_of(keys: &KeySpan) -> v1::Scan {
    let (start, end) =
        (Bytes::copy_from_slice(keys.start()), keys.end().map(Bytes::copy_from_slice));
    v1::Scan { start, end, ..v1::Scan::default() }
}

/// Reads one page.
pub(super) async fn scan(
    kv: &Kv,
    keyspace: &str,
    level: Level,
    scan: v1::Scan,
) -> Result<v1::ScanResult, Error> {
    let command = v1::Command {
        keyspace: keyspace.into(),
        level: level.to_wire(),
        operation: Some(v1::command::Operation::Scan(scan)),
        ..v1::Command::default()
    };
    let started = Instant::now();
    let (keyspace, request) = kv.parse(&command, started).await?;
    match route_boxed(kv, &command, &request, &keyspace, started).await?.result {
        Some(v1::reply::Result::Scan(page)) => Ok(page),
        Some(v1::reply::Result::Error(error)) => Err(Error::from_wire(error)?),
        _ => Err(Error::new(Reason::Internal, "unexpected reply type for a scan")),
    }
}

/// The first of some keys that exists, by strict reads.
pub(crate) async fn first_existing(
    kv: &Kv,
    keyspace: &str,
    keys: &KeySpan,
) -> Result<Option<Key>, Error> {
    let Some(row) = first_row(kv, keyspace, keys).await? else { return Ok(None) };
    Ok(Some(Key::new(&row.key)?))
}

/// The row of that key, without its value.
pub(crate) async fn first_row(
    kv: &Kv,
    keyspace: &str,
    keys: &KeySpan,
) -> Result<Option<v1::Row>, Error> {
    let mut rest = v1::Scan { limit: 1, keys_only: true, ..rows_of(keys) };
    loop {
        let page = Box::pin(scan(kv, keyspace, Level::Strict, rest.clone())).await?;
        match (page.rows.into_iter().next(), page.resume) {
            (Some(row), _) => return Ok(Some(row)),
            (None, Some(resume)) => rest.start = resume,
            (None, None) => return Ok(None),
        }
    }
}
