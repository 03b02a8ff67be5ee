//! The messages of etcd's transactions.

use bytes::Bytes;
use prost::Message;
use tonic::Status;

use super::{Etcd, PutRequest, RangeReply, RangeRequest};

const TXN: &str = "/etcdserverpb.KV/Txn";
/// The `target` that compares the revision of a key's last change.
const MOD_REVISION: i32 = 2;

#[derive(Clone, PartialEq, Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

/// A test for equality.
#[derive(Clone, PartialEq, Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(int64, optional, tag = "6")]
    revision: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct TxnReply {
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    replies: Vec<ReplyOp>,
}

#[derive(Clone, PartialEq, Message)]
struct ReplyOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeReply>,
}

impl Etcd {
    /// Reads keys in one linearizable request. Returns the value and the revision of each, which are empty and 0 if
    /// the key does not exist.
    pub(crate) async fn get_many(&self, keys: &[String]) -> Result<Vec<(Bytes, i64)>, Status> {
        let read = |key: &String| RequestOp {
            range: Some(RangeRequest { key: key.clone().into(), ..Default::default() }),
            put: None,
        };
        let request = TxnRequest { compare: Vec::new(), success: keys.iter().map(read).collect() };
        let reply: TxnReply = self.call(TXN, request).await?;
        let rows = reply.replies.into_iter().map(|reply| reply.range?.rows.pop());
        Ok(rows.map(Option::unwrap_or_default).map(|row| (row.value, row.revision)).collect())
    }

    /// Writes keys atomically if the keys in `unchanged` still have these revisions. Returns whether it did.
    pub(crate) async fn commit(
        &self,
        unchanged: Vec<(String, i64)>,
        puts: Vec<(String, String)>,
    ) -> Result<bool, Status> {
        let compare = unchanged.into_iter().map(|(key, revision)| Compare {
            target: MOD_REVISION,
            key: key.into(),
            revision: Some(revision),
        });
        let success = puts.into_iter().map(|(key, value)| RequestOp {
            range: None,
            put: Some(PutRequest { key: key.into(), value: value.into() }),
        });
        let request = TxnRequest { compare: compare.collect(), success: success.collect() };
        self.call(TXN, request).await.map(|reply: TxnReply| reply.succeeded)
    }
}
