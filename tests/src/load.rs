//! A recorded load, with the minimum numbers of operations that a test with one fault needs.

use std::ops::{Deref, DerefMut};

use anyhow::{Result, ensure};
use latitude_checker::history::Outcome;
use latitude_jepsen::judge::{Finding, judge, worst};
use latitude_jepsen::load::{Finished, LoadSize};
pub use latitude_jepsen::load::{Phase, RANGES, Workload};
use tokio::time::Instant;

use crate::fixture::{Fixture, TIMEOUT};

/// The load of a test.
pub struct Load(latitude_jepsen::Load);

impl Deref for Load {
    type Target = latitude_jepsen::Load;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Load {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Load {
    /// Starts clients in every region on the workload's keyspace, as fast as the cluster answers.
    ///
    /// # Errors
    /// If the history cannot be written.
    pub fn start(fixture: &Fixture, workload: Workload) -> Result<Self> {
        let history = fixture.dir().join(format!("{workload}.jsonl"));
        let size = LoadSize { clients: workload.clients(), rate: None };
        let load = latitude_jepsen::Load::start(
            &fixture.target(),
            workload,
            size,
            Instant::now(),
            &history,
        );
        Ok(Self(load?))
    }

    /// Waits until `count` operations have succeeded in a phase.
    ///
    /// # Errors
    /// If a process fails, or they do not succeed in time.
    pub async fn until_ok(&mut self, phase: Phase, count: u64) -> Result<()> {
        let what = format!("operations succeeded {phase:?}");
        self.until(&what, count, TIMEOUT * 2, |load| load.ok_in(phase)).await
    }

    /// Waits until the history has enough operations, ends it, and checks it.
    ///
    /// # Errors
    /// If the history is invalid or a check fails. The error names the history's file.
    pub async fn judge(mut self, fixture: &Fixture) -> Result<()> {
        let workload = self.workload();
        let wanted = Minimum::of(workload);
        let so_far = self.ok_in(Phase::Before) + self.ok_in(Phase::During);
        let missing = wanted.ok.saturating_sub(so_far).max(wanted.ok / 5);
        self.until_ok(Phase::After, missing).await?;
        let most = TIMEOUT * 2;
        let resumed_sessions = "tokens were transferred";
        self.until(resumed_sessions, wanted.resumed_sessions, most, |load| load.resumed_sessions())
            .await?;
        let closed = "reads were served by a closed timestamp";
        self.until(closed, wanted.by_closed_time, most, |load| load.by_closed_time()).await?;

        let file = self.history().display().to_string();
        let Finished { history, complete } = self.0.finish(&fixture.target(), TIMEOUT).await?;
        complete?;
        let ok = history.operations().iter().filter(|op| op.outcome == Outcome::Ok).count();
        ensure!(ok as u64 >= wanted.ok, "only {ok} operations succeeded");
        let checks = judge(&history, workload);
        let worst = worst(&checks);
        ensure!(*worst == Finding::Holds, "{workload}: {worst}\nthe history is in {file}");
        Ok(())
    }
}

/// The minimum counts for a meaningful history.
struct Minimum {
    /// Operations that succeeded; a fifth of them after the fault.
    ok: u64,
    /// Operations that continued a session by its token.
    resumed_sessions: u64,
    /// Sequential reads that a replica served by its closed timestamp.
    by_closed_time: u64,
}

impl Minimum {
    fn of(workload: Workload) -> Self {
        match workload {
            Workload::Register => Self { ok: 5_000, resumed_sessions: 20, by_closed_time: 200 },
            Workload::Mixed => Self { ok: 5_000, resumed_sessions: 20, by_closed_time: 0 },
            _ => Self { ok: 1_000, resumed_sessions: 5, by_closed_time: 0 },
        }
    }
}
