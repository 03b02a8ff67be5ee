//! The messages of etcd's watch, lease and lock services.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use prost::Message;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::{Etcd, Row};

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<CreateWatch>,
}

#[derive(Clone, PartialEq, Message)]
struct CreateWatch {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    end: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct WatchReply {
    #[prost(bool, tag = "4")]
    canceled: bool,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    row: Option<Row>,
}

#[derive(Clone, PartialEq, Message)]
struct GrantRequest {
    #[prost(int64, tag = "1")]
    ttl_seconds: i64,
}

#[derive(Clone, PartialEq, Message)]
struct GrantReply {
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LockReply {
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct UnlockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

/// A stream with one watch.
#[derive(Debug)]
pub(crate) struct EtcdWatch(Streaming<WatchReply>);

impl EtcdWatch {
    /// Returns the values of the events in the next reply.
    pub(crate) async fn next(&mut self) -> Result<Vec<Bytes>, Status> {
        let reply = self.0.message().await?.filter(|reply| !reply.canceled);
        let reply = reply.ok_or_else(|| Status::aborted("etcd ended the watch"))?;
        Ok(reply.events.into_iter().filter_map(|event| Some(event.row?.value)).collect())
    }
}

impl Etcd {
    /// Watches the keys from `key` to `end`. Returns once the watch is established.
    pub(crate) async fn watch(&self, key: Bytes, end: Bytes) -> Result<EtcdWatch, Status> {
        let create = WatchRequest { create: Some(CreateWatch { key, end }) };
        let requests = Request::new(stream::iter([create]).chain(stream::pending()));
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let replies = self.ready().await?.streaming(requests, path, ProstCodec::default()).await?;
        let mut watch = EtcdWatch(replies.into_inner());
        // The first reply confirms the creation, and has no events.
        watch.next().await?;
        Ok(watch)
    }

    /// Returns the id of a new lease.
    pub(crate) async fn grant_lease(&self, ttl: Duration) -> Result<i64, Status> {
        let request = GrantRequest { ttl_seconds: ttl.as_secs() as i64 };
        self.call("/etcdserverpb.Lease/LeaseGrant", request).await.map(|GrantReply { lease }| lease)
    }

    /// Waits for the lock, and returns the key that releases it.
    pub(crate) async fn lock(&self, name: &str, lease: i64) -> Result<Bytes, Status> {
        let request = LockRequest { name: Bytes::copy_from_slice(name.as_bytes()), lease };
        self.call("/v3lockpb.Lock/Lock", request).await.map(|LockReply { key }| key)
    }

    pub(crate) async fn unlock(&self, key: Bytes) -> Result<(), Status> {
        self.call("/v3lockpb.Lock/Unlock", UnlockRequest { key }).await
    }
}
