//! Finds out whether a range is in a cut.
//!
//! It is if a node of the cut has led it since before the cut, and a quorum confirms that term afterwards. The entries of
//! earlier leaders then precede the cut, and those of later leaders follow it and have higher timestamps.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_consensus::LogPosition;
use latitude_consistency::Cut;
use latitude_directory::RangeRecord;
use latitude_probe::InjectedBug;
use latitude_rpc::pb::peer as pb;
use latitude_types::{Epoch, Error, NodeId, Reason, Timestamp};
use tokio::time::timeout_at;

use super::message::{Call, Confirmed, Question, call};
use crate::kv::Kv;
use crate::kv::deadlines::Wait;
use crate::replica::closed_timestamps::gone;
use crate::replica::distant;
use crate::replica::errors::not_leader;

/// How long a cut waits for the confirmations that it requests in advance.
const IN_ADVANCE: Wait = Wait { fixed: Duration::from_millis(100), round_trips: 3 };

/// Where a range stands.
#[derive(Clone, Copy)]
pub(super) enum Standing {
    /// With the epoch of its leader's replica.
    Inside(Epoch),
    /// With its leader.
    Outside(NodeId),
}

/// The leader of a range as far as this node knows, or else its first reachable voter.
pub(in crate::kv) fn leader_of(kv: &Kv, range: &RangeRecord) -> Option<NodeId> {
    let known = kv.replicas.get(range.id).and_then(|handle| handle.group.leadership().leader);
    let mut voters = known.iter().chain(&range.voters).map(|voter| voter.node);
    voters.find(|node| kv.cluster.is_reachable(*node))
}

/// The question to a leader. A distant one leaves the rest of its quorum to this node's replica.
pub(super) fn question(kv: &Kv, range: &RangeRecord, leader: NodeId) -> Question {
    let handle = kv.replicas.get(range.id);
    let is_for_follower = kv.cluster.node() != Ok(leader);
    let completes = handle.filter(|handle| handle.distant_leader(&kv.cluster) == Some(leader));
    let voter = completes.map(|handle| handle.group.replica());
    Question { range: range.id, leader, is_for_follower, voter }
}

/// Asks a range's leader, and follows its redirects.
pub(super) async fn standing(
    kv: &Kv,
    range: &RangeRecord,
    mut leader: NodeId,
    (cut, time): (&Cut, Timestamp),
) -> Result<Standing, Error> {
    let mut redirects = range.voters.len();
    while cut.names(range.keyspace, leader) {
        let (question, asked) = (question(kv, range, leader), kv.host.started.elapsed());
        let confirm = Call::Confirm { range: question, time };
        match call::<Option<Confirmed>>(kv, leader, &confirm).await {
            Ok(Some(confirmed)) => {
                return accept(kv, question, confirmed, asked)
                    .map(|()| Standing::Inside(confirmed.epoch));
            }
            Ok(None) => break,
            Err(Error { leader: Some(hint), .. }) if redirects > 0 && hint.node != leader => {
                (leader, redirects) = (hint.node, redirects - 1);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Standing::Outside(leader))
}

/// Asks the named leaders at once, and returns the confirmations that arrive soon. Their reader must [`accept`] them.
pub(super) async fn ask_all(
    kv: &Kv,
    questions: Vec<Question>,
    time: Timestamp,
    named: &BTreeSet<NodeId>,
) -> Vec<(Question, Confirmed)> {
    let until = IN_ADVANCE.deadline(&kv.cluster.peers);
    let (mut running, mut confirmed) = (FuturesUnordered::new(), Vec::new());
    for range in questions {
        if named.contains(&range.leader) {
            running.push(async move {
                let confirm = Call::Confirm { range, time };
                Some((range, call::<Option<Confirmed>>(kv, range.leader, &confirm).await.ok()??))
            });
        }
    }
    while let Ok(Some(reply)) = timeout_at(until, running.next()).await {
        confirmed.extend(reply);
    }
    confirmed
}

/// Completes the quorum of a confirmation if necessary, and passes its closed timestamp to the local replica. `asked`
/// is the node's uptime before the question.
pub(super) fn accept(
    kv: &Kv,
    question: Question,
    confirmed: Confirmed,
    asked: Duration,
) -> Result<(), Error> {
    let Confirmed { term, index, closed, leader_generation, .. } = confirmed;
    let handle = kv.replicas.get(question.range);
    let is_voter = |replica| question.voter.is_none_or(|voter| voter == replica);
    match handle.filter(|handle| is_voter(handle.group.replica())) {
        Some(handle) => {
            let closed = pb::Closed { term, index, time: closed.0, leader_generation };
            handle.learn_closed(question.leader, closed, asked)
        }
        None if leader_generation.is_none() => Ok(()),
        None => Err(gone()),
    }
}

/// On the leader: closes the time of a cut that names this node. `None` if it was elected later.
pub(super) async fn at_leader(
    kv: &Kv,
    Question { range, voter, is_for_follower, .. }: Question,
    time: Timestamp,
) -> Result<Option<Confirmed>, Error> {
    let handle = kv.replicas.get(range).ok_or_else(gone)?;
    let (group, clock) = (&handle.group, &kv.host.clock);
    let leadership = group.leadership();
    let token = leadership.token.ok_or_else(|| not_leader(range, leadership.leader))?;
    let since = handle.tenure.since(token, (group, &handle.gate, clock)).await?;
    if since > time && !InjectedBug::LaterLeaderInCut.is_on() {
        return Ok(None);
    }
    if InjectedBug::CutWithoutQuorum.is_on() {
        let (LogPosition { term, index }, epoch) = (group.applied_position().0, group.epoch());
        return Ok(Some(Confirmed { term, index, closed: time, leader_generation: None, epoch }));
    }
    // The reader's replica waits until it has applied the log up to the closed timestamp.
    if is_for_follower {
        group.pause_batching();
    }
    let asked = kv.host.started.elapsed();
    let reply = distant::close_for(&kv.replicas, range, voter).await?;
    let pb::Closed { term, index, time: closed, leader_generation } = reply;
    // The reader may send its read here.
    if is_for_follower && leader_generation.is_none() {
        handle.learn_closed(token.replica.node, reply, asked)?;
    }
    if term != token.term || Timestamp(closed) < time {
        let message = format!("the leader of range {range} changed during the read");
        return Err(Error::new(Reason::LeaderChanged, message));
    }
    let (closed, epoch) = (Timestamp(closed), group.epoch());
    Ok(Some(Confirmed { term, index, closed, leader_generation, epoch }))
}
