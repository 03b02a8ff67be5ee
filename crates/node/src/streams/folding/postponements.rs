//! Postpones the folds of a range while a transaction runs again after a conflict.
//!
//! ```text
//!   postpone ─▶ fold all that is here ─▶ read ─▶ … ─▶ commit ─▶ resume
//!   └──────── only requested folds, and only as far as requested ──────┘
//! ```
//!
//! Each fold changes its keys, and so fails the transactions that have read them. Beside steady local writes, none would
//! ever commit. Local writes cannot starve in turn: a postponement is short, is never extended, and begins with a fold.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use latitude_range::{Origin, has_folded};
use latitude_types::{OriginTimestamps, RangeId, Timestamp};
use tokio::time::{Instant, timeout};

use super::pace::Backlog;
use crate::replica::handle::Replica;
use crate::streams::{State, Streams};

/// The longest postponement.
const DURATION_MAX: Duration = Duration::from_secs(1);
/// The longest wait for the fold with which it begins.
const FIRST_FOLD_TIMEOUT: Duration = Duration::from_millis(600);

pub(in crate::streams) struct Postponement {
    until: Instant,
    /// The calls that have not committed yet.
    calls: BTreeSet<u64>,
    /// The end of the first fold. No earlier proposal has a later delta.
    first_fold: OriginTimestamps,
}

impl Streams {
    /// On the leader: postpones the range's folds for a call. Returns once no unrequested fold can change a key.
    pub(in crate::streams) async fn postpone_folds(&self, handle: &Replica, call: u64) {
        let (range, mut origins) = (handle.id(), handle.group.origins());
        let known = Arc::clone(&origins.borrow());
        let first_fold = self.join_postponement(range, &known, call);
        if has_folded(&known, &first_fold) {
            return;
        }
        let folded = async {
            self.propose_fold(range, first_fold.clone()).await.ok()?;
            origins.wait_for(|origins| has_folded(origins, &first_fold)).await.ok().map(drop)
        };
        // Without that fold, the call only risks another conflict.
        let _ = timeout(FIRST_FOLD_TIMEOUT, folded).await;
    }

    /// Ends the postponement for a call that has committed.
    pub(in crate::streams) fn resume_folds(&self, range: RangeId, call: u64) {
        let mut state = self.state();
        let Some(postponement) = state.postponements.get_mut(&range) else { return };
        if postponement.calls.remove(&call) && postponement.calls.is_empty() {
            state.postponements.remove(&range);
            drop(state);
            self.notify();
        }
    }

    /// Whether a range folds only on request.
    pub(crate) fn are_folds_postponed(&self, range: RangeId) -> bool {
        self.is_postponed_in(&self.state(), range)
    }

    /// A large backlog overrides a postponement, which must not slow local writes.
    pub(super) fn is_postponed_in(&self, state: &State, range: RangeId) -> bool {
        state.postponements.get(&range).is_some_and(|it| Instant::now() < it.until)
            && self.backlog_in(state, range) != Backlog::Large
    }

    /// Adds a call to the range's postponement, or begins one. Returns the end of its first fold.
    fn join_postponement(&self, range: RangeId, origins: &[Origin], call: u64) -> OriginTimestamps {
        let (mut state, now) = (self.state(), Instant::now());
        state.postponements.retain(|_, postponement| now < postponement.until);
        if let Some(postponement) = state.postponements.get_mut(&range) {
            postponement.calls.insert(call);
            return postponement.first_fold.clone();
        }
        let mut first_fold = OriginTimestamps::default();
        for &Origin { node, folded, .. } in origins {
            let unlocked = state.foldable_to(range, node).unwrap_or(Timestamp::MAX);
            let foldable = self.held(&state, range, node).min(unlocked);
            let overlay = state.overlays.get(&range);
            let last = overlay.and_then(|it| it.of_origin(node, folded, foldable).next_back());
            first_fold.advance(node, last.map_or(Timestamp::ZERO, |delta| delta.origin_ts));
        }
        let (until, calls) = (now + DURATION_MAX, BTreeSet::from([call]));
        let postponement = Postponement { until, calls, first_fold: first_fold.clone() };
        state.postponements.insert(range, postponement);
        first_fold
    }
}
