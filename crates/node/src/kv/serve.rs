//! Serves a request from a replica on this node, by the route that its level requires.
//!
//! ```text
//!   ThroughLog ─▶ proposer ─▶ committed, applied ─┐
//!   ReadIndex ──▶ quorum ───▶ one snapshot ───────┼─▶ result, receipt, the session's new token
//!   ClosedTime ─▶ closed ≥ s? one snapshot ───────┤
//!   LocalWrite ─▶ deps met? delta, synced here ───┤
//!   Causal-, EventualRead ─▶ base and overlay ────┘
//! ```

use std::time::Duration;

use latitude_consistency::{Route, Token};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{Dependencies, EXACT_RANGES_MAX, Error, Outcome, Reason, SESSION_RANGES_MAX};
use tokio::time::Instant;

use super::Kv;
use crate::cluster::Cluster;
use crate::host::stages;
use crate::kv::deadlines::{Wait, end_of_queueing, give_up_at};
use crate::kv::read::locks::Extent;
use crate::kv::request::Request;
use crate::kv::{meters, quorum};
use crate::replica::errors::not_leader;
use crate::replica::handle::Replica;

/// How long a replica waits for missing data.
const SHORT_WAIT: Wait = Wait { fixed: Duration::from_millis(400), round_trips: 4 };

/// The result of a request, before it is encoded as a reply.
pub(crate) struct Answer {
    pub(super) result: v1::reply::Result,
    pub(super) receipt: v1::Receipt,
    pub(super) session: Option<Token>,
    /// Set for a strict or sequential page, and for such a get in a range with locks.
    pub(super) extent: Option<Box<Extent>>,
    /// Set for a read at a moment.
    pub(super) moment: Option<Box<v1::MomentReply>>,
}

/// A request being served here.
pub(super) struct Serving<'a> {
    pub(super) kv: &'a Kv,
    pub(super) handle: &'a Replica,
    pub(super) request: &'a Request,
    pub(super) started: Instant,
}

/// Serves a request from this node's replica.
pub(crate) async fn serve(
    kv: &Kv,
    handle: &Replica,
    request: &Request,
    started: Instant,
) -> Result<Answer, Error> {
    stages::set_range(handle.id());
    let is_write = request.operation.is_write();
    if is_write {
        kv.host.require_store(Outcome::NotApplied)?;
        kv.host.maybe_drop_reply(handle.id())?;
    }
    let serving = Serving { kv, handle, request, started };
    let served = match request.plan.route {
        Route::ThroughLog => serving.log_write().await,
        Route::LocalWrite if serving.reads_first() => serving.read_then_write().await,
        Route::LocalWrite => serving.local_write(&[]).await,
        _ if request.moment.is_some() => serving.read_at_moment().await,
        // Boxed, so that the futures of other requests stay small.
        _ if request.scan().is_some() => Box::pin(serving.serve_scan()).await,
        Route::ReadIndex => serving.strict_read().await,
        Route::ClosedTime => serving.sequential_read().await,
        Route::CausalRead => serving.causal_get().await,
        Route::EventualRead => serving.eventual_read().await,
    };
    let mut answer = served.map_err(|error| {
        if error.reason == Reason::ReplicaQuarantined {
            kv.replicas.report_damage(handle, &error.message);
        }
        prefer_no_quorum(&kv.cluster, handle, error)
    })?;
    if is_write {
        kv.host.require_store(Outcome::Unknown)?;
        kv.host.maybe_drop_reply(handle.id())?;
    }
    // An answer that lived across two waits here would get its own space in the future of every command.
    serving.finish_answer(&mut answer).await?;
    Ok(answer)
}

impl Serving<'_> {
    /// Counts the request, and prepares the session for the reply.
    async fn finish_answer(&self, answer: &mut Answer) -> Result<(), Error> {
        meters::count(self.kv, self.handle, self.request);
        if let Some(session) = &mut answer.session {
            self.kv.forget_stable(session);
            if self.request.plan.route == Route::CausalRead {
                self.wait_for_causes(session).await?;
            }
        }
        Ok(())
    }

    /// Returns the session to continue in the reply, or `None` if the client does not use the token.
    pub(super) fn session(&self) -> Option<Token> {
        let has_one = self.request.session.is_some() && !self.request.session_is_implicit;
        let wanted = has_one || self.request.receipt != v1::ReceiptDetail::None;
        let cluster = self.kv.cluster.id().filter(|_| wanted)?;
        Some(self.request.session.clone().unwrap_or_else(|| Token::new(cluster)))
    }

    /// Returns the session's dependencies for a write.
    pub(super) fn session_deps(&self) -> Dependencies {
        let Some(session) = &self.request.session else { return Dependencies::default() };
        self.deps_to_store(session.deps().clone())
    }

    /// Returns a write's dependencies without those that are retired, or stable on all replicas.
    pub(super) fn deps_to_store(&self, mut deps: Dependencies) -> Dependencies {
        let here = &self.kv.streams;
        let replicas = here.applied_by_all();
        deps.forget_stable(&here.stable_among(&deps.seen), |range, _, commit_ts| {
            replicas.have(range, commit_ts)
        });
        let directory = self.kv.cluster.catalog.current();
        directory.retired().remove_from(&mut deps);
        if deps.log.is_empty() && deps.floors.is_empty() {
            return deps;
        }
        deps.name_keyspaces(|range| directory.floor_id(range));
        // A new floor in a delta would make its key unreadable in a region that is cut off.
        let is_local = self.request.plan.route == Route::LocalWrite;
        deps.limit(if is_local { SESSION_RANGES_MAX } else { EXACT_RANGES_MAX });
        deps
    }

    /// The time at which to stop waiting. See [`give_up_at`].
    pub(super) fn give_up_at(&self) -> Instant {
        give_up_at(&self.kv.cluster, self.request.deadline, self.started)
    }

    /// The one deadline for all queues of a write. See [`end_of_queueing`].
    pub(super) fn end_of_queueing(&self) -> Instant {
        end_of_queueing(self.started, self.give_up_at())
    }

    /// The time until which a replica waits for missing data. It then returns an error, and the client can
    /// retry here or on another replica.
    pub(super) fn short_deadline(&self) -> Instant {
        self.give_up_at().min(SHORT_WAIT.deadline(&self.kv.cluster.peers))
    }

    /// Builds the part of the receipt that all replies share.
    pub(super) fn receipt(&self) -> v1::Receipt {
        let Self { kv, handle, request, .. } = self;
        if request.receipt == v1::ReceiptDetail::None {
            return v1::Receipt::default();
        }
        let mut receipt = v1::Receipt {
            level_asked: request.level_asked.to_wire(),
            level_given: request.plan.level.to_wire(),
            node: kv.cluster.node().map_or(0, |node| node.0),
            region: kv.host.config.region.clone(),
            range_id: handle.id().0,
            range_epoch: handle.group.epoch().0,
            keyspace_id: handle.record.keyspace.0,
            fallback_reason: request.fallback.map_or_else(String::new, |why| why.name().into()),
            ..v1::Receipt::default()
        };
        receipt.set_role(handle.role());
        receipt
    }

    /// The `NO_QUORUM` error, if the range is known to have no quorum.
    pub(super) fn missing_quorum(&self) -> Option<Error> {
        quorum::missing(&self.kv.cluster, self.handle)
    }

    pub(super) fn wants_full_receipt(&self) -> bool {
        self.request.receipt == v1::ReceiptDetail::Full
    }

    /// The error for a request that timed out. Names the unreachable voters if the quorum is lost.
    pub(super) fn timeout_error(&self) -> Error {
        let handle = self.handle;
        let status = handle.group.status();
        let needed = status.voters.len() / 2 + 1;
        let silent = status.unresponsive_voters();
        let error = if status.leadership.token.is_none() {
            not_leader(handle.id(), status.leadership.leader)
        } else if status.voters.len() - silent.len() < needed {
            handle.no_quorum(silent)
        } else {
            let message = "the deadline passed before the range replied";
            Error::new(Reason::DeadlineExceeded, message)
        };
        // A write handed to the proposer may be in the log.
        let is_write = self.request.operation.is_write();
        let outcome = if is_write { Outcome::Unknown } else { Outcome::NotApplied };
        Error { outcome, ..error }
    }
}

/// Replaces `NOT_LEADER` and `NO_LEADER` by `NO_QUORUM` if the range is known to have no quorum: no leader will serve
/// the request.
fn prefer_no_quorum(cluster: &Cluster, handle: &Replica, error: Error) -> Error {
    if !matches!(error.reason, Reason::NotLeader | Reason::NoLeader) {
        return error;
    }
    match quorum::missing(cluster, handle) {
        Some(missing) => Error { outcome: error.outcome, ..missing },
        None => error,
    }
}

/// Converts an error of the range's state: a cache miss, a storage failure, a bug, or a replica that was removed during
/// the request.
pub(crate) fn internal(error: latitude_range::ApplyError) -> Error {
    use latitude_range::ApplyError::{Missing, Storage};
    use latitude_storage::Kind::{Corrupt, Miss};
    let reason = match &error {
        Missing(_) => Reason::RangeNotHere,
        Storage(error) if error.kind == Corrupt => Reason::ReplicaQuarantined,
        _ => Reason::Internal,
    };
    let is_cache_miss = matches!(&error, Storage(error) if error.kind == Miss);
    Error { is_cache_miss, ..Error::new(reason, error.to_string()) }
}

impl Answer {
    pub(crate) fn into_reply(self) -> v1::Reply {
        let receipt = (self.receipt != v1::Receipt::default()).then_some(self.receipt);
        // The token's clock covers only the token's contents. If it included this node's clock, a node with a
        // wrong clock would corrupt every session that reads from it.
        let token = self.session.map(|session| session.encode()).unwrap_or_default().into();
        let moment = self.moment.map(|moment| *moment);
        v1::Reply { result: Some(self.result), receipt, token, moment, ..v1::Reply::default() }
    }
}
