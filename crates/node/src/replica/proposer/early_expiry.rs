//! Keeps an entry from ending a lock that is due only because the clock has jumped ([`Jumps`]).
//!
//! Apply ends a lock once an entry's timestamp has passed its expiry. So the leader first renews such a lock in the
//! holder's place, for the real time that it has left. Grants, conditions, strict reads and the sweep then find an
//! ordinary lock that is not due.
//!
//! ```text
//!   timestamp ─▶ can the entry remove a due row? ─▶ has the row real time left? ─▶ renew, apply, and start again
//! ```
//!
//! A row does not show whether it is a lock, so this covers every register with a TTL in a log-only keyspace.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use latitude_clock::Jumps;
use latitude_consensus::{Group, SharedState};
use latitude_range::{Body, Extension, LockOp, Op, Operation, ValueRow, Write};
use latitude_storage::{Batch, Column, Engine, Lane, key, offload};
use latitude_types::{
    ClientId, Dependencies, Error, Key, KeyspaceId, Level, NodeId, OperationId, OperationKind,
    OriginTimestamps, Reason, Timestamp,
};

use super::OPERATIONS_MAX;
use crate::host::Host;
use crate::replica::renewal_times::RenewalTime;

/// The pause before a client retries an entry whose locks could not be renewed.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The keys that the leader has tried to renew for one entry, with their expiries before that.
pub(super) type Tried = BTreeSet<(Key, Timestamp)>;

/// The check for a range that can have locks.
pub(super) struct EarlyExpiry {
    pub(super) host: Arc<Host>,
    pub(super) shared: SharedState,
    pub(super) keyspace: KeyspaceId,
}

/// A row that is due, but has real time left.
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
        let keys = keys_that_may_expire(body);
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
        let renewals = (!early.is_empty()).then(|| renewals(early, group.replica().node, time));
        self.note_renewals(renewals.as_ref().unwrap_or(body), jumps, time).await;
        Ok(renewals)
    }

    async fn find_early(&self, keys: BTreeSet<Key>, jumps: &Jumps, now: Timestamp) -> Vec<Early> {
        if keys.is_empty() {
            return Vec::new();
        }
        let (engine, keyspace, jumps) =
            (Arc::clone(&self.host.engine), self.keyspace, jumps.clone());
        let early = move |key: Key| {
            let row =
                read(&*engine, keyspace, &key).filter(|row| row.exists() && row.is_due(now))?;
            let expires = row.expires()?;
            let noted = RenewalTime::read(&*engine, &key::node::expiry(expires, keyspace, &key));
            let left = jumps.time_left(row.changed().max(noted.not_before), expires, now)?;
            Some(Early { key, fence: row.version.time, expires, left })
        };
        let find = move || keys.into_iter().filter_map(early).take(OPERATIONS_MAX).collect();
        offload(&*self.host.engine, Lane::Foreground, find).await
    }

    /// Notes the time of each renewal of a lock that is older than a jump, so that the jump does not count again.
    async fn note_renewals(&self, body: &Body, jumps: Jumps, now: Timestamp) {
        let Body::Write(write) = body else { return };
        let new_expiry = |operation: &Operation| match operation.op {
            Op::Lock(LockOp::Renew { fence }) if jumps.has_any_between(fence, now) => {
                Some((operation.key.clone(), now.plus_ms(operation.ttl_ms()?)))
            }
            _ => None,
        };
        let renewed: Vec<_> = write.operations.iter().filter_map(new_expiry).collect();
        let Some(first) = renewed.iter().map(|(_, expires)| *expires).min() else { return };
        let (engine, keyspace) = (Arc::clone(&self.host.engine), self.keyspace);
        let note = move || {
            let (mut batch, time) = (Batch::new(), RenewalTime::proposed_at(now));
            for (key, expires) in renewed {
                if read(&*engine, keyspace, &key).and_then(|row| row.expires()) < Some(expires) {
                    batch.put(
                        Column::Node,
                        key::node::expiry(expires, keyspace, &key),
                        time.encode(),
                    );
                }
            }
            engine.write(batch)
        };
        match offload(&*self.host.engine, Lane::Foreground, note).await {
            Ok(()) => self.shared.expiry_hints().written(first),
            // The locks then only last longer.
            Err(error) => tracing::debug!(%error, "cannot note the renewals of locks"),
        }
    }
}

/// The keys that apply removes if they are due.
fn keys_that_may_expire(body: &Body) -> BTreeSet<Key> {
    let reads_rows = |operation: &&Operation| {
        !matches!(
            operation.op,
            Op::Put { .. } | Op::Delete | Op::Lock(LockOp::Renew { .. } | LockOp::Release { .. })
        )
    };
    match body {
        Body::Expire(expire) => expire.keys.iter().cloned().collect(),
        Body::Write(write) => (write.operations.iter().filter(reads_rows))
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
