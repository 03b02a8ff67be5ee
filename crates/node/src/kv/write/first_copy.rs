//! Recognizes the retry of an applied write before a lack of room would reject it. Its client needs the first result.

use latitude_range::{Lookup, Refusal};
use latitude_types::{CommitTimestamp, Error, OperationId, OperationKind, Outcome};
use tokio::time::{Instant, timeout_at};

use crate::kv::serve::{Serving, internal};

impl Serving<'_> {
    /// Whether this replica has a first copy of the write, so that another copy adds nothing.
    ///
    /// # Errors
    /// The replica can no longer know, because the id has expired or is retired.
    pub(super) async fn has_first_copy(&self, id: OperationId) -> Result<bool, Error> {
        let Self { kv, handle, request, .. } = *self;
        let is_log = id.kind == OperationKind::Log;
        // Memory comes first: a transaction's record and a delta leave it only after the base has their ids.
        let is_in_memory = match is_log {
            true => handle.group.locks().borrow().record(&id).is_some_and(|record| {
                request.operation.transaction().is_some_and(|part| part.writes == record.writes)
            }),
            false => kv.streams.holds(handle.id(), &id),
        };
        if is_in_memory {
            return Ok(true);
        }
        let is_in_base = self.read_base(move |serving, pass| {
            let base = serving.base(pass);
            let reader = base.reader().map_err(internal)?;
            if !is_log {
                let (key, op, _) = serving.request.operation.as_write().expect("it is a write");
                return reader.knows_local_write(key, &id, op).map_err(internal);
            }
            match reader.look_up_log_id(&id).map_err(internal)? {
                Lookup::Known(_) => Ok(true),
                Lookup::Retired => Err(Refusal::IdRetired.into_error()),
                // The other write's result may expire before this one is applied.
                Lookup::Reused | Lookup::New => Ok(false),
            }
        });
        match is_in_base.await? {
            false if id.expires_at() < kv.host.clock.hybrid().peek() => {
                Err(Refusal::IdExpired.into_error())
            }
            found => Ok(found),
        }
    }

    /// Waits until this leader has applied every entry that it or an earlier leader has proposed so far.
    pub(super) async fn apply_earlier_entries(&self, until: Instant) -> Result<(), Error> {
        let handle = self.handle;
        let applied = async {
            let barrier = handle.proposer.barrier().await?;
            if handle.group.applied_position().0.term < barrier.token.term {
                handle.strict_read_barrier(CommitTimestamp::ZERO).await?;
            }
            handle.proposer.settled(barrier).await
        };
        let result = timeout_at(until, applied).await.unwrap_or_else(|_| Err(self.timeout_error()));
        result.map_err(|error| Error { outcome: Outcome::NotApplied, ..error })
    }
}
