//! Waits until a new keyspace serves requests.

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, KeySpan, Level, Reason};
use tokio::time::{Instant, sleep};

use super::Kv;
use crate::host::frames::error_reply;
use crate::host::metrics::CommandLabels;

/// Waits until every range of a keyspace answers a strict read.
pub(crate) async fn wait_until_served(kv: &Kv, name: &str, deadline: Instant) -> Result<(), Error> {
    let known =
        kv.cluster.catalog.wait_for(|directory| directory.keyspace(name, None).ok().cloned());
    let keyspace = tokio::time::timeout_at(deadline, known).await.map_err(|_| {
        Error::new(
            Reason::DeadlineExceeded,
            format!("timed out waiting for keyspace {name:?} to appear on this node"),
        )
    })?;
    let directory = kv.cluster.catalog.current();
    let everything = KeySpan::all();
    let probes = directory.ranges_in(keyspace.id, &everything).map(|range| {
        // The smallest key of the range.
        let key = match range.span.start() {
            [] => Bytes::from_static(&[0]),
            start => Bytes::copy_from_slice(start),
        };
        probe(kv, name.to_string(), key, deadline)
    });
    try_join_all(probes.collect::<Vec<_>>()).await.map(drop)
}

async fn probe(kv: &Kv, keyspace: String, key: Bytes, deadline: Instant) -> Result<(), Error> {
    loop {
        let command = v1::Command {
            keyspace: keyspace.clone(),
            level: Level::Strict.to_wire(),
            timeout_ms: 2_000,
            operation: Some(v1::command::Operation::Get(v1::Get { key: key.clone() })),
            ..v1::Command::default()
        };
        let (started, asked) = (Instant::now(), CommandLabels::of(&command));
        let read = async {
            let (keyspace, request) = kv.parse(&command, started).await?;
            super::router::route_boxed(kv, &command, &request, &keyspace, started).await
        };
        let reply = read.await.unwrap_or_else(|error| error_reply(&error));
        kv.host.metrics.observe_reply(asked, &reply, started.elapsed());
        let error = match reply.result {
            Some(v1::reply::Result::Error(error)) => Error::from_wire(error)?,
            _ => return Ok(()),
        };
        if Instant::now() >= deadline {
            return Err(error);
        }
        sleep(Duration::from_millis(50)).await;
    }
}
