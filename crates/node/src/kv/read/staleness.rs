//! Bounds the staleness of a causal or eventual read, and refreshes the replica if the bound is too large.
//!
//! ```text
//!   base:    age of the request for the latest closed timestamp that the replica has reached
//!   overlay: age of the oldest nudge, among the range's origins, whose reply is stored (visible, at level causal)
//!   answer:  the older of both
//! ```
//!
//! Both ages use only this node's monotonic clock, and count from before the request was sent.

use std::time::Duration;

use futures::future::join;
use latitude_types::{Error, NodeId, Reason};
use tokio::time::{Instant, timeout_at};

use crate::host::stages::Stage;
use crate::kv::deadlines::Wait;
use crate::kv::serve::Serving;

/// Requests for the leader's and the origins' positions are sent again after this time.
const RETRY_AFTER: Wait = Wait { fixed: Duration::from_millis(50), round_trips: 3 };
/// A read gives up after this many rounds whose replies took longer than its bound.
const SLOW_ROUNDS_MAX: u32 = 3;

/// Upper bounds of the replica's staleness, taken before the read.
struct Age {
    /// `None` if unknown.
    base: Option<Duration>,
    /// The origin with the stalest stream, and that stream's age if it is known.
    streams: Option<(NodeId, Option<Duration>)>,
}

impl Age {
    fn whole(&self) -> Option<Duration> {
        match self.streams {
            None => self.base,
            Some((_, age)) => Some(self.base?.max(age?)),
        }
    }
}

impl Serving<'_> {
    /// Waits until the replica meets the request's staleness bound. Returns an upper bound of the staleness
    /// of a following read, if one is known and needed. The argument is true if the read uses only causally
    /// visible deltas.
    ///
    /// # Errors
    /// [`Reason::StalenessUnproved`] if this replica cannot prove the bound.
    pub(crate) async fn ensure_fresh(&self, shown: bool) -> Result<Option<Duration>, Error> {
        let most = self.request.staleness_max;
        if most.is_none() && !self.wants_full_receipt() {
            // The common case: the client does not use the bound.
            return Ok(None);
        }
        let age = self.age(shown);
        let Some(most) = most else { return Ok(age.whole()) };
        if age.whole().is_some_and(|age| age <= most) {
            return Ok(age.whole());
        }
        let give_up = self.short_deadline();
        let mut slow_rounds = 0;
        loop {
            if self.missing_quorum().is_some() {
                return Err(self.too_old(&self.age(shown), most));
            }
            let asked = Instant::now();
            let round_trip = self.kv.cluster.peers.round_trip_max();
            let _waiting = Stage::Dependency.begin();
            let again = asked + RETRY_AFTER.with_round_trip(round_trip);
            // Errors are ignored: after a failed refresh the age is still too large.
            let refreshed = join(self.refresh_base(), self.refresh_streams(shown, asked));
            let is_answered = timeout_at(again.min(give_up), refreshed).await.is_ok();
            let age = self.age(shown);
            if let Some(known) = age.whole().filter(|known| *known <= most) {
                return Ok(Some(known));
            }
            slow_rounds += u32::from(is_answered);
            // A retry can outlast a load spike, but cannot shorten the round trip.
            let is_too_far = is_answered && round_trip >= most;
            if is_too_far || slow_rounds >= SLOW_ROUNDS_MAX || Instant::now() >= give_up {
                return Err(self.too_old(&age, most));
            }
        }
    }

    fn age(&self, shown: bool) -> Age {
        let (applied, _) = self.handle.group.applied_position();
        // An origin admitted up to this position may have writes older than the base, so it must be included.
        self.kv.sync_origins(self.handle);
        let closed = self.handle.closed_timestamps.reached(applied);
        let base = closed.map(|closed| closed.age(self.kv.host.started.elapsed()));
        let streams = self.kv.streams.as_of(self.handle.id(), shown);
        let streams = streams.map(|(origin, as_of)| (origin, as_of.map(|at| at.elapsed())));
        Age { base, streams }
    }

    async fn refresh_base(&self) {
        // After an error the base stays too old, and the read fails later.
        drop(self.handle.catch_up().await);
    }

    /// Waits until every origin's stream is known as of `since` or later.
    async fn refresh_streams(&self, shown: bool, since: Instant) {
        let streams = &self.kv.streams;
        for origin in streams.origins_of(self.handle.id()) {
            self.kv.streams.nudge(&self.kv.cluster, origin);
        }
        loop {
            // Subscribe before the check, so that no change is missed.
            let mut changes = streams.changes();
            match streams.as_of(self.handle.id(), shown) {
                Some((_, as_of)) if as_of.is_none_or(|as_of| as_of < since) => {}
                _ => return,
            }
            if changes.changed().await.is_err() {
                return;
            }
            self.kv.streams.advance_visible(&self.kv.replicas);
        }
    }

    fn too_old(&self, age: &Age, most: Duration) -> Error {
        let what = match (age.base, age.streams) {
            (Some(base), _) if base > most => format!("the range's log is up to {base:.3?}"),
            (None, _) => "the range's log is unknown".into(),
            (_, Some((origin, Some(age)))) => {
                format!("local writes from {origin} is up to {age:.3?}")
            }
            (_, Some((origin, None))) => format!("local writes from {origin} is unknown"),
            (Some(base), None) => format!("the replica is up to {base:.3?}"),
        };
        let message = format!(
            "the read allows a staleness of {most:?}, but on this node the staleness of {what}. \
             Try another replica, or allow more staleness"
        );
        Error::new(Reason::StalenessUnproved, message)
    }
}
