//! Refuses a local write that would lose to a write from before it began.
//!
//! The version of a local write is the birth of its id, and a client's births lag the clocks of the nodes. So a write
//! can be older than one that this node had acknowledged before the client began it.
//!
//! ```text
//!   client A ── put ──▶ node ── ok
//!   client B               birth below A's ── put ──▶ node: ID_BEHIND ──▶ new birth ── put ──▶ node ── ok
//! ```
//!
//! The node must not raise the birth itself. A delayed first attempt would then overwrite the writes that followed its
//! own retry. Only the client knows that no other attempt can take effect.

use latitude_consistency::Token;
use latitude_range::{Listing, Op, ValueRow, ValueType};
use latitude_types::{Error, OperationId, Reason, Timestamp, WriteTime, Writer};

use crate::kv::request::Request;

/// The younger writes that make the node refuse a write which it does not know yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::kv::write) enum Check {
    /// None. The node has made the id, or another attempt may have taken effect.
    Nothing,
    /// Those that would replace its value.
    Defeat,
    /// Any write to its row. A late copy of a younger remove would take the element that this write adds, and its TTL
    /// could only extend the expiry.
    Row,
}

/// A local write that the node does not know yet.
#[derive(Clone, Copy)]
pub(super) struct LocalWrite<'a> {
    pub(super) id: &'a OperationId,
    pub(super) op: &'a Op,
    pub(super) value_type: ValueType,
    pub(super) has_ttl: bool,
}

impl Check {
    pub(in crate::kv::write) fn of(request: &Request) -> Self {
        match request.id {
            _ if request.id_replaceable => Self::Row,
            Some(write) if write.id.tag().is_some() => {
                request.session.as_ref().map_or(Self::Nothing, |of| Self::of_key(&write.id, of))
            }
            _ => Self::Nothing,
        }
    }

    /// The id comes from an `Idempotency-Key`, which an HTTP client fetches with its session. If the session has moved
    /// on since, the key was fetched before an earlier request.
    fn of_key(id: &OperationId, session: &Token) -> Self {
        let own = session.own();
        let last_write = own.by_node.iter().map(|(_, time)| *time).fold(own.floor, Ord::max);
        if id.birth < last_write {
            Self::Row
        } else if id.birth < session.clock() {
            Self::Defeat
        } else {
            Self::Nothing
        }
    }

    /// Checks a write against the row that this node shows, and the youngest unfolded write to that row.
    pub(super) fn against_row(
        self,
        LocalWrite { id, op, value_type, has_ttl }: LocalWrite<'_>,
        row: Option<&ValueRow>,
        unfolded: Option<WriteTime>,
    ) -> Result<(), Error> {
        let covers_row = match value_type {
            ValueType::Register => true,
            // The order of adds matters only for the expiry.
            ValueType::Counter => self == Self::Row && has_ttl,
            _ => self == Self::Row,
        };
        let touched = row.and_then(ValueRow::touched).filter(|_| matches!(op, Op::Touch(_)));
        let of_row = row.map(|row| row.version).max(touched).max(unfolded).filter(|_| covers_row);
        // The youngest write to the row may be the client's own, to another field.
        let of_fields = row.and_then(|row| youngest_of_fields(op, row));
        of_row.into_iter().chain(of_fields).try_for_each(|rival| self.against(id, rival))
    }

    /// Checks a write against an expiry that has passed. Born before it, the write would expire with the old content, or
    /// bring that back.
    pub(super) fn against_expiry(
        self,
        id: &OperationId,
        expired: Option<Timestamp>,
    ) -> Result<(), Error> {
        if self != Self::Row || expired.is_none_or(|expired| expired <= id.birth) {
            return Ok(());
        }
        let message = "the key has expired since the id of this write was made. If no earlier attempt can have taken \
                       effect, send it again with a new id or `Idempotency-Key`";
        Err(Error::new(Reason::IdBehind, message))
    }

    /// Checks a remove that would leave a younger element. A new id takes that element without another origin, so also
    /// in a partition.
    pub(super) fn against_listing(self, listing: &Listing) -> Result<(), Error> {
        match self != Self::Nothing && listing.is_superseded {
            true => Err(id_behind()),
            false => Ok(()),
        }
    }

    /// Checks a write against the youngest write that would defeat it.
    pub(in crate::kv::write) fn against(
        self,
        id: &OperationId,
        rival: WriteTime,
    ) -> Result<(), Error> {
        // A younger write of the same client began later. With a new id, this write would overtake it.
        let is_own = rival.writer == Writer::Client(id.client);
        match self == Self::Nothing || is_own || rival < WriteTime::of_local_write(id) {
            true => Ok(()),
            false => Err(id_behind()),
        }
    }
}

/// The time of the youngest value among the fields that a write puts.
fn youngest_of_fields(op: &Op, row: &ValueRow) -> Option<WriteTime> {
    let youngest = |field| row.content.copies_of(field).iter().map(|copy| copy.time()).max();
    match op {
        Op::MapPut { field, .. } => youngest(field),
        Op::Edit(edit) => edit.put.iter().filter_map(|(field, _)| youngest(field)).max(),
        _ => None,
    }
}

fn id_behind() -> Error {
    let message = "the key has a write that is younger than the id of this one. If no earlier attempt can have taken \
                   effect, send it again with a new id or `Idempotency-Key`";
    Error::new(Reason::IdBehind, message)
}
