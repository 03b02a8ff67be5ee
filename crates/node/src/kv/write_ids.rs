//! Operation ids for writes that arrive without one.

use std::collections::BTreeSet;

use latitude_types::{ClientId, Error, OperationId, OperationKind, Reason, Timestamp};
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;

use super::Kv;
use crate::kv::request::{Request, WriteId};

/// Generates the ids of writes that arrive without one.
pub(crate) struct OwnIds {
    client: ClientId,
    next: u64,
    last_birth: Timestamp,
    /// The sequence numbers of writes in flight.
    outstanding: BTreeSet<u64>,
}

impl OwnIds {
    pub(crate) fn new(random: &mut SmallRng) -> Self {
        let mut client = [0; 16];
        random.fill_bytes(&mut client);
        Self {
            client: ClientId(client),
            next: 1,
            last_birth: Timestamp::ZERO,
            outstanding: BTreeSet::new(),
        }
    }

    fn next(&mut self, now: Timestamp, kind: OperationKind) -> WriteId {
        self.last_birth = self.last_birth.max(now);
        let sequence = self.next;
        self.next += 1;
        self.outstanding.insert(sequence);
        let answered_below = self.outstanding.first().copied().unwrap_or(sequence);
        let id = OperationId { birth: self.last_birth, client: self.client, sequence, kind };
        WriteId { id, answered_below }
    }
}

/// An id that this node created for one write. Drop it only after the last attempt, because the range may
/// then discard the stored result.
pub(crate) struct OwnId<'a> {
    pub(crate) id: WriteId,
    ids: &'a Mutex<OwnIds>,
}

impl<'a> OwnId<'a> {
    /// Creates an id whose birth is the current time.
    pub(crate) async fn make(kv: &'a Kv, kind: OperationKind) -> Result<Self, Error> {
        let now = kv.host.clock.now().await?;
        let id = kv.own_ids.lock().next(now, kind);
        Ok(Self { id, ids: &kv.own_ids })
    }
}

impl Drop for OwnId<'_> {
    fn drop(&mut self) {
        self.ids.lock().outstanding.remove(&self.id.id.sequence);
    }
}

/// Creates an id for a write that has none, so that every node recognizes a retry.
pub(super) async fn own_id<'a>(kv: &'a Kv, request: &Request) -> Result<OwnId<'a>, Error> {
    if kv.cluster.peers.is_unsynced() {
        let message = "this node's clock differs from those of most nodes, so it cannot create an operation \
         id: set an id on the write, or try another node";
        return Err(Error::new(Reason::ClockUnsynced, message));
    }
    OwnId::make(kv, request.id_kind()).await
}
