//! The messages between the replicas of a range that concern its folds.
//!
//! A body has the origin timestamps to fold. From feature level 10 on, it may instead have empty ones and a [`Call`].

use std::time::Duration;

use bytes::Bytes;
use latitude_range::PostcardError;
use latitude_types::{Error, KeyspaceId, NodeId, OriginTimestamps, RangeId, Reason};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Streams;
use crate::cluster::peers::Peers;
use crate::replica::Replicas;

/// How long a leader keeps the request for a fold that it cannot propose.
const FOLD_TIMEOUT: Duration = Duration::from_millis(800);

/// The order of fields and variants is part of the encoding.
#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    /// Returns the watermark of an origin in the range with this key.
    Held { keyspace: KeyspaceId, key: Vec<u8>, origin: NodeId },
    /// See [`Streams::postpone_folds`].
    Postpone(u64),
    /// See [`Streams::resume_folds`].
    Resume(u64),
}

/// Makes a range's leader fold some local writes at once. Resolves when it has proposed that.
pub(crate) async fn fold(
    peers: &Peers,
    leader: NodeId,
    range: RangeId,
    up_to: &OriginTimestamps,
) -> Result<(), Error> {
    exchange(peers, leader, range, encode(up_to)).await
}

/// Sends a call to another node.
pub(crate) async fn send<T: DeserializeOwned>(
    peers: &Peers,
    node: NodeId,
    range: RangeId,
    call: &Call,
) -> Result<T, Error> {
    exchange(peers, node, range, encode(&(OriginTimestamps::default(), call))).await
}

/// Serves a message from another node.
pub(crate) async fn on_message(
    streams: &Streams,
    replicas: &Replicas,
    range: RangeId,
    body: &[u8],
) -> Result<Bytes, Error> {
    let (up_to, call) = postcard::take_from_bytes(body).map_err(malformed)?;
    if !call.is_empty() {
        let call = postcard::from_bytes(call).map_err(malformed)?;
        return Ok(serve(streams, replicas, range, &call).await);
    }
    let late = |_| Error::new(Reason::NotFolded, "the local writes have not reached the leader");
    timeout(FOLD_TIMEOUT, streams.propose_fold(range, up_to)).await.map_err(late)??;
    Ok(Bytes::new())
}

/// Serves a call from any node, and returns the encoded response.
pub(crate) async fn serve(
    streams: &Streams,
    replicas: &Replicas,
    range: RangeId,
    call: &Call,
) -> Bytes {
    match call {
        Call::Held { keyspace, key, origin } => {
            return encode(&streams.held_at(*keyspace, key, *origin));
        }
        Call::Postpone(call) => {
            if let Some(handle) = replicas.get(range).filter(|handle| handle.leads()) {
                streams.postpone_folds(&handle, *call).await;
            }
        }
        Call::Resume(call) => streams.resume_folds(range, *call),
    }
    Bytes::new()
}

async fn exchange<T: DeserializeOwned>(
    peers: &Peers,
    node: NodeId,
    range: RangeId,
    body: Bytes,
) -> Result<T, Error> {
    let response = peers.fold(node, range, body).await;
    let response = response.map_err(|error| Error::new(Reason::Unreachable, error.0))?;
    postcard::from_bytes(&response).map_err(malformed)
}

fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_vec(message).expect("our messages serialize").into()
}

fn malformed(error: PostcardError) -> Error {
    Error::new(Reason::Malformed, format!("a node has sent an invalid message on folds: {error}"))
}
