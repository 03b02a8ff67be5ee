//! Runs the load, injects one fault after another, and checks the histories.
//!
//! ```text
//!   quiet │ fault │ quiet │ fault │ quiet      the load goes on all the time
//!         begin   end ─▶ every node is live
//! ```

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use latitude_checker::History;
use latitude_client::{Client, Reason, wire};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::availability::{self, Probes};
use crate::bed::Bed;
use crate::bounds::{Changes, change_bounds};
use crate::handover::Handover;
use crate::judge::{Check, Finding, judge};
use crate::load::{Finished, GROUP_SEPARATOR, Load, LoadSize, Workload, unserved};
use crate::nemesis::Fault;
use crate::purge::Purge;
use crate::target::Target;

/// The timeout for recovery after a fault: nodes must become live, and replicas equal.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// A recovery that takes longer than this gets its own line in the output.
const SLOW_RECOVERY: Duration = Duration::from_secs(10);

/// The time between two samples of resource usage in a run without faults.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The successes that each fault-free period awaits in a run with overtime. The verdict needs half as many.
const QUIET_SUCCESSES: u64 = 40;

/// The faults go on for up to this long after the plan's time, so that they also hit the last steps of a purge.
const PURGE_OVERRUN: Duration = Duration::from_secs(300);

/// The time between two checks whether the load may end.
const END_POLL: Duration = Duration::from_millis(500);

/// The configuration of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The workloads. They run concurrently, each in its own keyspace.
    pub workloads: Vec<Workload>,
    /// The faults to inject, one at a time in random order. May be empty.
    pub faults: Vec<Fault>,
    /// The faults to inject once before those, also in random order.
    pub first_faults: Vec<Fault>,
    /// Whether the load outlasts `time` if the first faults need longer.
    pub may_overrun: bool,
    /// The initial number of ranges in each keyspace.
    pub ranges: u32,
    /// The number of ranges in an existing keyspace for the availability probes. `None`: the run creates one.
    pub probe_ranges: Option<u32>,
    /// The only workload with clients that watch single nodes. `None`: every workload has them.
    pub watched: Option<Workload>,
    /// The duration of the load. The last fault ends within it.
    pub time: Duration,
    /// The limit of each wait for a load that has not exercised its checks yet.
    pub overtime: Duration,
    /// How long each fault lasts.
    pub fault_time: Duration,
    /// The time without faults before, between and after them.
    pub quiet_time: Duration,
    /// The time limit for a promised request during a fault, and for every request after a partition.
    pub served_within: Duration,
    /// The time between two operations of a client that watches one level at one node.
    pub watch_every: Duration,
    /// The time between two splits. `None`: no range is split.
    pub split_every: Option<Duration>,
    /// Whether two ranges merge between one split and the next.
    pub merges: bool,
    /// Whether a purge runs beside the load, which then lasts until its end. The cluster must have had no purge.
    pub purge: bool,
    /// The maximum operations per second for each workload.
    pub rate: f64,
    /// The number of clients for each workload. `None` uses the workload's default.
    pub clients: Option<usize>,
    /// The random seed for the order and the targets of the faults.
    pub seed: u64,
    /// The directory of the histories.
    pub dir: PathBuf,
}

/// The timeout for the final reads if the cluster did not recover. The history is then left incomplete.
const FAILED_RUN_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a run.
pub struct RunResult {
    /// By workload.
    pub results: Vec<WorkloadResult>,
    /// Whether the cluster recovered from every fault.
    pub recovered: Finding,
    /// For each fault with probes, whether the nodes served the promised requests during it.
    pub available: Vec<Check>,
    /// Whether the purge has erased its markers, if the run had one.
    pub erased: Option<Finding>,
}

/// The operator's work beside the load and the faults.
struct Operator<'a> {
    changes: &'a Changes,
    purge: Option<Purge>,
}

impl Operator<'_> {
    /// Returns whether a purge is still running.
    async fn follow_purge(
        &mut self,
        bed: &Bed,
        started: Instant,
        progress: &mut dyn FnMut(String),
    ) -> bool {
        let Some(purge) = &mut self.purge else { return false };
        if let Some(news) = Box::pin(purge.follow(bed)).await {
            progress(format!("{:>4} s  purge: {news}", started.elapsed().as_secs()));
        }
        purge.is_running()
    }

    /// Waits until all replicas are live and caught up. A split or a merge in progress makes its ranges lack replicas, so
    /// they pause after `grace`.
    async fn await_recovery(&self, bed: &Bed, grace: Duration) -> Result<()> {
        let pause = async {
            sleep(grace).await;
            let _pause = self.changes.pause();
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            live = Box::pin(bed.cluster.live_within(RECOVERY_TIMEOUT)) => live,
            never = pause => match never {},
        }
    }
}

/// The result of a workload.
pub struct WorkloadResult {
    /// The workload.
    pub workload: Workload,
    /// Its history. `None` if it could not be completed.
    pub history: Option<History>,
    /// The file of the history.
    pub file: PathBuf,
    /// The checks.
    pub checks: Vec<Check>,
}

/// Runs a plan on a cluster. `progress` receives progress messages. Without a `bed`, no faults are injected.
///
/// # Errors
/// If a keyspace cannot be created, or a fault cannot be injected or undone.
pub async fn run(
    target: &Target,
    mut bed: Option<&mut Bed>,
    plan: &Plan,
    progress: &mut dyn FnMut(String),
) -> Result<RunResult> {
    for &workload in &plan.workloads {
        for (name, value_type) in workload.keyspaces() {
            // A further keyspace only adds a value type.
            let ranges = if name == workload.name() { plan.ranges } else { 1 };
            create_keyspace(target.any(), workload, name, value_type, ranges).await?;
        }
    }
    if bed.is_some()
        && plan.probe_ranges.is_none()
        && plan.faults.iter().copied().any(availability::applies_to)
    {
        availability::create_keyspace(target, plan.ranges).await?;
    }
    let changes = Changes::default();
    let mut operator = Operator { changes: &changes, purge: None };
    if let Some(bed) = bed.as_deref().filter(|_| plan.purge) {
        operator.purge = Some(Box::pin(Purge::prepare(bed, plan.time, changes.pause())).await?);
    }
    let started = Instant::now();
    let mut loads = Vec::new();
    for &workload in &plan.workloads {
        let size = LoadSize {
            clients: plan.clients.unwrap_or_else(|| workload.clients()),
            rate: Some(plan.rate),
        };
        let file = plan.dir.join(format!("{workload}.jsonl"));
        let mut load = Load::start(target, workload, size, started, &file)?;
        if plan.watched.is_none_or(|watched| watched == workload) {
            load.watch_nodes(target, plan.watch_every)?;
        }
        if plan.purge {
            load.expect_purge();
        }
        loads.push(load);
    }
    let mut available = Vec::new();
    let faults = async {
        target.await_successes(QUIET_SUCCESSES, plan.overtime).await;
        let recovered = match bed.as_deref_mut() {
            Some(bed) if !plan.faults.is_empty() => {
                inject_faults(
                    bed,
                    plan,
                    &mut loads,
                    &mut available,
                    &mut operator,
                    started,
                    progress,
                )
                .await?
            }
            _ => Finding::Holds,
        };
        if !matches!(recovered, Finding::Broken(_)) {
            await_end(bed.as_deref_mut(), plan, &loads, &mut operator, started, progress).await;
        }
        anyhow::Ok(recovered)
    };
    let mut recovered = tokio::select! {
        recovered = Box::pin(faults) => recovered?,
        never = change_bounds(target, plan, &changes) => match never {},
    };
    if plan.split_every.is_some() {
        progress(format!("{:>4} s  {changes}", started.elapsed().as_secs()));
    }
    if let Some(bed) = bed
        && !matches!(recovered, Finding::Broken(_))
        && let Some(stopped) = bed.stopped().await
    {
        recovered = Finding::Broken(stopped);
    }
    progress(format!("{:>4} s  load finished; reading all keys back", started.elapsed().as_secs()));
    loads.iter().for_each(Load::stop);
    let mut results = Vec::new();
    let time_limit =
        if matches!(recovered, Finding::Broken(_)) { FAILED_RUN_TIMEOUT } else { RECOVERY_TIMEOUT };
    for load in loads {
        results.push(end(load, target, time_limit).await);
    }
    let erased = operator.purge.map(Purge::finding);
    Ok(RunResult { results, recovered, available, erased })
}

/// Waits for the end of the plan's time, then until the run has exercised its checks, and then for the purge.
async fn await_end(
    mut bed: Option<&mut Bed>,
    plan: &Plan,
    loads: &[Load],
    operator: &mut Operator<'_>,
    started: Instant,
    progress: &mut dyn FnMut(String),
) {
    let until = Instant::now().max(started + plan.time);
    let (mut unexercised, mut next_sample) = (Vec::from_iter(loads), Instant::now());
    while Instant::now() < until + plan.overtime {
        if let Some(bed) = bed.as_deref_mut() {
            if plan.faults.is_empty() && Instant::now() >= next_sample {
                bed.sample_usage().await;
                next_sample = Instant::now() + SAMPLE_INTERVAL;
            }
            operator.follow_purge(bed, started, progress).await;
        }
        if Instant::now() >= until && !plan.overtime.is_zero() {
            unexercised.retain(|load| !load.is_exercised());
            if unexercised.is_empty() && operator.changes.cover(plan) {
                break;
            }
        }
        sleep(END_POLL).await;
    }
    let Some(bed) = bed else { return };
    // A purge waits for a moment at which no merged range is being deleted.
    let (_pause, deadline) = (operator.changes.pause(), Instant::now() + Purge::TIMEOUT);
    while operator.follow_purge(bed, started, progress).await && Instant::now() < deadline {
        sleep(END_POLL).await;
    }
}

/// Injects one fault after another, until the time runs out or the cluster fails to recover.
async fn inject_faults(
    bed: &mut Bed,
    plan: &Plan,
    loads: &mut [Load],
    available: &mut Vec<Check>,
    operator: &mut Operator<'_>,
    started: Instant,
    progress: &mut dyn FnMut(String),
) -> Result<Finding> {
    let mut random = SmallRng::seed_from_u64(plan.seed);
    let (mut left, mut made) = (plan.first_faults.clone(), Vec::new());
    Fault::shuffle(&mut left, &mut random);
    let mut recovered = Finding::Unknown("the run was too short for any fault".to_owned());
    let mut late = Vec::new();
    let now = || format!("{:>4} s", started.elapsed().as_secs());
    sleep(plan.quiet_time).await;
    let required = if plan.may_overrun { left.len() } else { 0 };
    loop {
        let is_purging = operator.follow_purge(bed, started, progress).await;
        let until = started + plan.time + if is_purging { PURGE_OVERRUN } else { Duration::ZERO };
        if made.len() >= required && Instant::now() + plan.fault_time + plan.quiet_time > until {
            break;
        }
        // Look for crashed nodes now, because the next fault might restart them.
        if let Some(stopped) = bed.stopped().await {
            return Ok(Finding::Broken(stopped));
        }
        bed.sample_usage().await;
        let fits =
            |fault: &Fault| Instant::now() + fault.time(plan.fault_time) + plan.quiet_time <= until;
        let is_allowed = |fault: &Fault| !(is_purging && fault.waits_for_purge());
        left.retain(|fault| is_allowed(fault) && (made.len() < required || fits(fault)));
        if left.is_empty() {
            left.clone_from(&plan.faults);
            // Check again which faults are possible: an upgrade can happen only once.
            left.retain(|fault| {
                fault.skip_reason(bed).is_none() && is_allowed(fault) && fits(fault)
            });
            Fault::shuffle(&mut left, &mut random);
        }
        let Some(fault) = left.pop() else { break };
        made.push(fault);
        let name = fault.name();
        let mut probes = None;
        if availability::applies_to(fault) {
            let ranges = plan.probe_ranges.unwrap_or(plan.ranges);
            match Probes::before_fault(bed.target(), ranges, plan.served_within, started).await {
                Ok(ready) => probes = Some(ready),
                Err(error) => return Ok(Finding::Broken(format!("before {name}: {error:#}"))),
            }
        }
        let mut handover = None;
        if fault.needs_handover() {
            match Box::pin(Handover::before_fault(bed, &mut random)).await {
                Ok(ready) => handover = Some(ready),
                Err(error) => return Ok(Finding::Broken(format!("before {name}: {error:#}"))),
            }
        }
        let nodes =
            fault.begin(bed, &mut random).await.with_context(|| format!("cannot inject {name}"))?;
        let is_masked = probes.is_some() && bed.is_masked();
        let demand = if is_masked { "; detours must mask it" } else { "" };
        progress(format!("{}  {name}: {}{demand}", now(), nodes.join(", ")));
        bed.injected.push(fault);
        note(loads, &name, "start", &nodes)?;
        let deduplicated: u64 = loads.iter().map(Load::deduplicated).sum();
        let ended = async {
            let time = fault.time(plan.fault_time);
            match (&mut probes, handover) {
                (Some(probes), _) => tokio::select! {
                    probed = probes.during(fault, &nodes, is_masked, time) => probed?,
                    // The probes decide when the fault ends.
                    failed = fault.sustain(bed, &nodes, Duration::MAX, &mut random) => failed?,
                },
                (None, Some(handover)) => {
                    let (sustained, (finding, figures)) = tokio::join!(
                        fault.sustain(bed, &nodes, time, &mut random),
                        Box::pin(handover.during(fault, &nodes, time))
                    );
                    sustained?;
                    for line in format!("{figures}\nhandover {finding}").lines() {
                        progress(format!("{}  {name}: {line}", now()));
                    }
                    available.push(Check { name: "handover", finding });
                }
                (None, None) => fault.sustain(bed, &nodes, time, &mut random).await?,
            }
            fault.end(bed, &nodes).await?;
            note(loads, &name, "end", &nodes)?;
            let end = Instant::now();
            if fault == Fault::LostReplies {
                let count = loads.iter().map(Load::deduplicated).sum::<u64>() - deduplicated;
                progress(format!(
                    "{}  {name}: {count} retries found their write already applied",
                    now()
                ));
            }
            let widest = plan.workloads.iter().max_by_key(|workload| workload.levels().len());
            if let Some(&workload) = widest.filter(|_| fault.is_partition()) {
                let missing =
                    unserved(bed.target(), workload, made.len(), plan.served_within).await?;
                let missing = Vec::from_iter(missing).join(", ");
                let after = format!("{}  {name}: {:.1?} after it ended", now(), end.elapsed());
                if missing.is_empty() {
                    progress(format!("{after}, every node has served every range"));
                } else {
                    let line = format!("{after}, not served: {missing}");
                    progress(line.clone());
                    late.push(line);
                }
            }
            operator.await_recovery(bed, plan.fault_time).await?;
            if let Some(probes) = probes {
                let (finding, writes) = probes.finish().await?;
                progress(format!(
                    "{}  {name}: {writes} probe writes; availability {finding}",
                    now()
                ));
                available.push(Check { name: "availability", finding });
            }
            loads.iter_mut().try_for_each(Load::ensure_running)?;
            anyhow::Ok(end.elapsed())
        };
        match ended.await {
            Ok(healed) if healed > SLOW_RECOVERY => {
                progress(format!("{}  {name}: the cluster has recovered", now()));
            }
            Ok(_) => {}
            Err(error) => return Ok(Finding::Broken(format!("after {name}: {error:#}"))),
        }
        recovered = Finding::Holds;
        bed.target().await_successes(QUIET_SUCCESSES, plan.overtime).await;
        sleep(plan.quiet_time).await;
    }
    let missing = plan.faults.iter().filter(|fault| !made.contains(fault));
    let missing: Vec<String> = missing.map(|fault| fault.name()).collect();
    if !missing.is_empty() {
        progress(format!("{}  not injected, because time ran out: {}", now(), missing.join(", ")));
    }
    Ok(if late.is_empty() { recovered } else { Finding::Broken(late.join("\n")) })
}

fn note(loads: &[Load], fault: &str, at: &str, nodes: &[String]) -> Result<()> {
    loads.iter().try_for_each(|load| load.note(fault, json!({"at": at, "nodes": nodes})))
}

async fn create_keyspace(
    client: &Client,
    workload: Workload,
    name: &str,
    value_type: wire::ValueType,
    ranges: u32,
) -> Result<()> {
    let request = wire::CreateKeyspaceRequest {
        name: name.to_owned(),
        ranges,
        r#type: value_type as i32,
        default_level: wire::Level::Strict as i32,
        log_only: workload == Workload::Locks,
        group_separator: if workload == Workload::Transfers { GROUP_SEPARATOR } else { "" }.into(),
        ..wire::CreateKeyspaceRequest::default()
    };
    let made = client.admin().create_keyspace(request).await;
    match made {
        Ok(_) => Ok(()),
        Err(error) if error.reason == Reason::KeyspaceExists => bail!(
            "the keyspace {name} already exists, perhaps from an earlier run: `latitude admin keyspace drop {name}` removes it"
        ),
        Err(error) => Err(error).with_context(|| format!("cannot create the keyspace {name}")),
    }
}

/// Completes a history and checks it. Diverged replicas and unreadable keys count as violations too.
async fn end(load: Load, target: &Target, time_limit: Duration) -> WorkloadResult {
    let (workload, file) = (load.workload(), load.history().to_owned());
    let broken = |name, error| vec![Check { name, finding: Finding::Broken(format!("{error:#}")) }];
    match load.finish(target, time_limit).await {
        Ok(Finished { history, complete }) => {
            let checks = match complete {
                Ok(()) => judge(&history, workload),
                Err(error) => broken("complete at the end", error),
            };
            WorkloadResult { workload, history: Some(history), file, checks }
        }
        Err(error) => {
            WorkloadResult { workload, history: None, file, checks: broken("valid replies", error) }
        }
    }
}
