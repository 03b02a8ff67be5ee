//! The calls of a cut, and their encoding between nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_types::{Epoch, Error, KeyspaceId, NodeId, RangeId, Reason, ReplicaId, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{confirm, driver, member};
use crate::kv::Kv;
use crate::replica::gate::CutId;

/// The body of a request. The body of its reply is a `Result`.
#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    /// To a driver. Returns [`Taken`].
    Take(Take),
    /// Returns a new timestamp of the node.
    Pause { cut: CutId, keyspaces: BTreeSet<KeyspaceId>, limit: Duration },
    /// Returns [`Resumed`].
    Resume { cut: CutId, keyspaces: BTreeSet<KeyspaceId>, time: Timestamp },
    /// To a leader that the cut names. Returns [`Confirmed`], or nothing if the range is not in the cut.
    Confirm { range: Question, time: Timestamp },
}

/// Requests a cut that begins after this call arrives.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Take {
    pub(super) keyspaces: BTreeSet<KeyspaceId>,
    /// The nodes to pause.
    pub(super) members: BTreeSet<NodeId>,
    /// The members without which the cut is useless, and the time for which the driver waits for each of their replies.
    pub(super) required: BTreeSet<NodeId>,
    pub(super) patience: Duration,
    /// The ranges that the driver confirms afterwards, which saves a distant reader a round trip.
    pub(super) ranges: Vec<Question>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Taken {
    pub(super) time: Timestamp,
    /// The nodes that have proposed nothing between their two replies.
    pub(super) named: BTreeSet<NodeId>,
    pub(super) confirmed: Vec<(Question, Confirmed)>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Resumed {
    pub(super) is_unbroken: bool,
    /// Whether a proposal has waited.
    pub(super) has_held: bool,
}

/// Asks whether a range is in a cut.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) range: RangeId,
    pub(super) leader: NodeId,
    /// Whether the reader is on another node.
    pub(super) is_for_follower: bool,
    /// The reader's replica, if it completes the quorum.
    pub(super) voter: Option<ReplicaId>,
}

/// A closed timestamp above the cut, from a term that began before it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Confirmed {
    pub(super) term: u64,
    pub(super) index: u64,
    pub(super) closed: Timestamp,
    /// Set if the quorum still lacks the voter of the question.
    pub(super) leader_generation: Option<u32>,
    /// Otherwise this includes every split before the cut.
    pub(super) epoch: Epoch,
}

/// Runs a call on a node, which may be this one.
pub(super) async fn call<T: DeserializeOwned>(
    kv: &Kv,
    node: NodeId,
    call: &Call,
) -> Result<T, Error> {
    let unreachable = |cause: String| Error::new(Reason::Unreachable, cause);
    let reply = match node == kv.cluster.node()? {
        true => on_message(kv, encode(call)).await,
        false => kv.cluster.peers.cut(node, encode(call)).await.map_err(|e| unreachable(e.0))?,
    };
    postcard::from_bytes::<Result<T, Error>>(&reply)
        .map_err(|error| unreachable(format!("{node}: {error}")))?
}

/// Sends a call to another node, and ignores the reply.
pub(super) fn notify(kv: &Kv, node: NodeId, call: &Call) {
    drop(kv.cluster.peers.cut(node, encode(call)));
}

/// Serves a call. Poll the futures in the order of their calls, so that no Resume overtakes its Pause.
pub(crate) fn on_message(kv: &Kv, body: Bytes) -> BoxFuture<'_, Bytes> {
    Box::pin(async move {
        match postcard::from_bytes::<Call>(&body) {
            Ok(Call::Take(take)) => encode(&driver::take(kv, take).await),
            Ok(Call::Pause { cut, keyspaces, limit }) => {
                encode(&member::pause(kv, cut, &keyspaces, limit).await)
            }
            Ok(Call::Resume { cut, keyspaces, time }) => {
                encode(&member::resume(kv, cut, &keyspaces, time).await)
            }
            Ok(Call::Confirm { range, time }) => encode(&confirm::at_leader(kv, range, time).await),
            Err(_) => {
                let message = "a node has sent an invalid call for a cut";
                encode(&Err::<(), _>(Error::new(Reason::Malformed, message)))
            }
        }
    })
}

fn encode(body: &impl Serialize) -> Bytes {
    postcard::to_vec(body).expect("the calls of a cut always serialize").into()
}

#[cfg(test)]
mod tests {
    use latitude_types::Generation;

    use super::*;

    #[test]
    fn the_calls_and_their_results_keep_their_encoding() {
        let (keyspaces, nodes) = (|| [KeyspaceId(16)].into(), || [NodeId(2)].into());
        let (cut, time, limit) = ((NodeId(1), Timestamp(3)), Timestamp(4), Duration::new(5, 6));
        let voter = Some(ReplicaId { node: NodeId(8), generation: Generation(9) });
        let range = Question { range: RangeId(7), leader: NodeId(2), is_for_follower: true, voter };
        let (members, required, ranges) = (nodes(), nodes(), vec![range]);
        let calls = [
            Call::Take(Take { keyspaces: keyspaces(), members, required, patience: limit, ranges }),
            Call::Pause { cut, keyspaces: keyspaces(), limit },
            Call::Resume { cut, keyspaces: keyspaces(), time },
            Call::Confirm { range, time },
        ];
        let (leader_generation, epoch) = (Some(12), Epoch(13));
        let confirmed = Confirmed { term: 10, index: 11, closed: time, leader_generation, epoch };
        let taken = Taken { time, named: nodes(), confirmed: vec![(range, confirmed)] };
        let bytes = encode(&(calls, taken, Resumed { is_unbroken: true, has_held: false }));
        let sample = "00011001020102050601070201010809 01010301100506 020103011004 0307020101080904 \
                      040102010702010108090a0b04010c0d 0100";
        assert_eq!(format!("{bytes:x}"), sample.replace(' ', ""));
    }
}
