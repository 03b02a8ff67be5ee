//! Closed timestamps of a replica: asked of the leader, many reads to a question.
//!
//! ```text
//!   sequential reads ─┐                       ┌─ leads here: close()
//!                     ├─▶ rounds (rule) ─▶ ask ┤                       ─▶ (L, c) ─▶ ClosedTimes (rule)
//!   refresh, 150 ms ──┘                       └─ elsewhere: one message, answered when closed
//! ```
//!
//! A range that is read here, or was written lately, is refreshed, so that sequential reads of it need not
//! wait. The messages of all ranges that are due leave together, in one frame for each other node. A range
//! without requests costs nothing.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use latitude_consensus::LogPosition;
use latitude_consistency::{Closed, ClosedTimes, LogPlace};
use latitude_types::{CommitTimestamp, Error, RangeId, Reason, Timestamp};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::Replicas;
use crate::replica::proposer::not_leader;
use crate::replica::single_flight::SingleFlight;

/// How often closed timestamps in use are refreshed.
pub(super) const REFRESH_EVERY: Duration = Duration::from_millis(150);
/// A range is in use for so long after it was read or written.
const IN_USE: Duration = Duration::from_secs(10);
/// At most this many ranges that are read are refreshed at once. More take turns, and a read that needs a newer time
/// asks for it.
const READ_MAX: usize = 32;
/// Ranges that were written and not read are refreshed only while there are at most this many. A refresh costs as much
/// as a write, and only saves a first read its question.
const UNREAD_MAX: usize = 16;

/// The closed timestamps of one replica. Cheap to clone; all clones are the same.
#[derive(Clone)]
pub(crate) struct ClosedTimestamps {
    requests: SingleFlight<Closed, Error>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    times: ClosedTimes,
    /// The last sequential read.
    read: Option<Instant>,
    /// The last commit timestamp seen applied, and when.
    written: Option<(CommitTimestamp, Instant)>,
}

/// Why a replica's closed timestamp may be wanted.
enum Usage {
    Read,
    /// Written lately, but not since the last look.
    Written,
    /// Unused; or writes flow, and each applied commit timestamp is closed by itself.
    None,
}

impl ClosedTimestamps {
    /// The closed timestamps of this node's replica of `range`, and the loop that the caller must run for them.
    pub(crate) fn new(
        replicas: Arc<Replicas>,
        range: RangeId,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let state: Arc<Mutex<State>> = Arc::default();
        let learn = Arc::clone(&state);
        let (requests, run) = SingleFlight::new(gone(), move || {
            let (replicas, learn) = (Arc::clone(&replicas), Arc::clone(&learn));
            async move {
                let closed = request_from_leader(&replicas, range).await?;
                learn.lock().times.learn(closed);
                Ok(closed)
            }
            .boxed()
        });
        (Self { requests, state }, run)
    }

    /// The closed timestamp that a replica which has applied up to `applied` has reached.
    pub(crate) fn reached(&self, applied: LogPosition) -> Option<Closed> {
        self.state().times.reached(place(applied))
    }

    /// A closed timestamp that was asked for after this call.
    pub(crate) async fn demand(&self) -> Result<Closed, Error> {
        self.requests.call().await
    }

    /// Has one asked for, by and by.
    pub(crate) fn nudge(&self) {
        self.requests.nudge();
    }

    /// Notes a sequential read: the replica is refreshed for a while.
    pub(crate) fn record_read(&self) {
        self.state().read = Some(Instant::now());
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn usage(&mut self, last_stamp: CommitTimestamp, now: Instant) -> Usage {
        let recent = |at: Instant| now.saturating_duration_since(at) < IN_USE;
        // What a replica finds applied when it first looks was written some time.
        let moved = self.written.is_none_or(|(stamp, _)| stamp != last_stamp);
        if moved {
            self.written = Some((last_stamp, now));
        }
        if self.read.is_some_and(recent) {
            Usage::Read
        } else if !moved
            && last_stamp > CommitTimestamp::ZERO
            && self.written.is_some_and(|(_, at)| recent(at))
        {
            Usage::Written
        } else {
            Usage::None
        }
    }
}

fn place(position: LogPosition) -> LogPlace {
    LogPlace { term: position.term, index: position.index }
}

/// The periodic job that refreshes the closed timestamps of the ranges in use.
pub(super) fn refresher(replicas: Arc<Replicas>) -> impl FnMut() {
    let mut last = RangeId(0);
    move || {
        let (now, mut read, mut unread) = (Instant::now(), Vec::new(), Vec::new());
        for handle in replicas.awake() {
            let (_, last_stamp) = handle.group.applied_position();
            let usage = handle.closed_timestamps.state().usage(last_stamp, now);
            match usage {
                Usage::Read => read.push(handle),
                Usage::Written => unread.push(handle),
                Usage::None => {}
            }
        }
        if read.len() > READ_MAX {
            let done = read.partition_point(|handle| handle.id() <= last);
            read.rotate_left(done);
            read.truncate(READ_MAX);
            last = read[READ_MAX - 1].id();
        }
        read.iter().for_each(|handle| handle.closed_timestamps.nudge());
        if unread.len() <= UNREAD_MAX {
            unread.iter().for_each(|handle| handle.closed_timestamps.nudge());
        }
    }
}

/// Asks the range's leader for a closed timestamp.
async fn request_from_leader(replicas: &Replicas, range: RangeId) -> Result<Closed, Error> {
    let handle = replicas.get(range).ok_or_else(gone)?;
    // Before the question leaves: what is acknowledged by now is below what the answer closes.
    let asked = replicas.host.started.elapsed();
    let leadership = handle.group.leadership();
    let (at, time) = match leadership.leader {
        _ if leadership.token.is_some() => close_here(replicas, range).await?,
        Some(leader) => replicas
            .cluster
            .peers
            .close(leader.node, range)
            .await
            .map_err(|error| Error::new(Reason::Unreachable, error.0))?,
        None => return Err(not_leader(range, None)),
    };
    Ok(Closed { at: place(at), time, asked })
}

/// Closes a time of a range that is led here. All requests that want one share it.
pub(crate) async fn close_here(
    replicas: &Replicas,
    range: RangeId,
) -> Result<(LogPosition, Timestamp), Error> {
    let handle = replicas.get(range).ok_or_else(|| {
        Error::new(Reason::RangeNotHere, format!("this node has no replica of range {range}"))
    })?;
    // Entries of a leader that has lost its quorum settle when another one takes over, not before.
    let limit = 2 * replicas.host.config.settings.election_timeout_max;
    timeout(limit, handle.closes.call()).await.unwrap_or_else(|_| {
        let message = format!("range {range} could not close a timestamp within {limit:?}");
        Err(Error::new(Reason::NoQuorum, message))
    })
}

/// The error of requests that wait for a replica that goes away.
pub(crate) fn gone() -> Error {
    Error::new(Reason::RangeNotHere, "the replica was just removed from this node")
}
