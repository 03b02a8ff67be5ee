//! Searches for a node that can serve a command, on behalf of a client that connects to only one node.
//!
//! ```text
//!   hinted node ─▶ this node ─▶ other reachable nodes, nearest first ─▶ pause ─▶ next round
//!        ▲                                       │
//!        └──────────── leader hint ──────────────┘
//! ```
//!
//! The search ends with a reply, or with an error that no other node can fix. It ends after one round if the
//! range is known to have no quorum, or an origin has no room for a local write. Otherwise it ends shortly before
//! the deadline, so that the client receives the reason.

use std::collections::BTreeSet;
use std::time::Duration;

use latitude_consistency::Route;
use latitude_directory::RangeRecord;
use latitude_range::OriginState;
use latitude_rpc::ATTEMPT_TIMEOUT_MIN;
use latitude_types::{Error, Kind, NodeId, Outcome, Reason};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::replica_choice::{Backoff, DISTANCE_PRECISION, ReplicaChoice};
use crate::kv::deadlines::{Wait, give_up_at};
use crate::kv::quorum;
use crate::kv::request::Request;
use crate::replica::handle::{Replica, no_quorum};

/// The pauses between rounds.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(25),
    longest: Duration::from_millis(200),
    growth_percent: 100,
};
/// A request that accepts a weaker level falls back after this many pauses.
const PAUSES_BEFORE_FALLBACK: u32 = 4;
/// The timeout of the first attempt, if that is above [`ATTEMPT_TIMEOUT_MIN`].
const ATTEMPT: Wait = Wait { fixed: Duration::from_millis(500), round_trips: 4 };
/// Each timeout doubles the next one, up to this many times.
const TIMEOUT_DOUBLINGS_MAX: u32 = 4;

/// The next step of a search.
pub(super) enum Next {
    /// Serve the request from the local replica.
    Here,
    /// Forward it to this node.
    Forward(NodeId),
    /// Wait this long, then continue.
    Pause(Duration),
    /// Fail with this error.
    GiveUp(Error),
}

/// Whether a node that is late with its reply can still serve the request.
pub(super) enum Prospect {
    /// It is the leader, so no other node can.
    Leads,
    /// It is reachable, but may be stuck.
    Uncertain,
    /// It is unreachable, or another node leads.
    Lost,
}

/// The state of the search for one request.
pub(super) struct Search<'a> {
    cluster: &'a Cluster,
    request: &'a Request,
    began: Instant,
    /// No attempt starts after this time.
    until: Instant,
    /// The node of the current attempt.
    at: Option<NodeId>,
    choice: ReplicaChoice,
    /// The node to try next, from the hint in the last error.
    hint_target: Option<NodeId>,
    /// Whether the next step is a pause.
    must_pause: bool,
    pauses: u32,
    /// The number of attempts that got no reply.
    timeouts: u32,
    /// Whether a failed attempt of a write may have taken effect.
    unknown: bool,
    /// The nodes whose attempt has timed out and is still open.
    unanswered: BTreeSet<NodeId>,
    /// The last error that a node returned. If none has replied, the first connection error.
    last_error: Option<Error>,
    /// A node's `NO_QUORUM` error.
    no_quorum: Option<Error>,
    /// The error of the first origin that had no room for a local write.
    no_room: Option<Error>,
}

impl<'a> Search<'a> {
    pub(super) fn new(cluster: &'a Cluster, request: &'a Request, started: Instant) -> Self {
        Self {
            cluster,
            request,
            began: Instant::now(),
            until: give_up_at(cluster, request.deadline, started),
            at: None,
            choice: ReplicaChoice::new(),
            hint_target: None,
            must_pause: false,
            pauses: 0,
            timeouts: 0,
            unknown: false,
            unanswered: BTreeSet::new(),
            last_error: None,
            no_quorum: None,
            no_room: None,
        }
    }

    pub(super) fn is_write(&self) -> bool {
        self.request.operation.is_write()
    }

    /// Whether an attempt of a write may have taken effect.
    pub(super) fn may_have_applied(&self) -> bool {
        self.unknown || (self.request.operation.is_write() && !self.unanswered.is_empty())
    }

    /// How long to wait for the reply to the current attempt.
    pub(super) fn attempt_timeout(&self) -> Duration {
        let round_trip = self.at.and_then(|node| self.cluster.peers.state(node).round_trip);
        let attempt_timeout =
            ATTEMPT.with_round_trip(round_trip.unwrap_or_default()).max(ATTEMPT_TIMEOUT_MIN);
        attempt_timeout * 2u32.pow(self.timeouts.min(TIMEOUT_DOUBLINGS_MAX))
    }

    /// Chooses the next step. `here` is this node's replica of the range.
    pub(super) fn next(&mut self, record: &RangeRecord, here: Option<&Replica>) -> Next {
        if self.last_error.is_some() && Instant::now() >= self.until {
            return Next::GiveUp(self.timeout_error(record));
        }
        if std::mem::take(&mut self.must_pause) {
            return self.pause(record);
        }
        let own = self.cluster.node().ok();
        if self.at.is_none() && !self.starts_here(here) {
            // The local replica would only return this hint.
            self.hint_target = self.known_leader(here).filter(|leader| Some(*leader) != own);
        }
        let may_serve = |node: &NodeId| Some(*node) != own || here.is_some();
        let preferred_leader = record
            .voters
            .first()
            .map(|first| first.node)
            .filter(|node| self.wants_leader() && !self.avoids(*node));
        let preferred = [self.hint_target.take(), own, preferred_leader]
            .into_iter()
            .flatten()
            .filter(may_serve);
        let next =
            self.choice.first(self.cluster, preferred).or_else(|| self.nearest(record, here));
        let Some(node) = next else { return self.pause(record) };
        self.at = Some(node);
        if Some(node) == own { Next::Here } else { Next::Forward(node) }
    }

    /// Judges a node that has not replied within the attempt timeout.
    pub(super) fn prospect(
        &self,
        node: NodeId,
        record: &RangeRecord,
        here: Option<&Replica>,
    ) -> Prospect {
        let has_quorum = || quorum::missing_by_record(self.cluster, record).is_none();
        match self.known_leader(here) {
            _ if !self.cluster.is_reachable(node) => Prospect::Lost,
            Some(leader) if leader != node && self.choice.is_candidate(self.cluster, leader) => {
                Prospect::Lost
            }
            Some(leader) if leader == node && has_quorum() => Prospect::Leads,
            _ => Prospect::Uncertain,
        }
    }

    /// Records that the attempt at a node has timed out. Its outcome is unknown until it ends.
    pub(super) fn timed_out(&mut self, node: NodeId, error: Error) {
        self.unanswered.insert(node);
        self.choice.failed(node, Instant::now());
        self.timeouts += 1;
        self.last_error.get_or_insert(error);
    }

    /// Like [`Self::failed`], for an attempt that had timed out.
    pub(super) fn failed_late(&mut self, node: NodeId, error: Error) -> Result<(), Error> {
        self.at = Some(node);
        self.failed(error)
    }

    /// Records the error of the current attempt.
    ///
    /// # Errors
    /// The final error of the request, if no other node can do better.
    pub(super) fn failed(&mut self, error: Error) -> Result<(), Error> {
        if let Some(at) = self.at {
            self.choice.failed(at, Instant::now());
            self.unanswered.remove(&at);
        }
        self.unknown |= self.request.operation.is_write() && error.may_have_applied();
        // The deadline usually interrupts the last of the retries for a fold. Only the earlier error has the cause.
        if error.reason == Reason::DeadlineExceeded
            && let Some(last) = self.last_error.take_if(|last| last.reason == Reason::NotFolded)
        {
            return Err(self.final_error(Error { leader: None, ..last }));
        }
        // A client that sent its own route must refresh that route itself.
        let moved = error.reason == Reason::RangeMoved && self.request.routed_by.is_some();
        let lacks_room = matches!(error.reason, Reason::DiskFull | Reason::UnfoldedQuota);
        if lacks_room && self.request.plan.route == Route::LocalWrite {
            self.no_room.get_or_insert_with(|| error.clone());
        } else if moved || !matches!(error.kind(), Kind::Redirect | Kind::Unavailable) {
            return Err(self.final_error(error));
        }
        self.hint_target = error.leader.as_ref().map(|hint| hint.node);
        if error.reason == Reason::NotFolded && self.hint_target.is_none() {
            // The error came from the leader, so no other node can do better.
            self.hint_target = self.at;
            self.must_pause = true;
        }
        if error.reason == Reason::NoQuorum {
            self.no_quorum = Some(error.clone());
        }
        if error.reason == Reason::Unreachable {
            self.timeouts += u32::from(error.may_have_applied());
            self.last_error.get_or_insert(error);
        } else {
            self.last_error = Some(error);
        }
        Ok(())
    }

    /// Sets the outcome of the final error. A later rejection does not undo an earlier attempt that may have
    /// taken effect.
    pub(super) fn final_error(&self, error: Error) -> Error {
        let outcome = if self.may_have_applied() { Outcome::Unknown } else { error.outcome };
        let is_write = self.request.operation.is_write();
        Error { outcome: if is_write { outcome } else { Outcome::NotApplied }, ..error }
    }

    /// Whether the local replica comes first even if it is a follower. Far from its leader, it serves a strict read.
    fn starts_here(&self, here: Option<&Replica>) -> bool {
        self.request.plan.route == Route::ReadIndex
            && here.is_some_and(|handle| handle.distant_leader(self.cluster).is_some())
    }

    /// The leader that the local replica follows, if the request needs the leader.
    fn known_leader(&self, here: Option<&Replica>) -> Option<NodeId> {
        Some(here.filter(|_| self.wants_leader())?.group.leadership().leader?.node)
    }

    /// Whether only the range's leader can serve the request.
    fn wants_leader(&self) -> bool {
        matches!(self.request.plan.route, Route::ThroughLog | Route::ReadIndex)
    }

    /// Whether the request needs the leader, and a node has probably handed over its ranges. Even its redirect may be
    /// slow, so it comes last unless a hint names it.
    fn avoids(&self, node: NodeId) -> bool {
        let state = self.cluster.peers.state(node);
        self.wants_leader() && (state.declines_leaders || state.is_disk_full)
    }

    /// Returns the nearest other candidate.
    fn nearest(&self, record: &RangeRecord, here: Option<&Replica>) -> Option<NodeId> {
        let active_origins = |handle: &Replica| {
            let origins = handle.group.origins();
            let active: Vec<_> = origins
                .borrow()
                .iter()
                .filter(|origin| origin.state == OriginState::Active)
                .map(|origin| origin.node)
                .collect();
            active
        };
        let wants_origin = match self.request.plan.route {
            Route::LocalWrite => true,
            Route::CausalRead => here.is_some_and(Replica::has_streams),
            _ => false,
        };
        let nodes = match here.filter(|_| wants_origin) {
            Some(handle) => active_origins(handle),
            None => record.replicas().map(|replica| replica.node).collect(),
        };
        let own = self.cluster.node().ok();
        let others = nodes.iter().copied().filter(|node| Some(*node) != own);
        let fit = others.clone().filter(|node| !self.avoids(*node));
        // The reads of a moment should stay with the replica that keeps its rows.
        let precision =
            if self.request.moment.is_some() { DISTANCE_PRECISION } else { Duration::ZERO };
        self.choice
            .nearest(self.cluster, fit, precision)
            .or_else(|| self.choice.nearest(self.cluster, others, precision))
    }

    /// Ends a round in which all reachable nodes were tried: pauses or gives up.
    fn pause(&mut self, record: &RangeRecord) -> Next {
        if let Some(error) = self.no_room.clone().or_else(|| self.refusal_without_quorum(record)) {
            return Next::GiveUp(self.final_error(error));
        }
        let falls_back = self.request.may_fall_back() && self.pauses >= PAUSES_BEFORE_FALLBACK;
        // Retries are useless in a minority partition. Wait for the liveness timeout first, because a node
        // that has just started has not reached its peers yet.
        let waited_enough = self.began.elapsed() >= self.cluster.liveness_timeout();
        let silent = self.cluster.unreachable_nodes(&record.voters);
        let is_minority = silent.len() * 2 >= record.voters.len();
        if self.wants_leader() && waited_enough && is_minority {
            return Next::GiveUp(self.final_error(no_quorum(
                record.id,
                record.voters.len(),
                silent,
            )));
        }
        let pause = self.choice.end_round(BACKOFF);
        if falls_back || Instant::now() + pause >= self.until {
            return Next::GiveUp(self.timeout_error(record));
        }
        self.pauses += 1;
        Next::Pause(pause)
    }

    /// The error of a request for which another round is useless, because the range has no quorum.
    fn refusal_without_quorum(&self, record: &RangeRecord) -> Option<Error> {
        let falls_back = self.request.may_fall_back();
        let missing = quorum::missing_by_record(self.cluster, record);
        if self.wants_leader() {
            // The report of one node is enough for a fallback, but not for an error: an election may be due.
            let reported = self.no_quorum.as_ref();
            return missing.or_else(|| {
                reported.filter(|report| falls_back || self.confirms(report)).cloned()
            });
        }
        // At the local levels the missing writes may still arrive from another replica.
        let gives_up = falls_back || self.request.plan.route == Route::ClosedTime;
        (missing.is_some() && gives_up).then(|| self.timeout_error(record))
    }

    /// Whether this node also misses the quorum that an error names. A snapshot needs more ranges than its first.
    fn confirms(&self, report: &Error) -> bool {
        let directory = self.cluster.catalog.current();
        let range =
            report.missing_quorum.as_ref().and_then(|missing| directory.range(missing.range));
        range.is_some_and(|range| quorum::missing_by_record(self.cluster, range).is_some())
    }

    /// The error for a command that no node served in time.
    fn timeout_error(&self, record: &RangeRecord) -> Error {
        let unanswered = || {
            let message =
                format!("all replicas of range {} are unreachable from this node", record.id);
            Error::new(Reason::Unreachable, message)
        };
        let last =
            self.no_room.as_ref().or(self.last_error.as_ref()).cloned().unwrap_or_else(unanswered);
        // This client does no routing, so a redirect is useless to it.
        let error = match last.kind() {
            Kind::Redirect => {
                let message = format!(
                    "the deadline passed before any node could serve the request; last error: {last}"
                );
                Error { reason: Reason::DeadlineExceeded, message, ..last }
            }
            _ => last,
        };
        self.final_error(Error { leader: None, ..error })
    }
}
