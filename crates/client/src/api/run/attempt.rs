//! One attempt: finds the route, builds the command, sends it and reads the reply.

use std::sync::Arc;
use std::time::Duration;

use latitude_probe::Mark;
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, OperationClass, ToWire};
use latitude_types::{Error, KeyspaceId, Level, NodeId, Outcome, Reason, Result, Timestamp};
use tokio::time::Instant;

use super::{Next, Place, Relay, Replacement, Run, Served, WriteNote};
use crate::api::client::IntoRead;
use crate::api::moment::Moment;
use crate::model::receipt::ReceiptDetail;
use crate::model::session::Sent;
use crate::net::ids::Ticket;
use crate::net::link::{Flight, Link, Permit, Reach, Unanswered, attempt_timeout, is_success};
use crate::net::routes::Route;

/// Where an attempt is sent.
pub(super) struct Destination {
    pub(super) route: Arc<Route>,
    pub(super) next: Next,
    pub(super) link: Arc<Link>,
    /// The node that the link must lead to. `None` for a gateway.
    pub(super) for_node: Option<NodeId>,
}

/// The facts about a sent command that are needed to read its reply.
pub(super) struct Attempt {
    pub(super) route: Arc<Route>,
    pub(super) node: NodeId,
    /// The bytes of its keys and values.
    pub(super) data_len: usize,
    may_forward: bool,
    offers_id: bool,
    /// The node's share of the remaining time. `None` if it has all of it.
    share: Option<Duration>,
    sent: Sent,
}

impl Attempt {
    fn place(&self) -> Place {
        Place::Node { node: self.node, route: Arc::clone(&self.route) }
    }
}

impl Run<'_> {
    /// Makes one attempt, or continues the one that the chosen node has not answered yet. An error includes where
    /// it occurred.
    pub(super) async fn attempt(&mut self) -> Result<Served, (Error, Place)> {
        self.is_overdue = false;
        loop {
            let destination = self.route().await.map_err(|error| (error, Place::Seeds))?;
            if let Some((attempt, mut flight)) = self.outstanding.take(&destination.link) {
                // A gateway serves any choice of replica.
                let attempt = Attempt { node: destination.next.node, ..attempt };
                let timeout = attempt_timeout(&destination.link, self.timeouts);
                let waited = self.wait(&attempt, &mut flight, timeout).await;
                return self.conclude(attempt, flight, waited);
            }
            let operation = (self.call.operation)(&destination.route);
            let data_len = operation.traits().data_len;
            let mut permit = if self.call.is_urgent {
                None
            } else {
                let Some(permit) = self.queue(&destination, data_len).await? else { continue };
                Some(permit)
            };
            // Read the token before assigning the id, so that the birth is above every timestamp in it.
            if let Some(session) = &self.session {
                self.sent = session.to_send();
                session.check().map_err(|error| (error, Place::Seeds))?;
            }
            if !self.call.write || self.prepare_id(&destination, &operation, &mut permit).await? {
                return self.send(destination, operation, permit).await;
            }
            // The destination was chosen for this attempt.
            self.next = Some(destination.next);
        }
    }

    async fn route(&mut self) -> Result<Destination> {
        let keyspace = self.call.keyspace.name();
        let known = self.client.routes.lock().find(keyspace, &self.call.target);
        let located = match known {
            Some(route) => Ok(route),
            None => {
                self.located += 1;
                let Self { client, call, located, deadline, .. } = self;
                client.locate(keyspace, &call.target, *located - 1, *deadline).await
            }
        };
        match located {
            Ok(route) => self.destination(route),
            Err(error) => self.unrouted(error.into_read()),
        }
    }

    async fn send(
        &mut self,
        destination: Destination,
        operation: v1::command::Operation,
        permit: Option<Permit>,
    ) -> Result<Served, (Error, Place)> {
        let Destination { route, next, link, for_node } = destination;
        let options = self.call.keyspace.options();
        let left = self.deadline.saturating_duration_since(Instant::now());
        let timeout = attempt_timeout(&link, self.timeouts);
        let share = self.share(&route, next.node, left).map(|share| share.min(timeout));
        // Allow a round trip more, so that the node's own timeout error arrives before ours.
        let timeout =
            share.map_or(timeout, |share| share + self.client.distance(next.node).round_trip);
        self.scope = Some((route.range, options.level));
        // If the leader is unavailable, any node can detect that and serve a fallback level.
        let any_node = !self.call.write && !options.accept.is_empty() && self.attempts > 0;
        // After trying all replicas, the client lets them forward the command: they may be able to reach each
        // other.
        let may_forward = next.forward || any_node || !self.wants_leader(&route) && self.waits > 0;
        self.attempts += 1;
        if self.call.write && self.write_note.is_none() {
            self.write_note = Some(WriteNote { call: self.call, route: Arc::clone(&route) });
        }
        if let Some(trace) = self.call.trace {
            trace.on_attempt(&link, route.default_level);
        }
        if self.unknown {
            Mark::RetriedUnknown.hit();
        }
        let (data_len, sent) = (operation.traits().data_len, std::mem::take(&mut self.sent));
        let offers_id = self.offers_id_to(next.node);
        let attempt =
            Attempt { route, node: next.node, data_len, may_forward, offers_id, share, sent };
        let is_get = operation.traits().class == OperationClass::Get;
        let command = self.command(&attempt, operation);
        let mut flight = link
            .send(command, permit, for_node, self.deadline)
            .map_err(|error| (error, attempt.place()))?;
        let waited = if for_node.is_some() && self.may_hedge(&attempt.route) {
            let usual = if is_get { &link.pace.gets } else { &link.pace.pages };
            self.wait_hedged(&attempt, &mut flight, usual, timeout).await
        } else {
            self.wait(&attempt, &mut flight, timeout).await
        };
        let concluded = self.conclude(attempt, flight, waited);
        if let (None, Err((error, _))) = (for_node, &concluded) {
            link.leave_after(error);
        }
        concluded
    }

    pub(super) fn command(
        &self,
        attempt: &Attempt,
        operation: v1::command::Operation,
    ) -> v1::Command {
        let (route, options, read) =
            (&attempt.route, self.call.keyspace.options(), !self.call.write);
        let token = attempt.sent.token.clone();
        let report_stages = self.call.trace.is_some() || options.stages.is_some();
        // A server returns a token only if the command has one or requests a receipt. So a new session must
        // request a receipt to get its first token.
        let receipt = match options.receipt {
            ReceiptDetail::None if options.session.is_some() && token.is_empty() => {
                ReceiptDetail::Short
            }
            ReceiptDetail::None if report_stages => ReceiptDetail::Short,
            receipt => receipt,
        };
        // Writes fall back in the client, not on the server.
        let accept: &[Level] = if read { &options.accept } else { &[] };
        v1::Command {
            // This client merges tokens itself.
            session_slot: 0,
            slot_reset: false,
            tag: 0,
            keyspace: self.call.keyspace.name().to_string(),
            keyspace_id: route.keyspace.0,
            range_id: route.range.0,
            range_epoch: route.epoch.0,
            level: options.level.map_or(v1::Level::Unspecified as i32, |level| level.to_wire()),
            accept: accept.iter().map(ToWire::to_wire).collect(),
            id: self.ticket.as_ref().map(Ticket::to_wire),
            id_replaceable: attempt.offers_id,
            token,
            // The link lowers it to the time that is left when the command is sent.
            timeout_ms: attempt.share.map_or(u32::MAX, whole_ms),
            receipt: receipt.to_wire(),
            report_stages,
            max_staleness_ms: options.staleness_max.filter(|_| read).map(whole_ms),
            traceparent: options.traceparent.as_deref().unwrap_or_default().to_string(),
            request_id: options.request_id.as_deref().unwrap_or_default().to_string(),
            no_forward: !attempt.may_forward,
            relay: self.relay == Relay::InUse,
            checks_reads: options.checks_reads && !read,
            may_be_stale: options.may_be_stale,
            contended_call: options.contended_call,
            region: self.client.region.clone(),
            ack_replicas: if read { 0 } else { options.ack_replicas },
            operation: Some(operation),
            ttl_ms: self.call.ttl_ms,
            deleted_prefix_len: options.deleted_prefix_len,
            moment: self.moment().map(Moment::opaque),
        }
    }

    /// Reads the reply, or keeps the attempt if its reply may still come.
    #[expect(clippy::result_large_err, reason = "the reply is larger than the error")]
    fn conclude(
        &mut self,
        attempt: Attempt,
        flight: Flight,
        waited: Result<Result<v1::Reply>, Unanswered>,
    ) -> Result<Served, (Error, Place)> {
        self.shared = attempt.share.is_some();
        let unanswered = match waited {
            Ok(Ok(reply)) => return self.read_reply(attempt, reply),
            Ok(Err(error)) => return Err((error, attempt.place())),
            Err(unanswered) => unanswered,
        };
        let (error, place) = (flight.time_out(unanswered), attempt.place());
        self.is_overdue = unanswered == Unanswered::Overdue;
        if self.is_overdue {
            self.slow_node = Some(attempt.node);
        }
        let was_sent = error.may_have_applied();
        if was_sent && unanswered != Unanswered::Unreported {
            self.outstanding.keep(attempt, flight);
        }
        Err((error, place))
    }

    #[expect(clippy::result_large_err, reason = "the reply is larger than the error")]
    pub(super) fn read_reply(
        &mut self,
        attempt: Attempt,
        mut reply: v1::Reply,
    ) -> Result<Served, (Error, Place)> {
        let (place, options) = (attempt.place(), self.call.keyspace.options());
        let Attempt { route, node, may_forward, offers_id, sent, .. } = attempt;
        self.sent = sent;
        let (scope, refused) = ((route.range, options.level), !is_success(&reply));
        if let Some(session) = &self.session
            // An error reply may have no token.
            && !(refused && reply.token.is_empty())
            && let Err(error) = session.observe(&self.sent, &reply.token, (!refused).then_some(scope))
            && !refused
        {
            (self.unknown, self.is_unmerged) = (self.call.write, true);
            let message =
                format!("the session token of the reply cannot be merged: {}", error.message);
            return Err((Error { message, ..error }, place));
        }
        match reply.result {
            Some(v1::reply::Result::Error(wire)) => {
                let (Ok(error) | Err(error)) = Error::from_wire(wire);
                if error.reason == Reason::IdBehind && offers_id {
                    self.replacement = Replacement::Due(node, Timestamp(reply.clock));
                }
                // The coordinator of a transaction always forwards.
                let is_direct = !may_forward
                    && !matches!(
                        (self.call.operation)(&route),
                        v1::command::Operation::Commit(_) | v1::command::Operation::DeletePrefix(_)
                    );
                Err((if is_direct { narrow_outcome(error) } else { error }, place))
            }
            _ => {
                // Concurrent first requests of a pinned handle may find different keyspaces.
                let pinned = options.pin.as_ref().zip(route.known_keyspace());
                let pinned = pinned.map(|(pin, id)| *pin.get_or_init(|| id));
                if pinned.is_some_and(|pinned| pinned != route.keyspace) {
                    self.unknown = self.call.write;
                    return Err((self.keyspace_changed(), place));
                }
                if let Some(moment) = self.moment() {
                    moment.note_node(node);
                }
                let not_closed = reply.receipt.as_ref().is_some_and(|receipt| receipt.not_closed);
                if let (Some(trace), Some(receipt)) = (self.call.trace, &reply.receipt) {
                    trace.on_receipt(receipt);
                }
                if let (Some(stages), Some(receipt)) = (&options.stages, &reply.receipt) {
                    stages.include(receipt);
                }
                if options.receipt == ReceiptDetail::None {
                    reply.receipt = None;
                }
                // A stuck leader sends no redirect, so only this reply shows its successor.
                if self.slow_node.is_some_and(|slow| slow != node)
                    && !may_forward
                    && self.wants_leader(&route)
                {
                    self.client.routes.lock().set_leader(
                        self.call.keyspace.name(),
                        &route,
                        Some(node),
                    );
                }
                Ok(Served { reply, route, attempts: self.attempts, not_closed })
            }
        }
    }

    /// Chooses a replica of the route, or a gateway if no replica is reachable.
    fn destination(&mut self, route: Arc<Route>) -> Result<Destination> {
        self.check_keyspace(&route)?;
        let next = self.choose(&route);
        let link = self.client.link_of(next.node).inspect_err(|_| {
            // The next lookup may return the node's address.
            self.client.routes.lock().forget_range(self.call.keyspace.name(), &route);
        })?;
        if link.reach(next.node) != Reach::Works
            && let Some(link) = self.client.gateway(&route, self.detours)
        {
            self.detours += 1;
            let next = Next { forward: true, ..next };
            return Ok(Destination { route, next, link, for_node: None });
        }
        Ok(Destination { route, next, link, for_node: Some(next.node) })
    }

    /// The keyspace that the operation must stay with, if it may not follow the name.
    pub(super) fn bound_to(&self) -> Option<KeyspaceId> {
        let pin = self.call.keyspace.options().pin.as_ref();
        pin.and_then(|pin| pin.get().copied()).or(self.written_to)
    }

    /// Rejects a route into any keyspace but the one that the operation is bound to.
    fn check_keyspace(&self, route: &Route) -> Result<()> {
        match self.bound_to() {
            // Ids increase, so this route is from a node that lags.
            Some(id) if route.keyspace < id => {
                self.client.routes.lock().forget_keyspace(self.call.keyspace.name());
                Err(Error::new(
                    Reason::RangeMoved,
                    "a node reported the ranges of a dropped keyspace",
                ))
            }
            Some(id) if route.keyspace > id => Err(self.keyspace_changed()),
            _ => Ok(()),
        }
    }

    fn keyspace_changed(&self) -> Error {
        let name = self.call.keyspace.name();
        let message = format!(
            "the keyspace {name:?} was dropped and created again during the operation: start the operation again"
        );
        Error::new(Reason::KeyspaceChanged, message)
    }
}

/// Narrows the outcome of an error to this attempt. A node that rejects an id as expired or retired cannot
/// know whether an earlier attempt took effect. The client tracks earlier attempts itself, and this one was
/// not forwarded, so it had no effect.
fn narrow_outcome(error: Error) -> Error {
    match error.reason {
        Reason::IdExpired | Reason::IdRetired => Error { outcome: Outcome::NotApplied, ..error },
        _ => error,
    }
}

/// Rounds down to milliseconds, so that a bound is never loosened.
fn whole_ms(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
