//! The messages of transactions between nodes, and their receiver.
//!
//! The order of fields and variants is part of the encoding.

use futures::FutureExt;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_range::{Extension, PostcardError, Refusal, Step, Vote, WriteResult};
use latitude_types::{
    CommitTimestamp, Dependencies, Epoch, Error, Key, KeySpan, KeyspaceId, Level, NodeId,
    OperationId, RangeId, Reason, RoutingKey, Timestamp,
};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::relay;
use super::settle::own_decision;
use crate::host::clock::with_deadline;
use crate::kv::Kv;
use crate::kv::meta::with_unknown_outcome;
use crate::kv::request::Request;
use crate::kv::serve::Serving;
use crate::replica::handle::Replica;
use crate::replica::proposer::Written;

/// The response to each message is a `Result`.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    /// To a leader, which returns [`Served`].
    Step(Box<Call>),
    /// To a coordinator, which returns whether it still works on the transaction.
    IsRunning(OperationId),
    /// To any node, which forwards the encoded message and returns its response.
    Relay { target: NodeId, message: Vec<u8> },
    /// A step and its [suffix](Step::suffix).
    StepWithSuffix(Box<Call>, Vec<u8>),
    /// Like `IsRunning`, but the coordinator must also reach every leader that it waits for.
    IsProceeding(OperationId),
    /// A Prepare with its suffix, after a full keyspace has rejected a part.
    StepWithRoom(Box<Call>, Vec<u8>, Room),
    /// A step with its suffix, whose conditions [check reads](Call::checks_reads).
    StepAfterReads(Box<Call>, Vec<u8>, Room),
    /// To a coordinator, which returns its [decision](own_decision) if it has one.
    DecisionOf(OperationId, Option<u64>),
}

impl Message {
    pub(super) fn step(call: &Call) -> Self {
        let (suffix, call) = (call.step.suffix(), Box::new(call.clone()));
        match call.room {
            room if call.checks_reads => Self::StepAfterReads(call, suffix, room),
            Room::Own if suffix.is_empty() => Self::Step(call),
            Room::Own => Self::StepWithSuffix(call, suffix),
            room => Self::StepWithRoom(call, suffix, room),
        }
    }

    /// Wraps this message for a relay.
    pub(super) fn relayed_to(&self, target: NodeId) -> Self {
        Self::Relay { target, message: encode(self).into() }
    }
}

/// A step for one range.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) header: Header,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) step: Step,
    /// The encoded session of a step with conditions and writes.
    pub(crate) token: Option<Vec<u8>>,
    pub(crate) timeout: Duration,
    #[serde(skip)]
    pub(crate) room: Room,
    /// See [`Request::checks_reads`].
    #[serde(skip)]
    pub(crate) checks_reads: bool,
}

/// How a Prepare gets its room in a full keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Room {
    /// It must free as many bytes as it adds.
    #[default]
    Own,
    /// It is not proposed. The leader returns [`Served::Growth`].
    Measure,
    /// It may add this many bytes.
    Granted(u32),
}

/// The fields that the calls of a round share.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) id: OperationId,
    pub(crate) answered_below: u64,
    pub(crate) fingerprint: Option<u64>,
    pub(crate) level: Level,
    /// The step's entry must be above this time. It is also a Prepare's arrival in the lock queues.
    pub(crate) clock: Timestamp,
    /// For a Finish: the dependencies of all votes.
    pub(crate) deps: Dependencies,
    /// The client's region, or empty.
    pub(crate) region: String,
    pub(crate) ack_replicas: usize,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Served {
    Voted(Box<Voted>),
    /// Nothing was proposed, because the keys from this one on are in other ranges.
    SplitAt(Key),
    /// The bytes that the step would add. Negative if it frees some.
    Growth(i64),
    /// Nothing was proposed, because the range has these keys, and so more of the transaction than the Prepare names.
    Merged(KeySpan),
}

/// The state of a transaction in a range, and the entry of the step that has returned it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Voted {
    pub(super) vote: Vote,
    pub(super) duplicate: bool,
    pub(super) deps: Dependencies,
    pub(super) range: RangeId,
    pub(super) epoch: Epoch,
    pub(super) term: u64,
    pub(super) index: u64,
    pub(super) commit_ts: CommitTimestamp,
    pub(crate) durable_on: Vec<NodeId>,
}

impl Voted {
    /// Reads the result of a step that a replica has applied. A refusal is no vote.
    pub(crate) fn new(
        handle: &Replica,
        Written { reply, at, commit_ts, .. }: Written,
    ) -> Result<Self, Error> {
        let vote = match reply.result {
            Ok(WriteResult::Vote(vote)) => vote,
            Ok(_) => {
                return Err(Error::unknown(
                    Reason::Internal,
                    "a step of a transaction has returned no vote",
                ));
            }
            Err(Refusal::StaleDirectory) => return Err(keyspace_dropped()),
            Err(refusal) => return Err(refusal.into_error()),
        };
        Ok(Self {
            vote,
            duplicate: reply.duplicate,
            deps: reply.deps,
            range: handle.id(),
            epoch: handle.group.epoch(),
            term: at.term,
            index: at.index,
            commit_ts,
            durable_on: Vec::new(),
        })
    }
}

pub(super) fn keyspace_dropped() -> Error {
    Error::new(Reason::KeyspaceChanged, "a keyspace of the transaction was dropped")
}

/// Sends a message to another node, and waits for the response.
pub(super) async fn send<T: DeserializeOwned>(
    kv: &Kv,
    node: NodeId,
    message: Message,
) -> Result<T, Error> {
    let response = kv.cluster.peers.transaction(node, encode(&message)).await?;
    decode_response(&response)
        .map_err(|error| Error::unknown(Reason::Unreachable, format!("{node}: {error}")))?
}

/// Encodes the result of a step. After an error follows [`Error::is_keyspace_full`].
fn encode_response(result: &Result<Served, Error>) -> Bytes {
    match result {
        Ok(_) => encode(result),
        Err(error) => encode(&(result, error.is_keyspace_full)),
    }
}

fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<Result<T, Error>, PostcardError> {
    let (result, rest) = postcard::take_from_bytes::<Result<T, Error>>(bytes)?;
    Ok(result.map_err(|error| {
        // 0.6.0 sends no flag, and fails a step with this reason only in a full keyspace.
        let is_keyspace_full = error.reason == Reason::ValueTooLarge && rest != [0];
        Error { is_keyspace_full, ..error }
    }))
}

/// Serves a message from another node.
pub(crate) async fn on_message(kv: &Kv, body: &[u8]) -> Result<Bytes, PostcardError> {
    Ok(match postcard::from_bytes(body)? {
        Message::Step(call) => encode_response(&serve(kv, &call).await),
        Message::StepWithSuffix(mut call, suffix) => {
            call.step.read_suffix(&suffix).map_err(PostcardError::custom)?;
            encode_response(&serve(kv, &call).await)
        }
        Message::StepWithRoom(mut call, suffix, room) => {
            call.step.read_suffix(&suffix).map_err(PostcardError::custom)?;
            call.room = room;
            encode_response(&serve(kv, &call).await)
        }
        Message::StepAfterReads(mut call, suffix, room) => {
            call.step.read_suffix(&suffix).map_err(PostcardError::custom)?;
            (call.room, call.checks_reads) = (room, true);
            encode_response(&serve(kv, &call).await)
        }
        Message::IsRunning(id) => encode(&Ok::<_, Error>(kv.transactions.is_running(&id))),
        Message::IsProceeding(id) => encode(&Ok::<_, Error>(kv.transactions.is_proceeding(&id))),
        Message::DecisionOf(id, fingerprint) => encode(&own_decision(kv, id, fingerprint)),
        Message::Relay { target, message } => {
            let response = relay::forward(kv, target, message.into()).await;
            response.unwrap_or_else(|error| encode(&Err::<(), _>(error)))
        }
    })
}

/// Serves a step from the replica of its lowest key.
pub(super) fn serve<'a>(kv: &'a Kv, call: &'a Call) -> BoxFuture<'a, Result<Served, Error>> {
    Box::pin(async move {
        let (started, mut keys) = (Instant::now(), call.step.keys());
        keys.sort_unstable();
        let mut is_unknown = false;
        loop {
            let handle = keys.first().and_then(|lowest| replica_of(kv, call.keyspace, lowest));
            let missing = || Error::new(Reason::RangeNotHere, "the node has no replica of the key");
            let handle = handle.ok_or_else(|| with_unknown_outcome(missing(), is_unknown))?;
            let error = match serve_at(kv, &handle, call, keys[0], started).await {
                Ok(served) => return Ok(served),
                Err(error) => with_unknown_outcome(error, is_unknown),
            };
            if !handle.blames_merge(&error)
                || !handle.wait_for_merge(&kv.replicas, started + call.timeout).await
            {
                return Err(error);
            }
            is_unknown = error.may_have_applied();
        }
    })
}

async fn serve_at(
    kv: &Kv,
    handle: &Replica,
    call: &Call,
    lowest: &Key,
    started: Instant,
) -> Result<Served, Error> {
    let span = handle.group.span();
    // If the lowest key has just left the range too, apply refuses the step.
    if let Some(end) = span.end().filter(|end| lowest.as_bytes() < *end)
        && !call.step.is_within(&span)
    {
        return Ok(Served::SplitAt(Key::new(end)?));
    }
    let encoded = Extension::step(&call.step);
    let request = Request::of_step(call, lowest, &encoded, started)?;
    let serving = Serving { kv, handle, request: &request, started };
    if call.room == Room::Measure {
        return Ok(Served::Growth(Box::pin(serving.measure_part(call.header.id)).await?));
    }
    if let Step::Prepare(prepare) = &call.step {
        if prepare.lacks_keys_in(call.keyspace, &span) {
            return Ok(Served::Merged(span));
        }
        with_deadline(serving.give_up_at(), handle.admit_prepare(call.header.clock).map(Ok))
            .await?;
    }
    let clock = request.session.as_ref().map_or(Timestamp::ZERO, |session| session.clock());
    let admitted = kv.host.clock.admit(clock.max(call.header.clock));
    with_deadline(serving.give_up_at(), admitted).await.map_err(|error| match error.reason {
        Reason::IdFromFuture => Error::new(
            Reason::ClockUnsynced,
            "the clock of a replica is too far behind the transaction",
        ),
        _ => error,
    })?;
    Ok(Served::Voted(Box::new(Box::pin(serving.log_step(call, encoded)).await?)))
}

/// The replica on this node that has a key. It may have applied a split that the directory lacks.
pub(super) fn replica_of(kv: &Kv, keyspace: KeyspaceId, key: &Key) -> Option<Replica> {
    let with_key = |range: RangeId| {
        kv.replicas.get(range).filter(|handle| handle.group.span().contains(key.as_bytes()))
    };
    let listed = kv.cluster.catalog.current().range_of(keyspace, key).map(|range| range.id);
    listed
        .and_then(with_key)
        .or_else(|| with_key(kv.streams.range_at(keyspace, RoutingKey::At(key.as_bytes()))?))
}

fn encode(message: &impl Serialize) -> Bytes {
    latitude_range::encode_between(&[], message, 0).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_keyspace_is_recognized_in_the_responses_of_both_releases() {
        let decoded = |bytes: &[u8]| decode_response::<()>(bytes).unwrap().unwrap_err();
        let too_large = Error::new(Reason::ValueTooLarge, "no room");
        let full = Error { is_keyspace_full: true, ..too_large.clone() };
        for error in [&too_large, &full] {
            let response = encode_response(&Err(error.clone()));
            assert_eq!(decoded(&response), *error);
            let at_old_node = postcard::from_bytes::<Result<(), Error>>(&response).unwrap();
            assert_eq!(at_old_node, Err(too_large.clone()));
        }
        assert_eq!(decoded(&encode(&Err::<(), _>(too_large))), full);
        assert_eq!(decoded(&encode(&Err::<(), _>(keyspace_dropped()))), keyspace_dropped());
    }
}
