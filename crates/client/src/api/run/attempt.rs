//! One attempt: finds the route, builds the command, sends it and reads the reply.

use std::sync::Arc;
use std::time::Duration;

use latitude_probe::Mark;
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, KeyspaceId, Level, NodeId, Outcome, Reason, Result};
use tokio::time::Instant;

use super::{Next, Place, Run, Served};
use crate::api::client::IntoRead;
use crate::model::receipt::ReceiptDetail;
use crate::model::session::Session;
use crate::net::ids::Ticket;
use crate::net::link::{Link, Reach, attempt_timeout};
use crate::net::routes::Route;

/// Where an attempt is sent.
pub(super) struct Destination {
    pub(super) route: Arc<Route>,
    pub(super) next: Next,
    pub(super) link: Arc<Link>,
    /// The node that the link must lead to. `None` for a gateway.
    pub(super) for_node: Option<NodeId>,
}

impl Run<'_> {
    /// Makes one attempt. An error includes where it occurred.
    pub(super) async fn attempt(&mut self) -> Result<Served, (Error, Place)> {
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
        let Destination { route, next, link, for_node } = match located {
            Ok(route) => self.destination(route),
            Err(error) => self.unrouted(error.into_read()),
        }
        .map_err(|error| (error, Place::Seeds))?;
        let options = self.call.keyspace.options();
        // Read the token before assigning the id, so that the birth is above every timestamp in it.
        self.sent = options.session.as_ref().map(Session::to_send).unwrap_or_default();
        if self.call.write && self.ticket.is_none() {
            self.ticket = Some(self.assign_id(&link).await?);
        }
        let now = Instant::now();
        let left = self.deadline.saturating_duration_since(now);
        let timeout = attempt_timeout(&link, self.timeouts);
        let (time, timeout) = match self.share(&route, next.node, left) {
            Some(share) => {
                let time = share.min(timeout);
                // Allow a round trip more, so that the node's own timeout error arrives before ours.
                (time, time + self.client.distance(next.node).round_trip)
            }
            None => (left, timeout),
        };
        self.shared = time < left;
        let read = !self.call.write;
        // A server returns a token only if the command has one or requests a receipt. So a new session must
        // request a receipt to get its first token.
        let scope = (route.range, options.level);
        self.scope = Some(scope);
        let token = self.sent.token.clone();
        let receipt = match options.receipt {
            ReceiptDetail::None if options.session.is_some() && token.is_empty() => {
                ReceiptDetail::Short
            }
            receipt => receipt,
        };
        // Writes fall back in the client, not on the server.
        let accept: &[Level] = if read { &options.accept } else { &[] };
        // If the leader is unavailable, any node can detect that and serve a fallback level.
        let any_node = read && !accept.is_empty() && self.attempts > 0;
        // After trying all replicas, the client lets them forward the command: they may be able to reach each
        // other.
        let may_forward = next.forward || any_node || !self.wants_leader(&route) && self.waits > 0;
        self.attempts += 1;
        let command = || v1::Command {
            // This client merges tokens itself.
            session_slot: 0,
            slot_reset: false,
            tag: 0,
            keyspace: keyspace.to_string(),
            keyspace_id: route.keyspace.0,
            range_id: route.range.0,
            range_epoch: route.epoch.0,
            level: options.level.map_or(v1::Level::Unspecified as i32, |level| level.to_wire()),
            accept: accept.iter().map(ToWire::to_wire).collect(),
            id: self.ticket.as_ref().map(Ticket::to_wire),
            token: token.clone(),
            timeout_ms: time.as_millis().clamp(1, u128::from(u32::MAX)) as u32,
            receipt: receipt.to_wire(),
            max_staleness_ms: options.staleness_max.filter(|_| read).map(whole_ms),
            request_id: options.request_id.as_deref().unwrap_or_default().to_string(),
            no_forward: !may_forward,
            region: self.client.region.clone(),
            ack_replicas: if read { 0 } else { options.ack_replicas },
            operation: Some((self.call.operation)(&route)),
            ttl_ms: self.call.ttl_ms,
        };
        if self.unknown {
            Mark::RetriedUnknown.hit();
        }
        let place = Place::Node { node: next.node, route: Arc::clone(&route) };
        let sent = match for_node.filter(|_| self.may_hedge(&route)) {
            Some(node) => self.send_hedged(command, (node, &link), &route, timeout).await,
            None => link.send(command(), for_node, timeout, self.deadline).await,
        };
        let mut reply = match sent {
            Ok(reply) => reply,
            Err(error) => return Err((error, place)),
        };
        let refused = matches!(reply.result, Some(v1::reply::Result::Error(_)));
        if let Some(session) = &options.session
            // An error reply may have no token.
            && !(refused && reply.token.is_empty())
        {
            session.observe(&self.sent, &reply.token, (!refused).then_some(scope));
        }
        match reply.result {
            Some(v1::reply::Result::Error(wire)) => {
                let (Ok(error) | Err(error)) = Error::from_wire(wire);
                Err((if may_forward { error } else { narrow_outcome(error) }, place))
            }
            _ => {
                // Concurrent first requests of a pinned handle may find different keyspaces.
                let pinned = options.pin.as_ref().zip(route.known_keyspace());
                let pinned = pinned.map(|(pin, id)| *pin.get_or_init(|| id));
                if pinned.is_some_and(|pinned| pinned != route.keyspace) {
                    self.unknown = self.call.write;
                    return Err((self.keyspace_changed(), place));
                }
                if options.receipt == ReceiptDetail::None {
                    reply.receipt = None;
                }
                Ok(Served { reply, route, attempts: self.attempts })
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

/// Rounds down to milliseconds, so that the staleness bound is never loosened.
fn whole_ms(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
