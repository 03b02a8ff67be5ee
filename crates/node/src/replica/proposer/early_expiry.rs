//! Keeps an entry from ending a lock that is due only because the clock has jumped ([`Jumps`]).
//!
//! Apply ends a lock once an entry's timestamp has passed its expiry. So before an entry uses a lock that was last
//! renewed before a jump, the leader renews it in the holder's place, for the real time that it has left. Grants,
//! renewals, conditions, strict reads and the sweep then find an ordinary lock.
//!
//! ```text
//!   timestamp ─▶ a lock with a jump since its renewal? ─▶ has it real time left? ─▶ renew, apply, and start again
//! ```
//!
//! The row has the time of that renewal, so the jump counts once, also after a split, a restart or an election.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use latitude_clock::Jumps;
use latitude_consensus::Group;
use latitude_directory::RangeRecord;
use latitude_probe::InjectedBug;
use latitude_range::{Body, Extension, LockOp, Op, Operation, ValueRow, ValueType, Write};
use latitude_storage::{Column, Engine, Lane, key, offload};
use latitude_types::{
    ClientId, Dependencies, Error, Key, KeyspaceId, Level, NodeId, OperationId, OperationKind,
    OriginTimestamps, RangeId, Reason, Timestamp,
};

use super::batch::OPERATIONS_MAX;
use crate::host::Host;

/// The pause before a client retries an entry whose locks could not be renewed.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The keys that the leader has tried to renew for one entry, with their expiries before that.
pub(super) type Tried = BTreeSet<(Key, Timestamp)>;

/// The check for a range that can have locks.
pub(super) struct EarlyExpiry {
    pub(super) host: Arc<Host>,
    pub(super) keyspace: KeyspaceId,
}

/// A lock whose expiry is too early for the real time that it has left.
struct Early {
    key: Key,
    fence: Timestamp,
    expires: Timestamp,
    left: Duration,
}

impl EarlyExpiry {
    /// `None` if the body may get the timestamp `time`. Otherwise returns an entry to propose in its place. Check the
    /// body again once all entries are applied, which `is_drained` reports.
    pub(super) async fn check(
        &self,
        group: &Group,
        (body, tried): (&Body, &mut Tried),
        time: Timestamp,
        is_drained: bool,
    ) -> Result<Option<Body>, Error> {
        // Read after the timestamp was taken, so that they include every jump before it.
        let jumps = self.host.clock.hybrid().jumps();
        if jumps.is_empty() {
            return Ok(None);
        }
        let keys = keys_at_risk(body, &jumps, time);
        // The rows lack the entries in flight, and one from before the jump may take or renew a lock.
        let applied = group.applied_position().1.time;
        if !keys.is_empty() && !is_drained && jumps.has_any_between(applied, time) {
            return Ok(Some(Body::Write(Write::default())));
        }
        let early = self.find_early(keys, &jumps, time).await;
        if !early.iter().all(|row| tried.insert((row.key.clone(), row.expires))) {
            let message = "the clock has jumped, and a lock cannot be renewed while a transaction writes its key: retry";
            return Err(Error::new(Reason::TooManyRequests, message).retry_after(RETRY_AFTER));
        }
        Ok((!early.is_empty()).then(|| renewals(early, group.replica().node, time)))
    }

    async fn find_early(&self, keys: BTreeSet<Key>, jumps: &Jumps, now: Timestamp) -> Vec<Early> {
        if keys.is_empty() {
            return Vec::new();
        }
        let (engine, keyspace, jumps) =
            (Arc::clone(&self.host.engine), self.keyspace, jumps.clone());
        let early = move |key: Key| {
            let row = read(&*engine, keyspace, &key)?;
            let renewed = row.renewed().filter(|renewed| jumps.has_any_between(*renewed, now))?;
            let expires = row.expires()?;
            let left = jumps.time_left(renewed, expires, now)?;
            Some(Early { key, fence: row.version.time, expires, left })
        };
        let find = move || keys.into_iter().filter_map(early).take(OPERATIONS_MAX).collect();
        offload(&*self.host.engine, Lane::Foreground, find).await
    }
}

/// Whether clients can take locks in a range.
pub(super) fn can_have_locks(range: &RangeRecord) -> bool {
    range.log_only && range.value_type == ValueType::Register && range.id != RangeId::META
}

/// The keys that apply removes if they are due, and the locks whose renewal would hide a jump.
fn keys_at_risk(body: &Body, jumps: &Jumps, now: Timestamp) -> BTreeSet<Key> {
    let is_at_risk = |operation: &&Operation| match operation.op {
        Op::Put { .. } | Op::Delete | Op::Lock(LockOp::Release { .. }) => false,
        // Its TTL may be shorter than the time that an earlier request has granted.
        Op::Lock(LockOp::Renew { fence }) => {
            jumps.has_any_between(fence, now) && !InjectedBug::RenewalHidesJump.is_on()
        }
        _ => true,
    };
    match body {
        Body::Expire(expire) => expire.keys.iter().cloned().collect(),
        Body::Write(write) => (write.operations.iter().filter(is_at_risk))
            .flat_map(|operation| operation.accesses().unwrap_or_default().keys)
            .map(|(key, _)| key)
            .collect(),
        _ => BTreeSet::new(),
    }
}

/// A damaged row counts as absent. Applying the entry reports the damage.
fn read(engine: &dyn Engine, keyspace: KeyspaceId, key: &Key) -> Option<ValueRow> {
    ValueRow::decode(&engine.get(Column::Base, &key::base::value_key(keyspace, key)).ok()??).ok()
}

/// The entry that renews these rows at `time`. Each renewal names its fence, so it affects no other holder.
fn renewals(rows: Vec<Early>, node: NodeId, time: Timestamp) -> Body {
    // A node issues each timestamp once, so no other entry has this client id.
    let client = ClientId((u128::from(node.0) << 64 | u128::from(time.0)).to_be_bytes());
    let birth = Timestamp(time.0 - 1);
    let renewal = |(sequence, Early { key, fence, left, .. })| Operation {
        id: OperationId { birth, client, sequence, kind: OperationKind::Log },
        answered_below: sequence,
        level: Level::Strict,
        key,
        op: Op::Lock(LockOp::Renew { fence }),
        removed_ids: Vec::new(),
        must_fold: OriginTimestamps::default(),
        deps: Dependencies::default(),
        extensions: vec![Extension::ttl(left)],
    };
    Body::Write(Write { segments: Vec::new(), operations: (1..).zip(rows).map(renewal).collect() })
}
