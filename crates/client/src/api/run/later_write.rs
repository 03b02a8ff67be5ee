//! Makes a local write win over the writes that its node has accepted before.
//!
//! The birth of an id comes from an estimate, so it can be below that of a write that was acknowledged earlier. An
//! attempt therefore offers to replace its id. If the write would lose, the node refuses it with `ID_BEHIND`, and the
//! client sends it again with a birth above the node's clock.
//!
//! Invariant: an id is replaced only if no attempt with it can take effect.

use std::sync::Arc;

use latitude_rpc::pb::v1;
use latitude_types::{Error, Level, NodeId, Reason, Timestamp};
use tokio::time::{Instant, timeout_at};

use super::attempt::Destination;
use super::{Place, Run, Step};
use crate::model::write_order::Turn;
use crate::net::link::Permit;

/// The state of the offer to replace a write's id.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Replacement {
    Offered,
    /// This node has refused the id, at this time of its clock.
    Due(NodeId, Timestamp),
    /// The refusal of this node is answered. It gets no further offer, so that a hot key cannot starve the write.
    Settled(NodeId),
}

impl Run<'_> {
    /// Whether an attempt at `node` offers to replace the id. The cached default level may be stale, so a handle
    /// without a level always offers it. A log write ignores the offer.
    pub(super) fn offers_id_to(&self, node: NodeId) -> bool {
        self.call.write
            && !self.call.conditional
            && !self.unknown
            && !self.call.keyspace.options().level.is_some_and(Level::writes_through_log)
            && self.replacement != Replacement::Settled(node)
    }

    pub(super) fn on_id_behind(&self, error: &Error) -> Step {
        match self.replacement {
            Replacement::Due(..) => Step::AtOnce,
            Replacement::Offered | Replacement::Settled(_) => Step::Fail(error.clone()),
        }
    }

    /// Gives a write the id for its next attempt. If it must wait for other writes, it drops `permit`, which they may
    /// need, and returns false afterwards.
    pub(super) async fn prepare_id(
        &mut self,
        destination: &Destination,
        operation: &v1::command::Operation,
        permit: &mut Option<Permit>,
    ) -> Result<bool, (Error, Place)> {
        if self.ticket.is_some() {
            let Replacement::Due(node, clock) = self.replacement else { return Ok(true) };
            *permit = None;
            // Boxed, so that the future of an operation stays small.
            Box::pin(self.answer_refusal(destination, node, clock)).await?;
            return Ok(false);
        }
        // The turn comes before the id, so that a refused write sees each write whose id is below its new one.
        if self.turn.is_none() && !self.wants_leader(&destination.route) {
            let order = self.call.keyspace.recording_session().write_order();
            self.turn = order.enter(destination.route.keyspace, operation);
        }
        self.replacement = Replacement::Offered;
        self.ticket = Some(self.assign_id(destination, Timestamp::ZERO).await?);
        if !self.turn.as_ref().is_some_and(Turn::was_held) {
            return Ok(true);
        }
        *permit = None;
        Box::pin(self.hold(destination)).await.map(|()| false)
    }

    /// Waits for the earlier writes to the key. They may have taken new ids, so this write then needs one too.
    async fn hold(&mut self, destination: &Destination) -> Result<(), (Error, Place)> {
        let Some(turn) = &self.turn else { return Ok(()) };
        let _ = timeout_at(self.end_of_patience(), turn.earlier_ended()).await;
        turn.release();
        if turn.is_refusable() {
            self.replace_id(destination, Timestamp::ZERO).await
        } else {
            Ok(())
        }
    }

    /// The write keeps its id if an earlier attempt may take effect.
    async fn answer_refusal(
        &mut self,
        destination: &Destination,
        node: NodeId,
        clock: Timestamp,
    ) -> Result<(), (Error, Place)> {
        self.replacement = Replacement::Offered;
        if !self.unknown {
            self.replace_id(destination, clock).await.map_err(|(error, place)| {
                if error.reason != Reason::TokenFromFuture {
                    return (error, place);
                }
                let message =
                    format!("the clock of {node} is far ahead of the other nodes' clocks");
                let place = Place::Node { node, route: Arc::clone(&destination.route) };
                (Error::new(Reason::ClockUnsynced, message), place)
            })?;
        }
        self.replacement = Replacement::Settled(node);
        Ok(())
    }

    /// Takes an id above `floor`, unless a later write of the session overwrites this one.
    async fn replace_id(
        &mut self,
        destination: &Destination,
        floor: Timestamp,
    ) -> Result<(), (Error, Place)> {
        let ticket = self.assign_id(destination, floor).await?;
        let is_overwritten = match &self.turn {
            Some(turn) => {
                timeout_at(self.end_of_patience(), turn.is_overwritten()).await == Ok(true)
            }
            None => false,
        };
        if !is_overwritten {
            self.ticket = Some(ticket);
        }
        Ok(())
    }

    /// When to stop waiting for another write. Its caller may have a longer timeout, or may have stopped polling it.
    fn end_of_patience(&self) -> Instant {
        self.deadline - self.deadline.saturating_duration_since(Instant::now()) / 2
    }
}
