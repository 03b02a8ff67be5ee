//! Forwards a command to other nodes.
//!
//! An attempt that times out stays open while the search tries other nodes, and its reply still counts. If the search
//! returns to that node, it waits for the same attempt. So a command crosses a live link once for each reply.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use latitude_directory::RangeRecord;
use latitude_probe::Mark;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Kind, NodeId, Reason, Timestamp};
use prost::Message;
use tokio::time::{Instant, timeout_at};

use super::search::{Prospect, Search};
use crate::cluster::Cluster;
use crate::cluster::peers::Forwarded;
use crate::host::stages;
use crate::kv::meters;
use crate::replica::handle::Replica;

/// How often an overdue attempt checks whether to wait any longer.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The forwarded attempts of one command.
pub(super) struct Attempts<'a> {
    cluster: &'a Cluster,
    deadline: Instant,
    /// The attempts that have timed out and may still be answered. At most one for each node.
    open: Vec<Forwarded<'a>>,
    /// The errors of such attempts that the search has not recorded yet.
    failed: Vec<(NodeId, Error)>,
}

/// The result of a step of the search. `None` if it ended without a reply or an error.
type Step = Option<Result<v1::Reply, Error>>;

impl<'a> Attempts<'a> {
    pub(super) fn new(cluster: &'a Cluster, deadline: Instant) -> Self {
        Self { cluster, deadline, open: Vec::new(), failed: Vec::new() }
    }

    /// Forwards a command to `target`, unless that node has it already, and waits for the reply.
    pub(super) async fn forward(
        &mut self,
        target: NodeId,
        command: &v1::Command,
        search: &mut Search<'_>,
        record: &RangeRecord,
        here: Option<&Replica>,
    ) -> Step {
        let (cluster, deadline, timeout) = (self.cluster, self.deadline, search.attempt_timeout());
        let _waiting = stages::begin_forward(target, record.id);
        let mut expires = Instant::now() + timeout;
        let mut attempt = match self.open.iter().position(|open| open.node() == target) {
            Some(index) => self.open.remove(index),
            None => {
                cluster.peers.forward(target, record.id, self.encode(command), search.is_write())
            }
        };
        let mut check_at = expires;
        loop {
            tokio::select! {
                biased;
                reply = self.late_success() => return Some(Ok(reply)),
                answer = timeout_at(deadline.min(check_at), &mut attempt) => {
                    if let Ok(answer) = answer {
                        return Some(on_answer(cluster, target, answer, search.is_write()).await);
                    }
                }
            }
            let now = Instant::now();
            if attempt.is_in_transit() {
                expires = now + timeout;
            }
            let keeps_waiting = match search.prospect(target, record, here) {
                Prospect::Leads => true,
                Prospect::Uncertain => now < expires,
                Prospect::Lost => false,
            };
            if !keeps_waiting {
                Mark::ForwardUnanswered.hit();
                self.open.push(attempt);
                search.timed_out(target, timed_out(target));
                return None;
            }
            if now >= deadline {
                let message =
                    format!("the deadline passed before {target} replied to the forwarded command");
                return Some(Err(Error::unknown(Reason::DeadlineExceeded, message)));
            }
            check_at = now + CHECK_INTERVAL;
        }
    }

    /// Resolves when an attempt that has timed out succeeds. A failure must not interrupt the current step, because
    /// the outcome of that step would be lost.
    pub(super) async fn late_success(&mut self) -> v1::Reply {
        poll_fn(|cx| {
            for index in (0..self.open.len()).rev() {
                let Poll::Ready(answer) = self.open[index].poll_unpin(cx) else { continue };
                let node = self.open.remove(index).node();
                match decode(self.cluster, node, answer) {
                    Ok(reply) => return Poll::Ready(reply),
                    // Later attempts have used the id, so the client cannot replace it.
                    Err(error) if error.reason == Reason::IdBehind => {}
                    Err(error) => self.failed.push((node, error)),
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Takes the error of an attempt that failed after it had timed out.
    pub(super) fn late_failure(&mut self) -> Option<(NodeId, Error)> {
        self.failed.pop()
    }

    /// Encodes a command for another node. In Protobuf the last value of a field wins, which saves a clone.
    fn encode(&self, command: &v1::Command) -> Bytes {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let overrides = v1::Command {
            no_forward: true,
            region: meters::region_of(&self.cluster.host, &command.region, command.no_forward)
                .into(),
            timeout_ms: (left.as_millis() as u32).max(1),
            ..v1::Command::default()
        };
        let mut bytes = Vec::with_capacity(command.encoded_len() + overrides.encoded_len());
        for part in [command, &overrides] {
            part.encode(&mut bytes).expect("a vector grows as needed");
        }
        bytes.into()
    }
}

/// Decodes the answer that a step has waited for. The births of later ids come from this node's clock, so it must pass
/// the write that the replica has accepted, or the one behind which it has refused.
async fn on_answer(
    cluster: &Cluster,
    target: NodeId,
    answer: Result<Bytes, Error>,
    is_write: bool,
) -> Result<v1::Reply, Error> {
    let admit = |clock| Box::pin(cluster.host.clock.admit(Timestamp(clock)));
    let result = decode(cluster, target, answer.clone());
    match &result {
        // A success must not wait or fail. Pings carry the clock too, only later.
        Ok(reply) if is_write => drop(admit(reply.clock).now_or_never()),
        Err(error) if error.reason == Reason::IdBehind => {
            let clock = v1::Reply::decode(answer?).map_or(0, |refusal| refusal.clock);
            admit(clock).await.map_err(|_| {
                let message = format!(
                    "the clock of {target} is too far ahead of this node's: try another node"
                );
                Error::new(Reason::ClockUnsynced, message)
            })?;
        }
        _ => {}
    }
    result
}

/// Decodes the answer to an attempt, and turns an error reply into an error.
fn decode(
    cluster: &Cluster,
    target: NodeId,
    answer: Result<Bytes, Error>,
) -> Result<v1::Reply, Error> {
    let reply = answer.inspect_err(|error| {
        Mark::ForwardUnanswered.hit();
        tracing::debug!(%target, %error, "cannot forward a command");
    })?;
    let reply = v1::Reply::decode(reply)
        .map_err(|error| Error::unknown(Reason::Unreachable, format!("{target}: {error}")))?;
    match reply.result {
        Some(v1::reply::Result::Error(wire)) => {
            let error = Error::from_wire(wire)?;
            if error.kind() == Kind::Redirect {
                cluster.catalog.request_refresh();
            }
            Err(error)
        }
        _ => {
            Mark::Forwarded.hit();
            cluster.host.metrics.observe_forwarded();
            Ok(reply)
        }
    }
}

fn timed_out(target: NodeId) -> Error {
    let message = format!("{target} is unreachable: the forwarded command timed out");
    Error::unknown(Reason::Unreachable, message)
}
