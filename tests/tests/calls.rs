//! Bare gRPC calls for locks, watches and several keys, shared by the tests of this program.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use latitude_client::{Error, Reason};
use latitude_rpc::error_from_status;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::raw::{self, http};
use latitude_tests::single::Single;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::Channel;

pub(crate) type Node = LatitudeClient<Channel>;

/// Longer than any test.
pub(crate) const LOCK_TTL_MS: u64 = 3_600_000;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn get_many(keys: &[&str]) -> Operation {
    Operation::GetMany(v1::GetMany { keys: keys.iter().copied().map(bytes).collect() })
}

/// A transaction that puts some keys if others are absent.
pub(crate) fn transact(absent: &[&str], written: &[&str]) -> Operation {
    let expected = Some(v1::condition::Expected::Exists(false));
    let condition = |key: &&str| v1::Condition { key: bytes(key), expected: expected.clone() };
    let write = |key: &&str| {
        let put = v1::Put { key: bytes(key), value: "v".into(), ..v1::Put::default() };
        v1::TransactWrite { ttl_ms: None, operation: Some(v1::transact_write::Operation::Put(put)) }
    };
    Operation::Transact(v1::Transact {
        conditions: absent.iter().map(condition).collect(),
        writes: written.iter().map(write).collect(),
    })
}

/// A transaction on the condition that a span of the keyspace `default` was never written.
pub(crate) fn check_span(start: &str, end: &str) -> Operation {
    let keyspace_id = latitude_types::KeyspaceId::DEFAULT.0;
    let mark = v1::SpanMark { start: bytes(start), end: Some(bytes(end)), mark: 0, keyspace_id };
    let expected = Some(v1::condition::Expected::Span(mark));
    let condition = Some(v1::Condition { key: Bytes::new(), expected });
    let conditions = vec![v1::CommitCondition { condition, ..Default::default() }];
    Operation::Commit(v1::Commit { conditions, writes: Vec::new() })
}

pub(crate) fn lock(key: &str, ttl_ms: u64) -> Operation {
    Operation::Lock(v1::Lock { key: bytes(key), value: Bytes::new(), ttl_ms })
}

pub(crate) fn renew(key: &str, fence: u64) -> Operation {
    Operation::RenewLock(v1::RenewLock { key: bytes(key), fence, ttl_ms: LOCK_TTL_MS })
}

pub(crate) fn unlock(key: &str, fence: u64) -> Operation {
    Operation::Unlock(v1::Unlock { key: bytes(key), fence })
}

/// Sends a strict command once.
pub(crate) async fn execute(
    node: &Node,
    keyspace: &str,
    operation: Operation,
) -> Result<v1::Reply, Error> {
    let reply = node.clone().execute(raw::command(keyspace, operation)).await;
    reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
}

/// Sends an operation on a lock in the default keyspace for locks.
pub(crate) async fn on_lock(node: &Node, operation: Operation) -> Result<v1::LockResult> {
    match execute(node, "", operation).await?.result {
        Some(v1::reply::Result::Lock(result)) => Ok(result),
        other => anyhow::bail!("{other:?} is not the result of a lock"),
    }
}

/// Checks that a call failed for this reason, with an explanation and without an effect.
pub(crate) fn ensure_refused<T>(
    what: &str,
    result: Result<T, Error>,
    reason: Reason,
) -> Result<()> {
    let error = result.err().with_context(|| format!("{what} was served"))?;
    ensure!(error.reason == reason && !error.may_have_applied(), "{what}: {error:?}");
    ensure!(error.message.split_whitespace().count() >= 4, "{what} has no explanation: {error:?}");
    Ok(())
}

/// A request to watch the keys from `start` to `end` of the default keyspace.
pub(crate) fn span(start: &str, end: &str) -> v1::WatchRequest {
    v1::WatchRequest { start: bytes(start), end: Some(bytes(end)), ..v1::WatchRequest::default() }
}

/// One `Watch` call.
pub(crate) struct Watch {
    frames: Streaming<v1::WatchFrame>,
    pub(crate) position: Vec<u8>,
}

impl Watch {
    pub(crate) async fn open(node: &Node, request: v1::WatchRequest) -> Result<Self, Error> {
        let position = request.position.to_vec();
        let opened = node.clone().watch(request).await;
        let frames = opened.map_err(|status| error_from_status(&status))?.into_inner();
        Ok(Self { frames, position })
    }

    /// Opens a watch, and waits until it reports later writes.
    pub(crate) async fn established(node: &Node, request: v1::WatchRequest) -> Result<Self> {
        let mut watch = Self::open(node, request).await?;
        watch.until(|frame| frame.caught_up).await?;
        Ok(watch)
    }

    /// The next frame. A watch never ends without an error.
    pub(crate) async fn next(&mut self) -> Result<v1::WatchFrame, Error> {
        let frame = self.frames.message().await.map_err(|status| error_from_status(&status))?;
        let frame = frame.ok_or_else(|| Error::new(Reason::Internal, "the watch has ended"))?;
        if !frame.position_continues {
            self.position.clear();
        }
        self.position.extend(&frame.position);
        Ok(frame)
    }

    /// Skips frames until one is wanted.
    pub(crate) async fn until(
        &mut self,
        is_wanted: impl Fn(&v1::WatchFrame) -> bool,
    ) -> Result<v1::WatchFrame> {
        let wanted = async {
            loop {
                let frame = self.next().await?;
                if is_wanted(&frame) {
                    return Ok(frame);
                }
            }
        };
        timeout(TIMEOUT, wanted).await.context("the frame does not arrive")?
    }

    /// Waits for the error that ends the watch. Fails if an event arrives before it.
    pub(crate) async fn end(mut self) -> Result<Error> {
        match self.until(|frame| !frame.events.is_empty()).await {
            Ok(frame) => anyhow::bail!("the watch goes on: {frame:?}"),
            Err(error) => error.downcast(),
        }
    }
}

/// The value of a series at `/metrics`.
pub(crate) async fn metric(node: &Single, series: &str) -> Result<u64> {
    let (_, text) = http(node.address(), "/metrics").await?;
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("there is no {series}"))?.parse()?)
}
