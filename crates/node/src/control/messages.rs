//! The messages that the control tasks of different nodes exchange, and their receiver.
//!
//! The order of fields and variants is part of the encoding.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_range::{KeepChanges, PostcardError};
use latitude_types::{Error, Key, NodeId, RangeId, Reason, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::merge::{Attempt, abandon, confirm, drive};
use super::{kept_changes, purge, split};
use crate::kv::Kv;
use crate::replica::errors::not_leader;

/// The response to each message is a `Result`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Message {
    /// To the leader of the left range, which makes the attempt.
    Drive(Attempt),
    /// To the leader of a range, which transfers its leadership to this node.
    HandOver(RangeId, NodeId),
    /// To a member, which waits this long for the freeze.
    Confirm(Attempt, Duration),
    /// To the leader of a range, which returns whether the attempt with this id has ended there. Otherwise it has merged.
    Cancel(RangeId, RangeId),
    /// To the leader of a range, which returns its keys once it has the setting.
    KeepChanges(RangeId, KeepChanges),
    /// To the leader of a range, which splits it at this key and returns the child.
    Split(RangeId, Key),
    /// To any node, which returns a time above all that it has assigned.
    Clock,
    /// To the leader of a range, which works on these keys for a purge, and returns its progress.
    PurgeKeys(RangeId, Box<purge::keys::Request>),
    /// To any node, which confirms that its store has completed the purge's step with this time.
    PurgedStore(Timestamp),
    /// To the leader of the meta range, which returns the obstacles of the purge.
    PurgeObstacles,
}

/// Sends a message to a node, which may be this one, and waits for the response.
pub(super) async fn send<T: DeserializeOwned>(
    kv: &Kv,
    node: NodeId,
    message: Message,
) -> Result<T, Error> {
    let unreachable = |why: String| Error::unknown(Reason::Unreachable, format!("{node}: {why}"));
    let response = match kv.cluster.node()? == node {
        true => serve(kv, message).await,
        false => tokio::select! {
            biased;
            response = kv.cluster.peers.merge(node, encode(&message)) => response.map_err(|error| unreachable(error.0))?,
            () = kv.cluster.until_unreachable(node) => return Err(unreachable("it is unreachable".into())),
        },
    };
    postcard::from_bytes(&response).map_err(|error| unreachable(error.to_string()))?
}

/// Sends a message to the voters of a range, the likely leader first, until one leads it.
pub(crate) async fn to_leader<T: DeserializeOwned>(
    kv: &Kv,
    range: RangeId,
    message: Message,
) -> Result<T, Error> {
    let (directory, here) = (kv.cluster.catalog.current(), kv.replicas.get(range));
    let record = directory.range(range).or(here.as_ref().map(|handle| &handle.record));
    let mut refusal = not_leader(range, None);
    for node in record.map(|record| kv.replicas.likely_leaders(record)).unwrap_or_default() {
        match send(kv, node, message.clone()).await {
            Err(error) if matches!(error.reason, Reason::NotLeader | Reason::NoLeader) => {
                refusal = error
            }
            result => return result,
        }
    }
    Err(refusal)
}

/// Serves a message from another node.
pub(crate) async fn on_message(kv: &Kv, body: &[u8]) -> Result<Bytes, PostcardError> {
    Ok(serve(kv, postcard::from_bytes(body)?).await)
}

/// Boxed, because a driver sends messages to its own node.
fn serve(kv: &Kv, message: Message) -> BoxFuture<'_, Bytes> {
    Box::pin(async move {
        match message {
            Message::Drive(attempt) => encode(&drive(kv, attempt).await),
            Message::HandOver(range, to) => encode(&hand_over(kv, range, to).await),
            Message::Confirm(attempt, limit) => encode(&confirm::confirm(kv, attempt, limit).await),
            Message::Cancel(range, attempt) => encode(&abandon::cancel(kv, range, attempt).await),
            Message::KeepChanges(range, setting) => {
                encode(&kept_changes::switch(kv, range, setting).await)
            }
            Message::Split(range, at) => encode(&Box::pin(split::split(kv, range, at)).await),
            Message::Clock => encode(&kv.host.clock.now().await),
            Message::PurgeKeys(range, request) => {
                encode(&Box::pin(purge::keys::serve(kv, range, *request)).await)
            }
            Message::PurgedStore(time) => encode(&purge::store::confirm(kv, time)),
            Message::PurgeObstacles => encode(&purge::obstacles_here(kv)),
        }
    })
}

async fn hand_over(kv: &Kv, range: RangeId, to: NodeId) -> Result<(), Error> {
    let handle = kv.replicas.get(range).ok_or_else(|| not_leader(range, None))?;
    let transferred = handle.group.transfer_leader(to).await;
    transferred.map_err(|error| Error::new(Reason::NoLeader, error.to_string()))
}

fn encode(message: &impl Serialize) -> Bytes {
    latitude_range::encode_between(&[], message, 0).into()
}
