//! One client of a feature's workload: its session, its pace, and its lines in the history.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use latitude_checker::history::{Extras, MicroOp};
use latitude_client::{Error, Keyspace, Level, Session};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep_until};

use crate::load::{OPERATION_TIMEOUT, Shared};
use crate::record::Record;

/// The location of these clients in the history. They share one, because a single client can wait for seconds
/// in a healthy cluster, which a report would show as an outage.
const LOCATION: &str = "sdk";

pub(super) struct Actor {
    pub shared: Arc<Shared>,
    pub id: usize,
    pub region: String,
    pub random: SmallRng,
    session: Session,
    process: u64,
    /// The micro-operation in flight.
    open: Vec<MicroOp>,
    pause: Duration,
    next_turn: Instant,
}

impl Actor {
    /// Actors are assigned to regions round-robin, by their id.
    pub(super) fn new(shared: &Arc<Shared>, id: usize, pause: Duration) -> Self {
        Self {
            shared: Arc::clone(shared),
            id,
            region: shared.target.regions().cycle().nth(id).unwrap_or_default().to_owned(),
            random: SmallRng::seed_from_u64(id as u64),
            session: Session::new(),
            process: shared.recorder.process(),
            open: Vec::new(),
            pause,
            next_turn: Instant::now(),
        }
    }

    /// The workload's keyspace, in this actor's region and session.
    pub(super) fn at(&self, level: Level) -> Keyspace {
        self.keyspace(self.shared.workload.name(), level)
    }

    /// Any keyspace, in this actor's region and session.
    pub(super) fn keyspace(&self, name: &str, level: Level) -> Keyspace {
        let keyspace = self.shared.target.client(&self.region).keyspace(name);
        keyspace
            .with_level(level)
            .with_session(self.session.clone())
            .with_timeout(OPERATION_TIMEOUT)
    }

    /// Chooses one of the workload's levels. While local writes are paused, it is a level of the log.
    pub(super) fn random_level(&mut self) -> Level {
        let levels = match self.shared.target.allows_local_writes() {
            true => self.shared.workload.levels(),
            false => &[Level::Strict, Level::Sequential],
        };
        *levels.choose(&mut self.random).unwrap_or(&Level::Strict)
    }

    /// Returns a value that no other write of the workload has.
    pub(super) fn unique_value(&self) -> i64 {
        self.shared.value_next.fetch_add(1, Ordering::SeqCst)
    }

    /// The time since the start of the load.
    pub(super) fn now(&self) -> Duration {
        self.shared.started.elapsed()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.shared.stop.load(Ordering::SeqCst)
    }

    /// Waits until the rate allows another operation. Returns `false` if the load has stopped.
    pub(super) async fn turn(&mut self) -> bool {
        sleep_until(self.next_turn).await;
        self.next_turn = Instant::now() + self.pause;
        !self.is_stopped()
    }

    /// Waits until the rate has allowed `count` operations since the last turn, or the load stops.
    pub(super) async fn pay_for(&mut self, count: u32) {
        for _ in 1..count {
            if self.is_stopped() {
                return;
            }
            sleep_until(self.next_turn).await;
            self.next_turn += self.pause;
        }
    }

    /// Records an invocation, and returns its time.
    pub(super) fn begin(&mut self, level: Level, micro_op: MicroOp) -> Result<Duration> {
        let (node, level) = (Some(LOCATION.to_owned()), Some(level.name().to_owned()));
        let extras = Extras { node, level, is_final: self.is_stopped(), ..Extras::default() };
        self.open = vec![micro_op];
        self.shared.recorder.invoke(
            self.process,
            self.shared.nanos(),
            self.open.clone(),
            extras,
        )?;
        Ok(self.now())
    }

    /// Records the completion. The results of reads are in `records` only.
    pub(super) fn end(&mut self, error: Option<&Error>, records: &[Record]) -> Result<()> {
        let (recorder, now) = (&self.shared.recorder, self.shared.nanos());
        let extras = Extras { receipt: Some(Record::receipt(records, error)), ..Extras::default() };
        match error {
            None => {
                recorder.ok(self.process, now, std::mem::take(&mut self.open), extras)?;
                self.shared.target.on_success();
            }
            Some(error) if error.may_have_applied() => {
                self.process = recorder.info(self.process, now, extras)?;
            }
            Some(_) => _ = recorder.fail(self.process, now, extras)?,
        }
        Ok(())
    }
}

/// Converts a level for the checkers.
pub(super) fn checked(level: Level) -> latitude_checker::Level {
    match level {
        Level::Strict => latitude_checker::Level::Strict,
        Level::Sequential => latitude_checker::Level::Sequential,
        Level::Causal => latitude_checker::Level::Causal,
        Level::Eventual => latitude_checker::Level::Eventual,
    }
}

/// Whether a write with this result has taken effect, or may do so.
pub(super) fn may_apply<T>(result: &Result<T, Error>) -> bool {
    result.as_ref().err().is_none_or(Error::may_have_applied)
}
