//! Brings the local writes that a request [must see](super::demand) into the base.
//!
//! ```text
//!   wait for the streams ─▶ find the last delta of the keys ─┬─ a read waits for its fold
//!                                                            └─ a write queues the fold, and its entry requires it
//! ```

use std::sync::Arc;
use std::time::Duration;

use latitude_probe::{InjectedBug, Mark};
use latitude_range::{OriginState, Reader, has_folded};
use latitude_rpc::ATTEMPT_TIMEOUT_MIN;
use latitude_types::{Error, OriginTimestamps, Reason, Timestamp};
use tokio::time::{Instant, timeout, timeout_at};

use super::demand::Demand;
use super::serve::Serving;
use crate::host::stages::Stage;
use crate::streams::Missing;

/// How long to wait for a proposed fold before proposing it again.
const REPROPOSE_AFTER: Duration = Duration::from_millis(500);
/// How often to request a stream that is late.
const REQUEST_EVERY: Duration = Duration::from_millis(100);
/// The age at which a request stops waiting for a fold.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(800);

// `NOT_FOLDED` must arrive before the attempt times out, or the client has to report the write's outcome as unknown.
const _: () = assert!(WAIT_MAX.as_millis() < ATTEMPT_TIMEOUT_MIN.as_millis());

impl Serving<'_> {
    /// The part of a demand that the base lacks now. If there is none, every later snapshot meets the demand.
    fn missing(&self, demand: &Demand<'_>) -> Option<Missing> {
        let origins = Arc::clone(&self.handle.group.origins().borrow());
        self.kv.streams.missing(self.handle.id(), &origins.span, &origins, demand)
    }

    /// The local writes that a read must see, and that the base lacks now.
    pub(super) fn missing_folds(&self) -> Option<Missing> {
        self.request.session.as_ref()?;
        self.missing(&self.demand())
    }

    /// Like [`Self::missing_folds`], for a snapshot. It may overlook a stable cause that was folded since.
    pub(super) fn missing_in(&self, reader: &Reader<'_>) -> Option<Missing> {
        let meta = reader.meta();
        self.kv.streams.missing(meta.id, &meta.span, &meta.origins, &self.demand())
    }

    pub(super) fn needs_fold(&self) -> bool {
        self.missing_folds().is_some()
    }

    /// On the leader: folds the local writes that a read must see. Every later snapshot contains them.
    pub(super) async fn wait_until_folded(&self) -> Result<(), Error> {
        // Boxed, so that the futures of other requests stay small.
        if self.needs_fold() { Box::pin(self.fold_for_read()).await } else { Ok(()) }
    }

    /// Starts the fold for a read while the leader confirms its quorum. It never resolves, and the caller must
    /// [check again](Self::wait_until_folded), because the entries before the read index may admit an origin.
    pub(super) async fn fold_early(&self) -> std::convert::Infallible {
        let may_need_fold = self.kv.streams.may_have_deltas() || self.demand().lists_writes();
        if may_need_fold && self.handle.leads() {
            drop(self.wait_until_folded().await);
        }
        std::future::pending().await
    }

    async fn fold_for_read(&self) -> Result<(), Error> {
        let (demand, deadline) = (self.demand(), self.fold_by());
        let _waiting = Stage::Dependency.begin();
        loop {
            let folds = self.wait_for_streams(&demand, deadline).await?;
            if folds == OriginTimestamps::default() {
                return Ok(());
            }
            Mark::FoldedForRead.hit();
            let folded = async {
                self.kv.streams.propose_fold(self.handle.id(), folds.clone()).await?;
                // The fold is applied soon or never. In the second case the loop proposes it again.
                let mut origins = self.handle.group.origins();
                let applied = origins.wait_for(|origins| has_folded(origins, &folds));
                let _ = timeout(REPROPOSE_AFTER, async { applied.await.is_ok() }).await;
                Ok::<(), Error>(())
            };
            timeout_at(deadline, folded).await.map_err(|_| self.not_folded_error(&folds))??;
        }
    }

    /// On the leader: returns the origin timestamps that must be folded before the entry of a write. Apply enforces
    /// them, so no lock, split or election can skip the fold.
    pub(super) async fn must_fold(&self) -> Result<OriginTimestamps, Error> {
        if !self.handle.has_streams() {
            return Ok(OriginTimestamps::default());
        }
        let mut demand = self.demand_of_write();
        if self.has_local_context() {
            Box::pin(self.add_contexts(&mut demand)).await?;
        }
        let mut must_fold = self.folds_for(&demand).await?;
        if let Some(demand) = self.demand_for_read_keys() {
            must_fold.join(&self.folds_for(&demand).await?);
        }
        Ok(must_fold)
    }

    async fn folds_for(&self, demand: &Demand<'_>) -> Result<OriginTimestamps, Error> {
        if !demand.lists_writes() && demand.stable_to == Timestamp::ZERO {
            return Ok(OriginTimestamps::default());
        }
        let origins = Arc::clone(&self.handle.group.origins().borrow());
        let mut must_fold =
            match self.kv.streams.missing(self.handle.id(), &origins.span, &origins, demand) {
                None => OriginTimestamps::default(),
                Some(missing) if missing.late_origins().next().is_none() => missing.folds,
                Some(_) => Box::pin(self.wait_for_streams_of_write(demand)).await?,
            };
        // An entry that this leader has not applied yet may admit any other node.
        let is_followed = |node| {
            origins.iter().any(|origin| origin.node == node && origin.state < OriginState::Sealed)
        };
        for node in demand.nodes().filter(|node| !is_followed(*node)) {
            must_fold.advance(node, demand.listed(node));
        }
        Ok(must_fold)
    }

    async fn wait_for_streams_of_write(
        &self,
        demand: &Demand<'_>,
    ) -> Result<OriginTimestamps, Error> {
        self.require_leadership()?;
        let _waiting = Stage::Dependency.begin();
        self.wait_for_streams(demand, self.fold_by()).await
    }

    /// Waits until this replica holds the streams as far as a demand needs them. Returns the folds that it then needs.
    async fn wait_for_streams(
        &self,
        demand: &Demand<'_>,
        deadline: Instant,
    ) -> Result<OriginTimestamps, Error> {
        let mut request_at = Instant::now();
        loop {
            // Subscribe before the check, so that no change is missed.
            let mut changes = self.kv.streams.changes();
            let missing = self.missing(demand).unwrap_or_default();
            if missing.late_origins().next().is_none() {
                return Ok(missing.folds);
            }
            let now = Instant::now();
            if now >= deadline {
                return Err(self.not_folded_error(&missing.all()));
            }
            if now >= request_at {
                self.request_streams(&missing);
                request_at = now + REQUEST_EVERY;
            }
            drop(timeout_at(deadline.min(request_at), changes.changed()).await);
        }
    }

    /// Requests the streams that are late, and finds out whether the missing causes can arrive at all.
    pub(super) fn request_streams(&self, missing: &Missing) {
        let Self { kv, handle, started, .. } = *self;
        for origin in missing.late_origins() {
            if origin == handle.group.replica().node {
                // D does not advance by itself while this node accepts no writes.
                kv.streams.advance_frontier();
            }
            kv.streams.nudge(&kv.cluster, origin);
        }
        for (origin, _) in &missing.causes.by_node {
            kv.streams.survey(&kv.cluster, handle, *origin, started);
        }
    }

    /// On the leader: proposes a fold of the local writes up to `needed`, ahead of the next proposal.
    pub(super) async fn propose_fold_first(&self, needed: &OriginTimestamps) -> Result<(), Error> {
        if *needed == OriginTimestamps::default()
            || has_folded(&self.handle.group.origins().borrow(), needed)
        {
            return Ok(());
        }
        let _waiting = Stage::Dependency.begin();
        Mark::FoldedForWrite.hit();
        let proposed = self.kv.streams.propose_fold(self.handle.id(), needed.clone());
        timeout_at(self.fold_by(), proposed).await.map_err(|_| self.not_folded_error(needed))?
    }

    /// With the injected bug, proposes the folds of a write, and removes them from its entry.
    pub(super) async fn inject_optional_fold(&self, must_fold: &mut OriginTimestamps) {
        if InjectedBug::FoldNotEnforced.is_on() {
            drop(Box::pin(self.propose_fold_first(&std::mem::take(must_fold))).await);
        }
    }

    /// The deadline for a fold.
    fn fold_by(&self) -> Instant {
        self.short_deadline().min(self.started + WAIT_MAX)
    }

    /// The error for a request whose local writes are not folded up to `needed` in time.
    pub(super) fn not_folded_error(&self, needed: &OriginTimestamps) -> Error {
        let message = self.explain_stopped_fold(needed).unwrap_or_else(|| {
            let origins = Arc::clone(&self.handle.group.origins().borrow());
            let behind =
                origins.iter().find(|origin| origin.folded < origin.capped(needed.of(origin.node)));
            let origin = behind.map(|origin| origin.node).unwrap_or_default();
            format!(
                "the operation depends on local writes at {origin}, which have not reached the range's leader: \
                 retry when {origin} is reachable, or begin a new session"
            )
        });
        Error::new(Reason::NotFolded, message)
    }

    /// An error message that names the transaction, if a lock stops the fold up to `needed`.
    pub(super) fn explain_stopped_fold(&self, needed: &OriginTimestamps) -> Option<String> {
        let (range, origins) =
            (self.handle.id(), Arc::clone(&self.handle.group.origins().borrow()));
        origins.iter().map(|origin| origin.node).find_map(|origin| {
            let id = self.kv.streams.stopping_transaction(range, origin, needed.of(origin))?;
            Some(format!(
                "the operation depends on local writes at {origin}, whose fold waits for a lock of transaction \
                 {id} in range {range}: retry, and see `latitude admin transactions` if that lasts"
            ))
        })
    }
}
