//! Walks the long spans of a step at its leader, before the step is proposed. See `docs/internals/transactions.md`.

use std::ops::ControlFlow;
use std::sync::Arc;

use latitude_range::{SpanNotes, Transaction};
use latitude_storage::{Lane, Tier, offload};
use latitude_types::{Error, KeySpan, Reason, Timestamp};
use parking_lot::Mutex;
use tokio::time::timeout_at;

use crate::host::stages::Stage;
use crate::kv::disk::{Obstacle, Pass};
use crate::kv::query::yielding;
use crate::kv::serve::{Serving, internal};
use crate::replica::proposer::Walk;

/// The most walks of a node at a time. The store's other background threads stay free.
pub(crate) const WALKS_MAX: usize = 2;

impl Serving<'_> {
    /// Walks the spans of the request's step, unless apply can read them quickly.
    pub(super) async fn walk_long_spans(&self) -> Result<Option<Arc<Walk>>, Error> {
        let Some(part) = self.request.operation.transaction() else { return Ok(None) };
        if part.conditions.iter().all(|condition| condition.span().is_none())
            || !self.has_long_spans().await?
        {
            return Ok(None);
        }
        let walk = timeout_at(self.give_up_at(), Box::pin(self.walk(part))).await.map_err(|_| {
            let message = "the deadline passed while the leader checked the scans of the transaction: start them \
                           after the deleted keys, or use a longer timeout";
            Error::new(Reason::DeadlineExceeded, message)
        })??;
        Ok(Some(Arc::new(walk)))
    }

    async fn has_long_spans(&self) -> Result<bool, Error> {
        match self.handle.record.value_type.has_elements() {
            // The probe learns the size of a collection only after it has decoded it.
            true => Box::pin(self.read_base_again(Obstacle::Large, probe)).await,
            false => self.read_base(probe).await,
        }
    }

    async fn walk(&self, part: &Transaction) -> Result<Walk, Error> {
        let Self { kv, handle, .. } = *self;
        // Step 1: each entry from here on is noted.
        let notes = Arc::new(Mutex::new(SpanNotes::new(part.spans())));
        let barrier = handle.proposer.start_notes(&notes).await?;

        // Step 2: each earlier entry is applied, including those of earlier leaders.
        let waiting = Stage::Quorum.begin();
        handle.proposer.settled(barrier).await?;
        if !handle.group.has_applied_entry_of(barrier.token) {
            handle.closes.call().await?;
        }
        drop(waiting);

        // Step 3: any later snapshot has all changes that are neither noted nor locked.
        let _waiting = Stage::Disk.begin();
        let permit = Arc::clone(&kv.walks).acquire_owned().await;
        let (host, range, step) = (Arc::clone(&kv.host), handle.id(), part.clone());
        let awaited = Arc::downgrade(&notes);
        let job = move || {
            let (_permit, snapshot) = (permit, host.engine.snapshot_in(Tier::Bulk));
            let (mut rows, mut share_core) = (0, yielding());
            step.walk_spans(range, &*snapshot, |bytes| {
                share_core(bytes);
                rows += 1;
                match rows > host.config.limits.walked_rows_max || awaited.strong_count() == 0 {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            })
        };
        let walked = offload(&*kv.host.engine, Lane::Background, job).await.map_err(internal)?;
        let walked = walked.ok_or_else(|| self.too_many_deletions())?;
        Ok(Walk { walked, notes, leadership: barrier.token })
    }

    fn too_many_deletions(&self) -> Error {
        let message = format!(
            "in range {}, the scans of the transaction pass more than {} rows and deleted keys: start them after the \
             deleted keys. Those stay {}",
            self.handle.id(),
            self.kv.host.config.limits.walked_rows_max,
            self.oldest_hold()
                .unwrap_or_else(|| "for ten minutes, or for the keyspace's --keep-deletes".into()),
        );
        Error::new(Reason::BatchTooLarge, message)
    }

    /// Describes the end of the oldest hold on the range's tombstones.
    fn oldest_hold(&self) -> Option<String> {
        let (keyspace, bounds) = (self.handle.record.keyspace, self.handle.group.span());
        let oldest = self.kv.replicas.holds.lock().oldest(keyspace, &bounds, |_, _| true)?;
        let is_oldest = |(_, mark): &(KeySpan, Timestamp)| *mark == oldest;
        let consumers = self.kv.consumers.lock();
        Some(match consumers.iter().find(|consumer| consumer.marks.iter().any(is_oldest)) {
            Some(consumer) => format!("until the consumer {:?} has read them", consumer.name),
            None => "until the next backup".into(),
        })
    }
}

fn probe(serving: &Serving<'_>, pass: Pass<'_>) -> Result<bool, Error> {
    let Serving { kv, handle, request, .. } = *serving;
    let part = request.operation.transaction().expect("a step with spans has conditions");
    let snapshot = kv.host.engine.snapshot_in(pass.tier);
    let rows_max = kv.host.config.limits.short_span_rows_max;
    part.has_long_spans(handle.id(), &*snapshot, rows_max).map_err(internal)
}
