//! Accepts a write in a full keyspace only if it does not make the keyspace larger.
//!
//! The old rows are read before the write is stored, so they can change in between. One such race is harmless, but a
//! client could repeat it:
//!
//! | race | prevented or bounded by |
//! | --- | --- |
//! | Two writes count on the same freed bytes, or a put restores a key that has been moved. | the [claims](super::claims) |
//! | One of them has lost its request, and with it its claim. | a wait for the entries in flight |
//! | One of them is prepared, and has no row yet. | a wait for its lock |
//! | A condition that fails now holds later. | judging each write as if its conditions held |
//! | One of them is a local write, which waits neither for the log nor for other nodes. | [`Full::has_doubled`] |

use std::sync::Arc;
use std::time::Duration;

use latitude_range::{Edit, Element, Locks, Op, Operation, Prospect, Step, ValueType, WriteResult};
use latitude_types::{Error, KeySpan, Level, OperationId, OperationKind, Reason, Timestamp};
use tokio::time::timeout_at;

use super::claims::Claim;
use crate::kv::read::view::{Target, Unit, View};
use crate::kv::serve::{Serving, internal};
use crate::replica::proposer::{Walk, Written};
use crate::replica::sizes::{Full, refusal};
use crate::streams::{Accepted, Draft};

/// The expected effect of a write on the current rows.
struct Forecast {
    /// The bytes that it adds if its conditions hold. Negative if it frees some.
    growth: i64,
    conditions: Prospect,
}

impl Serving<'_> {
    /// The state of the keyspace, if it is above its limit.
    fn full(&self) -> Option<Full> {
        self.kv.replicas.sizes.full(&self.kv.cluster, self.handle.record.keyspace)
    }

    /// Whether the request must pass [`Self::propose_if_room`] or [`Self::write_if_room`].
    pub(super) fn needs_room(&self) -> bool {
        let operation = &self.request.operation;
        // The deletes of a transaction may pay for its puts in another range, so they need their claims too.
        let matters = |op: &Op| may_grow(op) || operation.transaction().is_some();
        self.kv.replicas.sizes.was_full(self.handle.record.keyspace)
            && operation.writes().any(|(_, op, _)| matters(op))
            && self.full().is_some()
    }

    /// Proposes a log write once, unless it would make the keyspace larger.
    pub(super) async fn propose_if_room(
        &self,
        mut operation: Operation,
        walk: Option<Arc<Walk>>,
    ) -> Result<Written, Error> {
        self.attempt(operation.id)?;
        let _claim = self.claim_room(&mut operation).await?;
        self.propose_unchecked(operation, walk).await
    }

    /// Returns a claim under which the operation adds no more bytes than it was granted.
    async fn claim_room(&self, operation: &mut Operation) -> Result<Claim<'_>, Error> {
        let (id, mut locks) = (operation.id, self.handle.group.locks());
        let granted = self.request.granted_bytes.map_or(0, i64::from);
        loop {
            let claim = self.claim_keys(OperationKind::Log).await?;
            if !self.request.operation.writes().any(|(_, op, _)| may_grow(op)) {
                return Ok(claim);
            }
            self.apply_earlier_entries(self.give_up_at()).await?;
            // Read before the rows, so that one of the two shows each transaction.
            let is_locked = self.meets_prepared_write(&locks.borrow(), &id);
            let Forecast { growth, conditions } = self.forecast(id, None).await?;
            let fits = !is_locked && growth <= granted;
            if fits || conditions == Prospect::Fails || self.has_first_copy(id).await? {
                return Ok(claim);
            }
            if !is_locked {
                self.reject(operation, conditions)?;
                return Ok(claim);
            }
            // The write has passed the queue at the locks, so the holder's Finish is normally in flight.
            drop(claim);
            let unlocked = locks.wait_for(|locks| !self.meets_prepared_write(locks, &id));
            if !timeout_at(self.short_deadline(), unlocked).await.is_ok_and(|locks| locks.is_ok()) {
                let message = "a transaction has locked a key of a full keyspace: retry";
                return Err(Error::new(Reason::TooManyRequests, message)
                    .retry_after(Duration::from_millis(1)));
            }
        }
    }

    /// Rejects an operation that would add data. If a condition may fail, it lets the log tell the client instead: a
    /// worker that has lost a job to another one must see a failed condition, and no error.
    fn reject(&self, operation: &mut Operation, conditions: Prospect) -> Result<(), Error> {
        let invalid = |error: latitude_range::DecodeError| internal(error.into());
        if conditions == Prospect::Holds {
            return Err(self.keyspace_full());
        }
        // A vote is final, and the other ranges may still grant bytes.
        let is_prepare = matches!(operation.step().map_err(invalid)?, Some(Step::Prepare(_)));
        if is_prepare && self.request.granted_bytes.is_none() {
            return Err(self.keyspace_full());
        }
        operation.make_fail().map_err(invalid)
    }

    /// Turns the failure of the condition that [`Operation::make_fail`] has added into its error.
    pub(super) fn check_added_condition(&self, done: &WriteResult) -> Result<(), Error> {
        match (done, self.request.operation.transaction()) {
            (WriteResult::Failed { condition }, Some(transaction))
                if *condition as usize >= transaction.conditions.len() =>
            {
                Err(self.keyspace_full())
            }
            _ => Ok(()),
        }
    }

    /// The bytes that this range's part of a transaction adds. Once the range has voted yes, its locks keep that exact.
    pub(crate) async fn measure_part(&self, id: OperationId) -> Result<i64, Error> {
        self.apply_earlier_entries(self.give_up_at()).await?;
        Ok(self.forecast(id, None).await?.growth)
    }

    /// Stores a local write, unless it would make the keyspace larger.
    pub(super) async fn write_if_room(&self, draft: Draft) -> Result<Accepted, Error> {
        let _claim = self.claim_keys(OperationKind::Local).await?;
        let refusal = match self.full() {
            Some(full) if full.has_doubled => Some(full.refusal_of_local_write()),
            _ => {
                let forecast = self.forecast(draft.id, Some(draft.removed_ids.clone())).await?;
                (forecast.growth > 0).then(|| self.keyspace_full())
            }
        };
        if let Some(refusal) = refusal
            && !self.has_first_copy(draft.id).await?
        {
            return Err(refusal);
        }
        self.kv.streams.write(draft, self.end_of_queueing()).await
    }

    async fn claim_keys(&self, kind: OperationKind) -> Result<Claim<'_>, Error> {
        let (record, operation) = (&self.handle.record, &self.request.operation);
        // Other writes replace one value or field in place. In any order, they leave it no longer than it was.
        let may_move_bytes = record.value_type == ValueType::Siblings
            || matches!(
                operation.as_write(),
                Some((_, Op::Transact | Op::Edit(_) | Op::Load(_), _))
            );
        let keys = operation.writes().map(|(key, ..)| key).collect();
        let claim = self.kv.claims.take(record.keyspace, kind, keys, may_move_bytes);
        timeout_at(self.give_up_at(), claim).await.map_err(|_| {
            let message =
                "the deadline passed behind other writes to the same key of a full keyspace";
            Error::new(Reason::DeadlineExceeded, message)
        })
    }

    /// Whether another transaction has prepared a write to one of the request's keys.
    fn meets_prepared_write(&self, locks: &Locks, id: &OperationId) -> bool {
        let keys = self.request.operation.writes().map(|(key, ..)| key.as_bytes());
        keys.flat_map(|key| locks.on(key)).any(|lock| lock.is_exclusive && lock.id != *id)
    }

    /// Reads the old rows, with all local writes that this node has. `listed` has the ids that a local write removes.
    async fn forecast(
        &self,
        id: OperationId,
        listed: Option<Vec<OperationId>>,
    ) -> Result<Forecast, Error> {
        self.read_base(move |serving, pass| {
            let Serving { kv, handle, request, .. } = *serving;
            let operation = &request.operation;
            let spans: Vec<_> = operation.writes().map(|(key, ..)| KeySpan::of_key(key)).collect();
            // A due key counts until the log removes it.
            let (level, unit, now) = (Level::Eventual, Unit::Nothing, Timestamp::ZERO);
            let view = View::open(&Target { kv, handle, level, spans: &spans, unit, now });
            let base = view.base(serving, pass);
            let read = view.read(kv, handle, base.reader().map_err(internal)?, |reader| {
                let mut growth = 0;
                for (key, op, context) in operation.writes() {
                    if !reader.meta().span.contains(key.as_bytes()) {
                        return Err(latitude_range::Refusal::Moved.into_error());
                    }
                    let removed_ids = listed.as_deref().unwrap_or(context);
                    growth += reader.growth(key, &id, op, removed_ids).map_err(internal)?;
                    if let Op::Edit(edit) = op
                        && id.kind == OperationKind::Local
                        && let Some(row) = reader.get(key).map_err(internal)?
                    {
                        growth += bytes_only_hidden(edit, row.content.elements());
                    }
                }
                let conditions = operation.transaction().map_or(&[][..], |of| &of.conditions);
                Ok(Forecast { growth, conditions: reader.prospect(conditions).map_err(internal)? })
            })?;
            Ok(read.for_write())
        })
        .await
    }

    fn keyspace_full(&self) -> Error {
        refusal(&self.kv.cluster.catalog.current(), self.handle.record.keyspace)
    }
}

/// The bytes by which a local edit shortens fields. Their old values stay as hidden copies, which no count shows, so
/// these bytes must not pay for other fields.
fn bytes_only_hidden(edit: &Edit, live: &[Element]) -> i64 {
    let mut hidden = 0;
    for (field, value) in &edit.put {
        let from_field = &live[live.partition_point(|copy| copy.name < *field)..];
        let copies = from_field.iter().take_while(|copy| copy.name == *field);
        if let Some(visible) = copies.max_by_key(|copy| copy.time()) {
            hidden += visible.value.len().saturating_sub(value.len());
        }
    }
    hidden as i64
}

/// Whether the effect of an operation depends on the old row. A touch carries no value that its key lacks.
fn may_grow(op: &Op) -> bool {
    !op.traits().frees_space && !matches!(op, Op::Touch(_))
}
