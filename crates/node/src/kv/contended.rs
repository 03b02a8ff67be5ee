//! Lets a transaction or an update commit beside steady local writes, once it has had a conflict.
//!
//! Its client then names the call in each request. Two kinds of fold could change a key between a read and the commit:
//!
//! - The folds of the range's leader. A read postpones them until the commit.
//! - The folds that the call's own later requests need. Each node notes when it first saw the call, and those requests
//!   need no later write, except those of their session.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use latitude_directory::{KeyspaceRecord, RangeRecord};
use latitude_rpc::pb::v1;
use latitude_types::{KeySpan, KeyspaceId, Level, NodeId, RangeId};
use tokio::time::{Instant, timeout_at};

use super::Kv;
use super::deadlines::Wait;
use super::request::{Operation, Request};
use crate::streams::requests::{self, Call};

/// The most ranges of one span whose folds are postponed.
const RANGES_MAX: usize = 64;
/// The longest wait for the leaders.
const POSTPONE_TIMEOUT: Wait = Wait { fixed: Duration::from_millis(200), round_trips: 3 };

/// The ranges that have had local writes recently, each with the nodes that may lead it.
type Leaders = BTreeMap<RangeId, BTreeSet<NodeId>>;

impl Kv {
    /// Records in the request's token when its call had begun. Returns the new token, if the request names a call.
    pub(super) fn note_call(&self, request: &mut Request) -> Option<Vec<u8>> {
        let call = request.contended_call.filter(|_| self.has_new_tokens())?;
        // The clock is above the session, and above every write that this node has acknowledged.
        let began = self.call_arrivals.lock().first(call, self.host.clock.hybrid().peek());
        let session = request.session_or_implicit(self.cluster.id()?);
        session.set_call_began(began);
        Some(session.encode())
    }

    /// Prepares a request that names a call. Before a strict read, that postpones the folds of its ranges.
    pub(super) async fn prepare_contended(
        &self,
        command: &mut v1::Command,
        request: &mut Request,
        keyspace: &KeyspaceRecord,
    ) {
        let Some((token, call)) = self.note_call(request).zip(request.contended_call) else {
            return;
        };
        command.token = token.into();
        // A moment has no conflicts.
        if request.plan.level != Level::Strict || command.moment.is_some() {
            return;
        }
        let spans = match &request.operation {
            Operation::Write { .. } => return,
            Operation::GetMany { keys } => keys.iter().map(KeySpan::of_key).collect(),
            Operation::Get { .. } | Operation::Scan(_) => vec![request.span()],
        };
        let is_reverse = request.scan().is_some_and(|scan| scan.reverse);
        let leaders = self.leaders(spans.into_iter().map(|span| (keyspace.id, span)), is_reverse);
        let now = Instant::now();
        let wait = POSTPONE_TIMEOUT.duration(&self.cluster.peers);
        let until = now + wait.min(request.deadline.saturating_duration_since(now) / 2);
        // A failure only risks another conflict.
        let _ = timeout_at(until, self.send_to_all(&leaders, &Call::Postpone(call))).await;
    }

    /// Resumes the folds for the keys that a call has read, if the reply to its write ends the call.
    pub(super) fn end_contended(
        &self,
        request: &Request,
        reply: &v1::Reply,
        read: impl Iterator<Item = (KeyspaceId, KeySpan)>,
    ) {
        use v1::reply::Result::{Commit, CompareAndSet};
        let Some(call) = request.contended_call.filter(|_| self.has_new_tokens()) else { return };
        // After a conflict, a late message could end the postponement for the next run.
        match &reply.result {
            Some(Commit(v1::CommitResult { applied: true, .. }))
            | Some(CompareAndSet(v1::CompareAndSetResult { applied: true, .. })) => {}
            _ => return,
        }
        self.call_arrivals.lock().passed(&call);
        let (kv, leaders) = (self.clone(), self.leaders(read, false));
        if !leaders.is_empty() {
            let until = POSTPONE_TIMEOUT.deadline(&self.cluster.peers);
            self.host.tasks.spawn("resume folds", async move {
                let _ = timeout_at(until, kv.send_to_all(&leaders, &Call::Resume(call))).await;
            });
        }
    }

    fn leaders(
        &self,
        spans: impl Iterator<Item = (KeyspaceId, KeySpan)>,
        is_reverse: bool,
    ) -> Leaders {
        let (directory, mut leaders) = (self.cluster.catalog.current(), Leaders::new());
        for (keyspace, span) in spans {
            let mut ranges = directory.ranges_in(keyspace, &span);
            let in_order =
                std::iter::from_fn(|| if is_reverse { ranges.next_back() } else { ranges.next() });
            for range in in_order.take(RANGES_MAX) {
                leaders.entry(range.id).or_insert_with(|| self.leaders_of(range));
            }
        }
        leaders.retain(|_, nodes| !nodes.is_empty());
        leaders
    }

    /// Empty if the range has no local writes, so that the usual conflict costs no message.
    fn leaders_of(&self, range: &RangeRecord) -> BTreeSet<NodeId> {
        let Some(handle) = self.replicas.get(range.id) else {
            let voters = range.voters.iter().map(|voter| voter.node);
            return voters.filter(|node| self.cluster.is_reachable(*node)).collect();
        };
        let leader = handle.group.leadership().leader.map(|leader| leader.node);
        leader.filter(|_| self.streams.has_recent_deltas(&handle)).into_iter().collect()
    }

    async fn send_to_all(&self, leaders: &Leaders, call: &Call) {
        let send = |range: RangeId, node: NodeId| async move {
            match self.cluster.node() == Ok(node) {
                true => drop(requests::serve(&self.streams, &self.replicas, range, call).await),
                false => drop(requests::send::<()>(&self.cluster.peers, node, range, call).await),
            }
        };
        let mut sent = Vec::new();
        for (range, nodes) in leaders {
            sent.extend(nodes.iter().map(|node| send(*range, *node)));
        }
        join_all(sent).await;
    }
}
