//! Decides what follows a failed attempt: fail, retry at once, or wait and retry.

use std::sync::Arc;

use latitude_probe::Mark;
use latitude_types::{Error, Kind, NodeId, Reason};
use tokio::time::Instant;
use tracing::debug;

use super::{Budget, Next, Place, Run, STARTUP_GRACE, Step};
use crate::api::commit::is_aborted;
use crate::net::routes::Route;

/// After this many consecutive redirects, routes are probably changing, and the client backs off.
const REDIRECTS_AT_ONCE: u32 = 3;

impl Run<'_> {
    /// Records a failed attempt and decides the next step.
    pub(super) fn on_failure(&mut self, error: Error, place: Place) -> Step {
        debug!(
            operation = self.call.name,
            attempt = self.attempts,
            error = %self.call.loggable(&error),
            at = %place,
            "attempt failed"
        );
        if self.call.write
            && error.may_have_applied()
            && let Place::Node { route, .. } = &place
        {
            self.unknown = true;
            self.written_to = route.known_keyspace();
        }
        self.update_relay(&error);
        let step = self.decide(&error, &place);
        let answered = matches!(place, Place::Node { .. }) && !self.is_unanswered(&error);
        self.token_accepted |= answered && error.reason != Reason::TokenFromFuture;
        // These advise a new id, so they must not appear in the error of a write that may have taken effect.
        if matches!(error.reason, Reason::Conflict | Reason::IdBehind) {
            return step;
        }
        // A node that only ran out of its share of the time adds nothing to an earlier explanation.
        if answered && (self.reported.is_none() || error.kind() != Kind::Deadline) {
            self.reported = Some((error.clone(), place.to_string()));
        }
        // An attempt that the deadline cut short must not hide why the previous one could not connect.
        let is_cut_short = error.reason == Reason::Unreachable && Instant::now() >= self.deadline;
        let has_cause = |(last, _): &(Error, String)| last.reason == Reason::Unreachable;
        if !(is_cut_short && self.last.as_ref().is_some_and(has_cause)) {
            self.last = Some((error, place.to_string()));
        }
        step
    }

    /// Whether the error of the last attempt stands for a missing reply.
    pub(super) fn is_unanswered(&self, error: &Error) -> bool {
        error.reason == Reason::Unreachable || self.is_overdue
    }

    fn decide(&mut self, error: &Error, place: &Place) -> Step {
        let keyspace = self.call.keyspace.name();
        if is_aborted(error) {
            self.unknown = false;
            return Step::Fail(error.clone());
        }
        if self.is_unmerged || error.reason == Reason::SessionReset {
            return Step::Fail(error.clone());
        }
        if self.repair_id(error.reason) {
            return Step::AtOnce;
        }
        match (error.reason, place) {
            (_, Place::Queue) => return Step::Fail(error.clone()),
            (Reason::IdBehind, _) => return self.on_id_behind(error),
            (Reason::TokenFromFuture, Place::Node { node, route }) => {
                return self.on_token_from_future(error, *node, route);
            }
            (Reason::TokenFromFuture | Reason::TokenInvalid | Reason::TokenForeign, _) => {
                return self.on_rejected_token(error);
            }
            _ => {}
        }
        let routes = || self.client.routes.lock();
        let kind = match error.kind() {
            _ if self.is_overdue => Kind::Unavailable,
            // The node invites a retry, as it does after `--adversary` has dropped a reply.
            Kind::Deadline if error.retry_after.is_some() => return Step::Wait(error.retry_after),
            // Only this attempt's share of the time expired, not the operation's deadline.
            Kind::Deadline if self.shared && matches!(place, Place::Node { .. }) => {
                Kind::Unavailable
            }
            kind => kind,
        };
        if let Place::Node { node, route } = place
            && self.call.write
            && !self.wants_leader(route)
            && let Some(step) = self.try_other_origins(error, kind, *node, route)
        {
            return step;
        }
        match kind {
            Kind::Invalid
            | Kind::Unimplemented
            | Kind::Unauthenticated
            | Kind::Forbidden
            | Kind::Internal
            | Kind::Deadline => Step::Fail(error.clone()),
            Kind::NotFound => {
                routes().forget_keyspace(keyspace);
                // The cached route may be that of a dropped keyspace.
                self.keyspace_changes += 1;
                if self.creates_keyspace_after(error) && self.keyspace_changes <= 2 {
                    return Step::Wait(None);
                }
                Step::Fail(error.clone())
            }
            Kind::Precondition => {
                // The caller chose the keyspace by name, so a retry with the new id is the same operation.
                // That does not hold if an attempt may have taken effect in the old keyspace.
                if error.reason == Reason::KeyspaceChanged {
                    routes().forget_keyspace(keyspace);
                    self.keyspace_changes += 1;
                    if !self.unknown && self.bound_to().is_none() && self.keyspace_changes <= 2 {
                        return Step::AtOnce;
                    }
                }
                // This process was suspended, so its clock estimate is too old. Read the cluster's clock
                // again. A write that certainly had no effect may get a new id.
                if error.reason == Reason::IdExpired && !self.unknown && !self.has_new_id {
                    self.has_new_id = true;
                    self.ticket = None;
                    self.client.ids.reset_clock();
                    return Step::AtOnce;
                }
                Step::Fail(error.clone())
            }
            Kind::Redirect => {
                if let Place::Node { node, route } = place {
                    self.on_redirect(error, *node, route);
                }
                self.redirects += 1;
                if self.redirects <= REDIRECTS_AT_ONCE { Step::AtOnce } else { Step::Wait(None) }
            }
            // Refused connections are retried only while the nodes may be starting.
            Kind::Unavailable
                if self.started.elapsed() >= STARTUP_GRACE && self.client.nothing_listens() =>
            {
                Step::Fail(error.clone())
            }
            Kind::Unavailable => {
                if let Place::Node { node, route } = place {
                    self.tried.insert(*node);
                    let silent = error.reason == Reason::Unreachable && error.may_have_applied();
                    self.timeouts += u32::from(silent);
                    // A slow or lagging replica does not mean that the route is stale.
                    let behind = matches!(
                        error.reason,
                        Reason::ReplicaBehind | Reason::StalenessUnproved | Reason::NotFolded
                    );
                    if !behind && !self.is_overdue && route.leader == Some(*node) {
                        routes().set_leader(keyspace, route, None);
                    }
                    // `Inner::run` sends the write again at the next level.
                    let falls_back = self.may_fall_back && self.call.write && !self.unknown;
                    if falls_back && error.reason == Reason::NoQuorum {
                        return Step::Fail(error.clone());
                    }
                    // Only the leader can fold the missing writes, so the retry goes there again.
                    if error.reason == Reason::NotFolded && self.wants_leader(route) {
                        self.tried.remove(node);
                    }
                    let any_replica = !self.wants_leader(route)
                        || self.may_fall_back && self.is_unanswered(error);
                    if any_replica && self.untried(route).next().is_some() {
                        return Step::AtOnce;
                    }
                    if !behind {
                        self.end_round(route);
                    }
                }
                Step::Wait(error.retry_after)
            }
            Kind::Exhausted => self.wait_for_capacity(error),
        }
    }

    fn wait_for_capacity(&self, error: &Error) -> Step {
        self.client.hedges.iter().for_each(Budget::forfeit);
        let left = self.deadline.saturating_duration_since(Instant::now());
        match error.retry_after {
            // No retry fits before the deadline, so return the server's error immediately.
            Some(wait) if wait >= left => Step::Fail(error.clone()),
            wait => Step::Wait(wait),
        }
    }

    /// Sends a local write to the other replicas if one has no room for it, or is behind its birth. If none
    /// accepts it, the lack of room decides the next step. `None` leaves the decision to the error's kind.
    fn try_other_origins(
        &mut self,
        error: &Error,
        kind: Kind,
        node: NodeId,
        route: &Route,
    ) -> Option<Step> {
        match error.reason {
            Reason::DiskFull | Reason::UnfoldedQuota => {
                self.no_room.get_or_insert_with(|| error.clone());
            }
            Reason::IdFromFuture => {}
            _ if kind == Kind::Unavailable && self.no_room.is_some() => {}
            _ => return None,
        }
        self.tried.insert(node);
        // An attempt at a silent replica would only make the outcome unknown.
        if self.untried(route).any(|other| !self.client.distance(other).suspect) {
            return Some(Step::AtOnce);
        }
        self.tried.clear();
        self.no_room.take().map(|refusal| self.wait_for_capacity(&refusal))
    }

    fn on_rejected_token(&mut self, error: &Error) -> Step {
        self.is_token_rejected = !self.sent.token.is_empty();
        Step::Fail(error.clone())
    }

    /// Handles a token that is ahead of a node's clock. Either one may be wrong, so the other replicas
    /// decide.
    fn on_token_from_future(&mut self, error: &Error, node: NodeId, route: &Arc<Route>) -> Step {
        self.tried.insert(node);
        if self.untried(route).next().is_some() {
            return Step::AtOnce;
        }
        if !self.token_accepted {
            return self.on_rejected_token(error);
        }
        // Another node accepted the token, but only this leader can serve the operation. With a wrong clock
        // it will soon lose its leadership.
        self.end_round(route);
        Step::Wait(error.retry_after)
    }

    fn on_redirect(&mut self, error: &Error, node: NodeId, route: &Arc<Route>) {
        let keyspace = self.call.keyspace.name();
        if error.reason != Reason::NotLeader {
            // RANGE_MOVED or RANGE_NOT_HERE: the route is stale.
            self.client.routes.lock().forget_range(keyspace, route);
            self.tried.clear();
            return;
        }
        self.tried.insert(node);
        let hint = error.leader.as_ref().map(|hint| hint.node).filter(|hint| *hint != node);
        let known = hint.filter(|hint| self.client.routes.lock().place(*hint).is_some());
        match known {
            Some(leader) if self.client.distance(leader).suspect => {
                // The client cannot reach the leader, but the node that sent the hint may.
                Mark::HintToSuspect.hit();
                if self.client.is_shadowed(leader) {
                    self.client.routes.lock().set_leader(keyspace, route, Some(leader));
                }
                self.next = Some(Next { node, forward: true });
            }
            Some(leader) => {
                Mark::HintFollowed.hit();
                let mut routes = self.client.routes.lock();
                routes.set_leader(keyspace, route, Some(leader));
                drop(routes);
                self.next = Some(Next { node: leader, forward: false });
            }
            None => {
                let mut routes = self.client.routes.lock();
                if route.leader == Some(node) {
                    routes.set_leader(keyspace, route, None);
                }
                if hint.is_some() {
                    // The hint is for an unknown node, so look up its address.
                    routes.forget_range(keyspace, route);
                }
                drop(routes);
                // No leader is known. An election takes longer than a retry, so back off.
                self.redirects = REDIRECTS_AT_ONCE;
                self.end_round(route);
            }
        }
    }

    /// Evicts the route once all replicas have failed, because it may be stale.
    fn end_round(&mut self, route: &Route) {
        if self.untried(route).next().is_none() {
            Mark::ReplicasAllTried.hit();
            self.tried.clear();
            let keyspace = self.call.keyspace.name();
            self.client.routes.lock().forget_range(keyspace, route);
        }
    }
}
