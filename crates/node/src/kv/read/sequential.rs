//! Sequential reads. Any replica serves them, once it has applied all entries up to the session timestamp.
//!
//! ```text
//!   applied, closed ─▶ one snapshot: value, last commit a ─▶ s ≤ max(a, closed), fresh enough? ─ yes ─▶ answer
//!          ▲                                                           │ no                     session: max(s, rows)
//!          └── apply the log up to it ◀── request a closed timestamp ──┘
//! ```
//!
//! `latitude_consistency::ReplicaState` explains why this is correct.

use std::time::Duration;

use latitude_consistency::{Closed, ReplicaState, SequentialRead, Token, closed_up_to, staleness};
use latitude_probe::{InjectedBug, Mark};
use latitude_range::Reader;
use latitude_rpc::pb::v1;
use latitude_types::{CommitTimestamp, Error, Reason};
use tokio::time::{Instant, sleep, timeout_at};

use super::ReadEvidence;
use crate::kv::disk::Pass;
use crate::kv::serve::{Answer, Serving, internal};
use crate::replica::errors::not_leader;

/// The pause before retrying a leader that could not close a timestamp.
const PAUSE: Duration = Duration::from_millis(20);

/// The reason why a replica cannot serve a sequential read yet.
struct Shortfall {
    reason: Reason,
    message: String,
}

impl Serving<'_> {
    pub(crate) async fn sequential_read(&self) -> Result<Answer, Error> {
        self.handle.closed_timestamps.record_read();
        self.handle.group.wake();
        let give_up = self.short_deadline();
        let mut waited = false;
        // The duration of the last request to the leader.
        let mut took = None;
        let mut first_read = None;
        loop {
            let shortfall = {
                let mut read = self.answer_by_closed_time(false).await?;
                if read
                    .as_ref()
                    .is_err_and(|shortfall| self.may_skip_own_writes(shortfall, give_up))
                {
                    read = self.answer_by_closed_time(true).await?;
                }
                match read {
                    Ok(answer) if !answer.may_be_locked() => return Ok(answer),
                    Ok(answer) => {
                        // Another replica may have the outcome of the transaction.
                        let limit = (give_up, Reason::ReplicaBehind);
                        match Box::pin(self.after_locks(answer, &mut first_read, limit)).await? {
                            Some(answer) => return Ok(answer),
                            None => continue,
                        }
                    }
                    Err(shortfall) => shortfall,
                }
            };
            if !waited {
                waited = true;
                self.kv.host.metrics.observe_sequential_wait();
            }
            if self.handle.group.leadership().token.is_some() {
                // The leader is up to date once it has applied its own proposals. A quorum's confirmation of
                // its leadership then meets any staleness bound.
                Mark::LeaderReadsStrictly.hit();
                let read = self.strict_read().await;
                let lost_quorum =
                    read.as_ref().is_err_and(|error| error.reason == Reason::NoQuorum);
                if lost_quorum && self.may_skip_own_writes(&shortfall, give_up) {
                    continue;
                }
                return read;
            }
            if let Some(missing) = self.missing_quorum() {
                return Err(self.behind(shortfall, Some(missing)));
            }
            if let Some(took) = took
                && shortfall.reason == Reason::StalenessUnproved
                && self.request.staleness_max.is_some_and(|most| took > most)
            {
                // Staleness counts from the start of the request to the leader, and a retry would take as
                // long.
                return Err(self.too_far(shortfall, took));
            }
            Mark::ClosedOnDemand.hit();
            let asked = Instant::now();
            let timed = async { self.handle.catch_up().await.map(|_| asked.elapsed()) };
            let caught_up = async { futures::join!(timed, self.request_fold()).0 };
            // Boxed, so that the future of a read that does not wait stays small.
            match timeout_at(give_up, Box::pin(caught_up)).await {
                Ok(Ok(elapsed)) => took = Some(elapsed),
                _ if self.may_skip_own_writes(&shortfall, give_up) => {}
                Ok(Err(error)) if Instant::now() + PAUSE >= give_up => {
                    return Err(self.behind(shortfall, Some(error)));
                }
                Ok(Err(_)) => sleep(PAUSE).await,
                Err(_) => return Err(self.behind(shortfall, None)),
            }
        }
    }

    /// Whether the read may proceed without the local writes of an implicit session, which the client never
    /// required. It may if nothing else is missing, and the leader is unreachable, has no quorum or has not
    /// folded them in time. The result is then stale, which a sequential read allows.
    fn may_skip_own_writes(&self, shortfall: &Shortfall, give_up: Instant) -> bool {
        let has_live_leader = || {
            let leader = self.handle.group.leadership().leader;
            leader.is_some_and(|leader| self.kv.cluster.is_live(leader.node))
                && self.missing_quorum().is_none()
        };
        self.request.session_is_implicit
            && shortfall.reason == Reason::NotFolded
            && (Instant::now() + PAUSE >= give_up || !has_live_leader())
    }

    /// Serves the read from the current state, or returns the reason why that is insufficient.
    ///
    /// With `without_own`, the read proceeds even if the session's local writes are not in this replica's
    /// log.
    async fn answer_by_closed_time(
        &self,
        without_own: bool,
    ) -> Result<Result<Answer, Shortfall>, Error> {
        // Read the applied position first, so that the snapshot contains everything up to it.
        let (applied, _) = self.handle.group.applied_position();
        let closed = self.handle.closed_timestamps.reached(applied);
        if let Some(closed) = closed {
            self.handle.group.rely_on_closed(closed.time);
        }
        if InjectedBug::TwoSnapshots.is_on() {
            let base = self.base(Pass::BULK);
            let mut reader = base.reader().map_err(internal)?;
            sleep(Duration::from_millis(5)).await;
            let later = self.kv.host.engine.snapshot();
            reader.take_meta_from(&*later).map_err(internal)?;
            return self.answer_if_current(&reader, closed, without_own);
        }
        self.read_base(move |serving, pass| {
            let base = serving.base(pass);
            serving.answer_if_current(&base.reader().map_err(internal)?, closed, without_own)
        })
        .await
    }

    /// Serves the read from a snapshot that has all entries up to `closed`, if that is recent enough.
    fn answer_if_current(
        &self,
        reader: &Reader<'_>,
        closed: Option<Closed>,
        without_own: bool,
    ) -> Result<Result<Answer, Shortfall>, Error> {
        let last_commit_ts = reader.meta().last_commit_ts;
        let clock = self.kv.host.clock.hybrid();
        let is_synced = !self.kv.cluster.peers.is_unsynced();
        let now = self.kv.host.started.elapsed();
        // Only the age of a closed timestamp can satisfy a staleness bound. Without one, clocks may still
        // give an estimate for the receipt.
        let age = closed.map(|closed| closed.age(now));
        let max_offset = is_synced.then(|| clock.max_offset());
        let staleness = staleness(closed, now, last_commit_ts, clock.physical_us(), max_offset);
        let session =
            self.request.session.as_ref().filter(|_| !InjectedBug::SessionIgnored.is_on());
        let session_ts = session.map_or(CommitTimestamp::ZERO, Token::session_ts);
        let most = self.request.staleness_max;
        match (ReplicaState { last_commit_ts, closed, staleness: age }
            .sequential_read(session_ts, most))
        {
            SequentialRead::Serve { .. } => {}
            SequentialRead::Behind { up_to } => {
                let message = format!(
                    "the replica is only current up to {}, but the session is at {}",
                    up_to.time, session_ts.time
                );
                return Ok(Err(Shortfall { reason: Reason::ReplicaBehind, message }));
            }
            SequentialRead::Stale => {
                let provable = age.map_or("unknown".into(), |bound| format!("up to {bound:.3?}"));
                let message = format!(
                    "the read allows a staleness of {:?}, but this replica's staleness is {provable}",
                    most.unwrap_or_default()
                );
                return Ok(Err(Shortfall { reason: Reason::StalenessUnproved, message }));
            }
        }
        if let Some(missing) = self.missing_in(reader).filter(|_| !without_own) {
            let needed = missing.all();
            let message = self.explain_stopped_fold(&needed).unwrap_or_else(|| {
                let (origin, _) = needed.by_node[0];
                format!("the read depends on local writes at {origin} that are not in this replica's log yet")
            });
            return Ok(Err(Shortfall { reason: Reason::NotFolded, message }));
        }
        let staleness_ms = staleness.map(|bound| bound.as_micros().div_ceil(1000) as u64);
        let closed = Some(closed_up_to(last_commit_ts, closed).time);
        let evidence = ReadEvidence::in_log(v1::Proof::ClosedTime);
        self.read_from(reader, ReadEvidence { staleness_ms, closed, ..evidence }).map(Ok)
    }

    /// The error for a replica that is too far from the leader to meet the staleness bound. Its hint is the
    /// leader.
    fn too_far(&self, shortfall: Shortfall, took: Duration) -> Error {
        let message = format!(
            "{}; a round trip to the leader takes {took:.3?}. Read from the leader, or allow more staleness",
            shortfall.message
        );
        let leader = self.handle.group.leadership().leader;
        Error {
            leader: not_leader(self.handle.id(), leader).leader,
            ..Error::new(shortfall.reason, message)
        }
    }

    /// The error for a replica that could not catch up.
    fn behind(&self, shortfall: Shortfall, cause: Option<Error>) -> Error {
        Mark::ReadMovedOn.hit();
        let why = match cause {
            Some(cause) => {
                format!("{}; the request to the leader failed: {cause}", shortfall.message)
            }
            None => format!("{}; catching up with the leader timed out", shortfall.message),
        };
        let error = Error::new(shortfall.reason, format!("{why}. Try another replica"));
        if shortfall.reason != Reason::NotFolded {
            return error;
        }
        // The leader can fold them.
        let leader = self.handle.group.leadership().leader;
        Error { leader: not_leader(self.handle.id(), leader).leader, ..error }
    }
}
