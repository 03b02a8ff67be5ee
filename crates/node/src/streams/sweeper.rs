//! Sweeping: removes the ids and tombstones that a base keeps for late writes, once no such write can arrive.
//!
//! ```text
//!   cursor (rule) ─▶ scan a few thousand rows ─▶ an entry, if any can be removed ─▶ log ─▶ every base
//!        └─────────▶ request a fold, if only idle origins block the sweep ─▶ folder
//! ```
//!
//! One task serves all ranges that this node leads. It reads no rows of a range without garbage, and
//! scans the others on the engine's threads, within the node's budget for background work.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use latitude_consensus::{BackgroundBudget, LeaderToken, Summary, Work};
use latitude_directory::{Directory, KeyspaceRecord, PurgeStep};
use latitude_range::{
    Body, KeepChanges, RangeMeta, Reader, Sweep, SweepCursor, SweepPlan, SweepStep,
};
use latitude_storage::{Lane, Tier, offload};
use latitude_types::{OriginTimestamps, RangeId, Timestamp};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::Streams;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::replica::Replicas;
use crate::replica::handle::Replica;
use crate::replica::holds;
use crate::replica::quiescence::Visits;

/// How often to check whether a range needs a sweep.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two scans of a pass, so that the reads do not slow down requests.
pub(crate) const PACE: Duration = Duration::from_millis(10);
/// The timeout for a proposal, or for the fold of an idle origin.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The sweeping state of a range that this node leads.
#[derive(Default)]
struct SweepState {
    token: Option<LeaderToken>,
    cursor: SweepCursor,
    waiting: bool,
    /// Whether a scan has had a hold. The cursor may then wait for days, also after the hold has ended.
    was_held: bool,
    /// The range's time to keep changes at the last step. The cursor may wait for its end.
    keep_changes_ms: u64,
}

/// The reasons to keep the tombstones of a range for longer than ten minutes.
#[derive(Clone, Copy)]
struct Keeping {
    setting: Option<Duration>,
    hold: Option<Timestamp>,
}

impl Keeping {
    fn apply(self, sweep: Sweep, now: Timestamp) -> Sweep {
        let held_ms = self.hold.map_or(0, |hold| holds::keep_ms(hold, now));
        Sweep {
            keep_deletes_ms: held_ms.max(self.setting.unwrap_or_default().as_millis() as u64),
            ..sweep
        }
    }
}

/// Runs the scans of all ranges.
struct Scanner {
    host: Arc<Host>,
    budget: Arc<BackgroundBudget>,
    /// One scan runs at a time, because its cost is known only afterwards.
    scanning: Mutex<()>,
}

/// The result of a step that was in flight.
enum Outcome {
    Swept(Box<SweepPlan>),
    Failed,
    /// A step without a scan has ended.
    Done,
}

/// Sweeps the ranges that this node leads, until the node stops.
pub(crate) async fn run(streams: Streams, replicas: Arc<Replicas>) {
    let mut ranges: BTreeMap<RangeId, SweepState> = BTreeMap::new();
    let scanner = Arc::new(Scanner {
        host: Arc::clone(&replicas.host),
        budget: Arc::clone(replicas.shared.background()),
        scanning: Mutex::new(()),
    });
    let mut visits = Visits::default();
    let mut pending = FuturesUnordered::new();
    let mut purge_time = None;
    loop {
        let in_pass = |sweeps: &SweepState| sweeps.cursor.is_in_pass() && !sweeps.waiting;
        let pause = if ranges.values().any(in_pass) { PACE } else { POLL_INTERVAL };
        tokio::select! {
            biased;
            Some((range, token, outcome)) = pending.next(), if !pending.is_empty() => {
                settle(&mut ranges, range, token, outcome, replicas.host.clock.estimate());
                continue;
            }
            () = sleep(pause) => {}
        }
        let directory = replicas.cluster.catalog.current();
        let draining = directory.purges().running.filter(|purge| purge.step >= PurgeStep::Drain);
        if let Some(purge) = draining.filter(|purge| purge_time != Some(purge.time)) {
            // The next key of a pass may be one that the purge has dropped, and an entry would store it again.
            ranges.values_mut().for_each(|sweeps| sweeps.cursor = SweepCursor::default());
            purge_time = Some(purge.time);
        }
        let stable = streams.stable_or_retired(&directory);
        let keep_changes: Vec<_> = directory
            .keyspaces()
            .filter(|keyspace| keyspace.options.keep_changes.is_some())
            .collect();
        let mut handles = visits.next(&replicas);
        // A pass only reads until it finds a row to remove, so its range may be quiescent and absent from
        // `visits`.
        let passing = ranges.iter().filter(|(_, sweeps)| in_pass(sweeps)).map(|(range, _)| *range);
        handles.extend(passing.filter_map(|range| replicas.get(range)));
        handles.sort_by_key(Replica::id);
        handles.dedup_by_key(|handle| handle.id());
        for handle in handles {
            let (range, token) = (handle.id(), handle.group.leadership().token);
            if token.is_none() {
                ranges.remove(&range);
                continue;
            }
            let sweeps = ranges.entry(range).or_default();
            if sweeps.token != token {
                *sweeps = SweepState { token, ..SweepState::default() };
            }
            if sweeps.waiting {
                continue;
            }
            let keyspace =
                keep_changes.iter().find(|keyspace| keyspace.id == handle.record.keyspace);
            let setting = keep_changes_of(&replicas.cluster, &directory, keyspace.map(|it| &***it));
            if let Some(step) =
                sweeps.step(&streams, &replicas, &scanner, &handle, (&stable, setting))
            {
                sweeps.waiting = true;
                pending.push(async move { (range, token, step.await) });
            }
        }
        ranges.retain(|range, _| replicas.get(*range).is_some());
    }
}

/// The time for which a keyspace keeps its changes, according to a directory.
pub(crate) fn keep_changes_of(
    cluster: &Cluster,
    directory: &Directory,
    keyspace: Option<&KeyspaceRecord>,
) -> KeepChanges {
    let time = keyspace.and_then(|keyspace| keyspace.options.keep_changes).unwrap_or_default();
    let incarnation = cluster.id().map_or(0, |id| id.incarnation);
    KeepChanges { ms: time.as_millis() as u64, directory: (incarnation, directory.version()) }
}

fn settle(
    ranges: &mut BTreeMap<RangeId, SweepState>,
    range: RangeId,
    token: Option<LeaderToken>,
    outcome: Outcome,
    now: Timestamp,
) {
    let Some(sweeps) = ranges.get_mut(&range).filter(|sweeps| sweeps.token == token) else {
        return;
    };
    sweeps.waiting = false;
    match outcome {
        Outcome::Swept(looked) => sweeps.cursor.complete_step(&looked),
        Outcome::Failed => sweeps.cursor.failed(now),
        Outcome::Done => {}
    }
}

impl SweepState {
    /// Whether the directory has a newer time to keep changes than the range. Restarts the cursor if that of the range has
    /// changed.
    fn lacks_setting(
        &mut self,
        replicas: &Replicas,
        meta: &Arc<RangeMeta>,
        wanted: KeepChanges,
    ) -> bool {
        let own = match meta.rules.keeps_changes || wanted.ms > 0 {
            true => Reader::with_meta(Arc::clone(meta), &*replicas.host.engine).keep_changes(),
            false => Ok(KeepChanges::default()),
        };
        // The next scan reports an unreadable row.
        let Ok(own) = own else { return false };
        if std::mem::replace(&mut self.keep_changes_ms, own.ms) != own.ms {
            self.cursor = SweepCursor::default();
        }
        own.ms != wanted.ms && own.directory < wanted.directory
    }

    /// Starts the cursor's next step, if there is one.
    fn step(
        &mut self,
        streams: &Streams,
        replicas: &Replicas,
        scanner: &Arc<Scanner>,
        handle: &Replica,
        (stable, setting): (&OriginTimestamps, KeepChanges),
    ) -> Option<BoxFuture<'static, Outcome>> {
        let now = replicas.host.clock.estimate();
        let Summary { meta, garbage, .. } = handle.group.summary()?;
        let handle = handle.clone();
        if self.lacks_setting(replicas, &meta, setting) {
            return Some(Box::pin(async move {
                drop(
                    timeout(TIMEOUT, handle.proposer.propose_entry(Body::KeepChanges(setting)))
                        .await,
                );
                Outcome::Done
            }));
        }
        let hold = garbage.span.as_ref().and_then(|_| {
            let base = Reader::with_meta(Arc::clone(&meta), &*replicas.host.engine);
            // An unreadable row must not end a hold.
            let is_intact = |keys: &_, mark| base.has_deletions_after(keys, mark).unwrap_or(true);
            replicas.holds.lock().oldest(meta.keyspace, &meta.span, is_intact)
        });
        if self.was_held && hold.is_none() {
            (self.cursor, self.was_held) = (SweepCursor::default(), false);
        }
        let keeping = || {
            let directory = replicas.cluster.catalog.current();
            let keyspace = directory.keyspaces().find(|keyspace| keyspace.id == meta.keyspace);
            Keeping { setting: keyspace.and_then(|keyspace| keyspace.options.keep_deletes), hold }
        };
        match self.cursor.next(now, meta.last_commit_ts, &garbage, &meta.origins, stable) {
            SweepStep::Idle => None,
            SweepStep::Fold(must_fold) => {
                let streams = streams.clone();
                Some(Box::pin(async move {
                    // If an origin is unreachable, the request times out and a later step retries it.
                    drop(timeout(TIMEOUT, streams.propose_fold(handle.id(), must_fold)).await);
                    Outcome::Done
                }))
            }
            SweepStep::Scan(sweep) => {
                self.was_held |= hold.is_some();
                Some(Box::pin(scan(Arc::clone(scanner), handle, now, sweep, keeping())))
            }
            SweepStep::Close(sweep) => {
                let sweep = keeping().apply(sweep, now);
                Some(Box::pin(async move {
                    if propose(&handle, sweep).await { Outcome::Done } else { Outcome::Failed }
                }))
            }
        }
    }
}

/// Scans the base for the rows that a sweep would remove, and proposes the sweep if there are any.
async fn scan(
    scanner: Arc<Scanner>,
    handle: Replica,
    now: Timestamp,
    sweep: Sweep,
    keeping: Keeping,
) -> Outcome {
    let Scanner { host, budget, scanning } = &*scanner;
    let engine = &host.engine;
    let (range, store, planned) =
        (handle.id(), Arc::clone(engine), keeping.apply(sweep.clone(), now));
    let plan =
        move || Reader::new(range, &*store.snapshot_in(Tier::Bulk))?.plan_sweep(now, &planned);
    let scanning = scanning.lock().await;
    budget.spend(Work::Sweep, 0).await;
    let scanned = offload(&**engine, Lane::Background, plan).await;
    if let Ok(plan) = &scanned {
        // Applying an entry scans the rows again.
        let scans = if plan.changes() == 0 { 1 } else { 2 };
        budget.charge(Work::Sweep, scans * plan.bytes());
    }
    drop(scanning);
    match scanned {
        Ok(plan) if plan.changes() == 0 => Outcome::Swept(Box::new(plan)),
        // The scan may have waited long for the other scans.
        Ok(plan) => match propose(&handle, keeping.apply(sweep, host.clock.estimate())).await {
            true => Outcome::Swept(Box::new(plan)),
            false => Outcome::Failed,
        },
        Err(error) => {
            tracing::error!(%range, %error, "cannot scan the range for expired ids and tombstones");
            Outcome::Failed
        }
    }
}

/// Proposes a sweep, and returns whether it was applied.
async fn propose(handle: &Replica, sweep: Sweep) -> bool {
    let range = handle.id();
    match timeout(TIMEOUT, handle.proposer.propose_entry(Body::Sweep(sweep))).await {
        Ok(Ok(_)) => return true,
        Ok(Err(error)) => tracing::debug!(%range, %error, "a sweep was not applied"),
        Err(_) => tracing::debug!(%range, "a sweep timed out"),
    }
    false
}
