//! Requests closed timestamps from the range's leader. Many reads share one request.
//!
//! ```text
//!   sequential reads ─┐                  ┌─ leader is here: close()
//!                     ├─▶ SingleFlight ──┤                       ─▶ (L, c) ─▶ ClosedTimes (rule)
//!   periodic job ─────┘                  └─ elsewhere: one message, answered when closed
//! ```
//!
//! [`closing`](super::closing) makes the periodic requests.

pub(crate) mod stored;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use latitude_consensus::LogPosition;
use latitude_consistency::{AppliedPosition, Closed, ClosedTimes};
use latitude_types::{Error, RangeId, Reason, Timestamp};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use self::stored::StoredClosed;
use super::Replicas;
use crate::replica::errors::not_leader;
use crate::replica::single_flight::SingleFlight;

/// A range counts as in use for this long after a read.
const IN_USE: Duration = Duration::from_secs(10);

/// The closed timestamps of one replica. Clones are cheap and share their state.
#[derive(Clone)]
pub(crate) struct ClosedTimestamps {
    requests: SingleFlight<Closed, Error>,
    state: Arc<Mutex<State>>,
    stored: Option<StoredClosed>,
}

#[derive(Default)]
struct State {
    times: ClosedTimes,
    /// The closed timestamp in the store.
    stored_time: Timestamp,
    /// The last sequential read.
    read: Option<Instant>,
}

impl ClosedTimestamps {
    /// The closed timestamps of this node's replica of `range`, and the loop that the caller must run for them.
    pub(crate) fn new(
        replicas: Arc<Replicas>,
        range: RangeId,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let stored = StoredClosed::load(&replicas, range);
        let stored_time = stored.map(StoredClosed::time).unwrap_or_default();
        let state = Arc::new(Mutex::new(State { stored_time, ..State::default() }));
        let learn = Arc::clone(&state);
        let (requests, run) = SingleFlight::new(gone(), move || {
            let (replicas, learn) = (Arc::clone(&replicas), Arc::clone(&learn));
            async move {
                let closed = request_from_leader(&replicas, range).await?;
                learn.lock().times.learn(closed);
                if range != RangeId::META {
                    replicas.newly_closed.lock().insert(range);
                }
                Ok(closed)
            }
            .boxed()
        });
        (Self { requests, state, stored }, run)
    }

    /// The closed timestamp that a replica which has applied up to `applied` has reached.
    pub(crate) fn reached(&self, applied: LogPosition) -> Option<Closed> {
        self.state().times.reached(place(applied))
    }

    /// Like [`Self::reached`], but includes the timestamp that was stored before the replica opened.
    pub(super) fn reached_or_stored(&self, applied: LogPosition) -> Option<Timestamp> {
        let stored = self.stored.and_then(|stored| stored.reached(place(applied)));
        self.reached(applied).map(|closed| closed.time).max(stored)
    }

    /// The first closed timestamp that a replica which has applied up to `applied` has not reached.
    pub(crate) fn first_unreached(&self, applied: LogPosition) -> Option<Closed> {
        self.state().times.first_unreached(place(applied))
    }

    /// The log position at which the replica reaches `time`, if it is known and may not be applied yet.
    pub(crate) fn position_of(&self, time: Timestamp) -> Option<LogPosition> {
        let AppliedPosition { term, index } = self.state().times.first_covering(time)?.at;
        Some(LogPosition { term, index })
    }

    /// Returns a closed timestamp from a request that starts after this call. Its entry may be uncommitted.
    pub(crate) async fn demand(&self) -> Result<Closed, Error> {
        self.requests.call().await
    }

    /// Adds a closed timestamp, which is stored only if a floor needs it.
    pub(super) fn learn(&self, closed: Closed) {
        self.state().times.learn(closed);
    }

    /// Starts a merged range with the lesser closed timestamp of its halves, which have stopped.
    pub(crate) fn inherit(&self, halves: &[super::handle::Replica; 2]) {
        let reached = halves
            .each_ref()
            .map(|half| half.closed_timestamps.reached(half.group.applied_position().0));
        if let [Some(left), Some(right)] = reached {
            let (time, requested_at) =
                (left.time.min(right.time), left.requested_at.min(right.requested_at));
            self.learn(Closed { at: place(LogPosition::default()), time, requested_at });
        }
    }

    /// The closed timestamp that a restart would keep.
    pub(super) fn stored_time(&self) -> Timestamp {
        self.state().stored_time
    }

    /// Requests a closed timestamp in the background.
    pub(crate) fn nudge(&self) {
        self.requests.nudge();
    }

    /// Records a read, which keeps the closed timestamp refreshed for [`IN_USE`].
    pub(crate) fn record_read(&self) {
        self.state().read = Some(Instant::now());
    }

    pub(super) fn was_read_recently(&self) -> bool {
        self.state().read.is_some_and(|at| at.elapsed() < IN_USE)
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn place(position: LogPosition) -> AppliedPosition {
    AppliedPosition { term: position.term, index: position.index }
}

/// Requests a closed timestamp from the range's leader.
async fn request_from_leader(replicas: &Replicas, range: RangeId) -> Result<Closed, Error> {
    let handle = replicas.get(range).ok_or_else(gone)?;
    // Taken before the request is sent: every write acknowledged by now is below the closed timestamp.
    let asked = replicas.host.started.elapsed();
    let leadership = handle.group.leadership();
    let (at, time) = match leadership.leader {
        _ if leadership.token.is_some() => close_here(replicas, range).await?,
        Some(leader) => handle.request_closed(&replicas.cluster, leader.node).await?,
        None => return Err(not_leader(range, None)),
    };
    Ok(Closed { at: place(at), time, requested_at: asked })
}

/// Closes a timestamp of a range that this node leads. Concurrent callers share one round.
pub(crate) async fn close_here(
    replicas: &Replicas,
    range: RangeId,
) -> Result<(LogPosition, Timestamp), Error> {
    let handle = replicas.get(range).ok_or_else(|| {
        Error::new(Reason::RangeNotHere, format!("this node has no replica of range {range}"))
    })?;
    // The entries of a leader without a quorum settle only when another leader takes over.
    let limit = 2 * replicas.host.config.settings.election_timeout_max;
    timeout(limit, handle.closes.call()).await.unwrap_or_else(|_| {
        let message = format!("range {range} could not close a timestamp within {limit:?}");
        Err(Error::new(Reason::NoQuorum, message))
    })
}

/// The error for requests that wait on a replica which is being removed.
pub(crate) fn gone() -> Error {
    Error::new(Reason::RangeNotHere, "the replica was just removed from this node")
}
