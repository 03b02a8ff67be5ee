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
use latitude_types::{Error, OperationId, Reason, WriteTime, Writer};

use crate::kv::request::Request;

/// The younger writes that make the node refuse a write which it does not know yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::kv::write) enum Check {
    /// None. The node has made the id, or another attempt may have taken effect.
    Nothing,
    /// Those that would defeat it.
    Defeat,
    /// Any write to its row. The session has made a write after this id, and a late copy of a remove would take an
    /// element with that id.
    Row,
}

impl Check {
    pub(in crate::kv::write) fn of(request: &Request) -> Self {
        match request.id {
            _ if request.id_replaceable => Self::Defeat,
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

    /// Checks a write against the row that this node shows.
    pub(super) fn against_row(
        self,
        id: &OperationId,
        op: &Op,
        value_type: ValueType,
        row: &ValueRow,
    ) -> Result<(), Error> {
        let rival = match (self, value_type) {
            // The order of adds does not matter.
            (Self::Nothing, _) | (_, ValueType::Counter) => None,
            (_, ValueType::Register) if matches!(op, Op::Touch(_)) => {
                row.touched().max(Some(row.version))
            }
            (Self::Row, _) | (_, ValueType::Register) => Some(row.version),
            (Self::Defeat, _) => youngest_of_fields(op, row),
        };
        rival.map_or(Ok(()), |rival| self.against(id, rival))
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
    let message = "the key has a write that is younger than the id of this one, and would defeat it: send it again \
                   with a new id or `Idempotency-Key`";
    Error::new(Reason::IdBehind, message)
}
