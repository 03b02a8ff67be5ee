//! Gets a result with all its causes, after a causal read has found gaps.
//!
//! ```text
//!   pin a snapshot ─▶ wait for the gaps ─▶ read again ─ new gaps ─▶ add the causes to the pinned snapshot
//!                            ▲                                                      │ gaps left
//!                            └──────────────────────────────────────────────────────┘
//! ```
//!
//! Reading again is not enough. While a link lags, the base of a busy key is always ahead of its causes.

use std::time::Duration;

use latitude_range::{Decoder, Reader};
use latitude_storage::Tier;
use latitude_types::{Error, Timestamp};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::unmet::{RESULT, Unmet, Waiter};
use super::view::{Gaps, Target, Unchecked, View};
use crate::kv::Kv;
use crate::kv::serve::internal;
use crate::replica::handle::Replica;

/// The pause after each round. The streams learn of a change of the base a moment after its readers, so a wait can end
/// at once although the gap stays.
const PAUSE: Duration = Duration::from_millis(5);

impl Gaps {
    /// Whether this node reaches the sources of all missing causes.
    pub(super) fn are_reachable(&self, kv: &Kv, handle: &Replica) -> bool {
        self.needed
            .streams
            .by_node
            .iter()
            .all(|(origin, _)| kv.cluster.is_reachable(origin.origin()))
            && (handle.has_entries_up_to(self.needed.log) || handle.has_live_leader(&kv.cluster))
    }

    /// Returns the result of `read` with all its causes. `read_again` must run `read` in a new view, and must fail if
    /// the replica is not an origin. `waiter` limits each wait.
    ///
    /// # Errors
    /// `REPLICA_BEHIND` if a cause does not arrive in time. `self` then has the gaps of the last read.
    pub(crate) async fn fill<'a, T, Again: Future<Output = Result<Unchecked<T>, Error>>>(
        &mut self,
        target: &Target<'_>,
        waiter: impl Fn() -> Waiter<'a>,
        read_again: impl Fn() -> Again,
        read: impl Fn(&Reader<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut pinned = Pinned::new(target, self.needed.streams.highest());
        loop {
            waiter().until_met(RESULT, || self.unmet(target)).await?;
            match read_again().await?.check() {
                Ok(result) => return Ok(result),
                Err(gaps) => *self = *gaps,
            }
            let Ok(turn) = timeout_at(waiter().give_up, turn_to_read(target)).await else {
                return Err(self.first(target).error(RESULT));
            };
            if let Some(result) = pinned.complete(target, &read)? {
                return Ok(result);
            }
            drop(turn);
            if Instant::now() + PAUSE >= waiter().give_up {
                return Err(self.first(target).error(RESULT));
            }
            sleep(PAUSE).await;
        }
    }

    /// A gap that a new view would have too.
    fn unmet(&self, target: &Target<'_>) -> Option<Unmet> {
        let Target { kv, handle, .. } = *target;
        // The log comes first, because it defines the set of origins (pitfall 12).
        if !handle.has_entries_up_to(self.needed.log) {
            return Some(Unmet::Logs(vec![handle.clone()]));
        }
        kv.sync_origins(handle);
        Unmet::of_streams(kv, Some(handle), &self.needed.streams)
    }

    fn first(&self, target: &Target<'_>) -> Unmet {
        match self.needed.streams.by_node.first() {
            Some((origin, _)) => Unmet::Stream(origin.origin()),
            None => Unmet::Logs(vec![target.handle.clone()]),
        }
    }
}

/// A pinned snapshot is read in one pass, so any collection counts as large.
async fn turn_to_read(&Target { kv, handle, .. }: &Target<'_>) -> Option<AbortOnDropHandle<()>> {
    match handle.record.value_type.has_elements() {
        true => Some(kv.host.heavy_work.borrow_turn(handle.record.keyspace).await),
        false => None,
    }
}

/// A snapshot that waits for its causes. It was taken during the request, so it covers the request's session.
struct Pinned<'a> {
    view: View,
    snapshot: Box<dyn latitude_storage::View + 'a>,
    /// The highest origin timestamp of a cause that the snapshot is known to lack.
    cut: Timestamp,
}

impl<'a> Pinned<'a> {
    fn new(target: &Target<'a>, cut: Timestamp) -> Self {
        let mut view = View::open(target);
        let snapshot = target.kv.host.engine.snapshot_in(Tier::Disk);
        view.pin(target);
        Self { view, snapshot, cut }
    }

    /// Reads the snapshot with the deltas of all origins up to the cut. `None` if gaps are left.
    ///
    /// Their own causes have lower timestamps (INV-2), so they open no gap above the cut. The result passes the same
    /// check as any other, so only progress depends on that.
    fn complete<T>(
        &mut self,
        target: &Target<'_>,
        read: &impl Fn(&Reader<'_>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let Target { kv, handle, .. } = *target;
        let mut attempt = || {
            let base = Reader::new(handle.id(), &*self.snapshot).map_err(internal)?;
            let base = base.decoding(Decoder::Shared(&kv.shared_rows));
            self.view.extend(target, base.meta(), self.cut);
            let checked = self.view.read(kv, handle, base, read)?.check();
            if let Err(gaps) = &checked {
                self.cut = self.cut.max(gaps.needed.streams.highest());
            }
            Ok(checked.ok())
        };
        // A snapshot borrows the engine, so it cannot move to one of the engine's threads.
        let mut result = Ok(None);
        kv.host.engine.block(&mut || result = attempt());
        result
    }
}
