//! The run of a seed. While faults are injected, no reply may be incorrect. Then a quorum is healthy and must
//! serve requests. Then all nodes are healthy and must converge. Finally, both sides of a cut must serve the
//! requests that the contract promises. With detours, every node must first serve them despite broken links.
//!
//! ```text
//!   init, create ranges ─▶ planned faults ─▶ a quorum serves ─▶ all serve and converge ─▶ check histories ─▶ outage
//!                          └──── clients write and read throughout ────┘
//! ```
//!
//! Some seeds [move replicas](has_moves) instead.

mod broken_links;
mod fault;
mod moves;
mod nemesis;
mod outage;
mod plan;
mod probes;
mod thresholds;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, bail};
pub use latitude_checker::availability::Relays;
use latitude_client::Error;
use latitude_node::Detours;
use latitude_probe::{Mark, Marks};
use nemesis::Nemesis;
use plan::{Plan, Unavailable};
pub use probes::ProbedRanges;

use crate::applications::{self, Applications};
use crate::chains::ReadPath;
use crate::cluster::{Cluster, Crash};
use crate::paused_reader::PausedReader;
use crate::seeds::derive;
use crate::trace::{Kind, Trace};
use crate::violation::{Check, Violation, catch};
use crate::workload::{KEYSPACE, Summary, Workload};

/// The default seeds of `latitude-sim`. Together they must hit every [`Mark`].
pub const STANDARD: Range<u64> = 0..64;
/// The subset that runs before every commit. It also hits every mark, nearly all of them twice, in two fifths
/// of the time.
pub const QUICK: [u64; 23] =
    [0, 1, 6, 8, 9, 10, 13, 16, 19, 25, 27, 30, 32, 37, 39, 41, 45, 51, 53, 54, 59, 60, 62];
/// Seeds with the applications that run before every commit.
pub const QUICK_APPLICATIONS: [u64; 3] = [64, 67, 70];
/// A seed whose workload has more than 16 ranges, which runs before every commit.
pub const QUICK_WIDE: u64 = 71;
/// Seeds with moves that run before every commit. They must judge every [`ReadPath`].
pub const QUICK_MOVES: [u64; 1] = [86];
/// The first seed whose nodes keep logs for absent members, which runs before every commit. Half of the later seeds do
/// so too. The others send more snapshots.
pub const FIRST_WITH_KEPT_LOGS: u64 = 1_001;
/// The time limit for serving every range, first with a healthy quorum and then with all nodes.
const SERVED_WITHIN: Duration = Duration::from_secs(30);
/// A clock that was 10 s ahead is slewed back over 10 s, and its node is fenced until then.
const SLEWED_WITHIN: Duration = Duration::from_secs(20);
/// The time limit for the replicas to converge after that.
const CONVERGED_WITHIN: Duration = Duration::from_secs(30);

/// The length of the fault phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Length {
    /// Half a minute, with many operations and overlapping faults.
    Short,
    /// At least a quarter of an hour, with seconds between a client's operations. Ids and tombstones expire
    /// after ten minutes, so they are dropped during faults.
    Long,
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The outcomes of the clients' operations.
    pub summary: Summary,
    /// The kinds of the faults, in the order in which they began.
    pub faults: Vec<&'static str>,
    /// All events.
    pub trace: Trace,
    /// How long it lasted, in simulated time.
    pub lasted: Duration,
    /// How often the invariants were checked.
    pub invariant_checks: u64,
    /// The number of snapshots installed.
    pub snapshots_installed: u64,
    /// The number of elections seen.
    pub elections: u64,
    /// The number of receipts of reads that were checked against later entries.
    pub receipts: u64,
    /// The number of causal replies that had to show a cause. Only seeds with moves have them.
    pub judged: BTreeMap<ReadPath, usize>,
}

impl Outcome {
    fn of(cluster: &Cluster, summary: Summary, faults: Vec<&'static str>) -> Self {
        let (elections, receipts) = cluster.elections_and_receipts();
        Self {
            elections,
            receipts,
            summary,
            faults,
            trace: cluster.trace().clone(),
            lasted: cluster.now(),
            invariant_checks: cluster.invariant_checks(),
            snapshots_installed: cluster.snapshots_installed(),
            judged: BTreeMap::new(),
        }
    }
}

/// A run that passed or failed.
#[derive(Debug)]
pub struct RunResult {
    /// The results, or the first violation.
    pub result: Result<Outcome, Violation>,
    /// The events up to the end or the violation. `None` if the run did not start.
    pub trace: Option<Trace>,
    /// How often each mark was hit, if nothing else ran in the process at the same time.
    pub marks: Vec<(Mark, u64)>,
}

/// Whether the short run of a seed moves replicas under lag, with a crash or a cut at one step of each move.
pub fn has_moves(seed: u64) -> bool {
    seed >= STANDARD.end && matches!(seed % 9, 5 | 6)
}

/// The setting of `--detours` that a seed draws.
pub fn relays_of(seed: u64) -> Relays {
    Relays::draw(derive(seed, "detours"))
}

fn detours_through(relays: Relays) -> Detours {
    match relays {
        Relays::Any => Detours::Any,
        Relays::SameRegions => Detours::SameRegions,
        Relays::Off => Detours::Off,
    }
}

/// Runs the short scenario of a seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64) -> Result<Outcome, Violation> {
    run_traced(seed, Length::Short, relays_of(seed)).result
}

/// Runs the scenario of a seed, and keeps the trace even after a violation.
pub fn run_traced(seed: u64, length: Length, relays: Relays) -> RunResult {
    let mut trace = None;
    let before = Marks::now();
    let result =
        catch(|| play(seed, length, relays, &mut trace).map_err(|error| Violation::of(&error)));
    let marks = Marks::now().since(&before).collect();
    RunResult { result, trace, marks }
}

fn play(
    seed: u64,
    length: Length,
    relays: Relays,
    trace: &mut Option<Trace>,
) -> anyhow::Result<Outcome> {
    if length == Length::Short && has_moves(seed) {
        return moves::play(seed, detours_through(relays), trace);
    }
    let plan = Plan::with_detours(seed, length, detours_through(relays));
    let mut cluster = Cluster::new(plan.layout.clone());
    *trace = Some(cluster.trace().clone());
    let drawn = format!("{:?}; {:?}; {:?}", plan.layout, plan.workload, plan.faults);
    cluster.trace().log(Kind::Fault, &"plan".into(), &"cluster".into(), &drawn);
    cluster.init()?;
    plan.workload.prepare(&mut cluster)?;
    let start = || Applications::start(&mut cluster, plan.clocks_agree());
    let applications = plan.applications.then(start).transpose()?;
    let reader = PausedReader::start_in_some(&mut cluster, seed)?;
    let running = plan.workload.start(&mut cluster);
    let (mut hosts, mut split_keys) = (running.hosts(), plan.workload.split_keys());
    if let Some(applications) = &applications {
        hosts.extend(applications.hosts());
        split_keys = applications::split_keys().collect();
    }
    let mut nemesis = Nemesis::new(&mut cluster, hosts, split_keys);
    inject_faults(&mut cluster, &mut nemesis, &plan)?;
    let open = quorum_serves(&mut cluster, &mut nemesis, &plan)
        .context("while only a quorum of the nodes is healthy")?;
    nemesis.end(&mut cluster);
    check_served(&mut cluster, &mut nemesis, &plan.workload, "all", open)
        .context("after all faults have ended")?;
    let is_far = plan.faults.contains(&fault::Kind::FarSkew);
    let clocks_agree_within = if is_far { SLEWED_WITHIN } else { Duration::ZERO };
    let history = running.finish(&mut cluster, clocks_agree_within)?;
    if let Some(applications) = applications {
        applications.finish(&mut cluster, clocks_agree_within)?;
    }
    reader.map(|reader| reader.finish(&mut cluster)).transpose()?;
    converge(&mut cluster)?;
    nemesis.check_failures(&mut cluster)?;
    let summary = history.judge()?;
    if summary.by_lease > 0 && !plan.leases {
        let message =
            format!("{} reads were served by a lease, but leases are off", summary.by_lease);
        bail!(Check::Proofs.found(message));
    }
    let served = plan.outage.run(&mut cluster, relays);
    nemesis.check_failures(&mut cluster)?;
    served.with_context(|| format!("in {:?}", plan.outage))?;
    Ok(Outcome::of(&cluster, summary, plan.faults.iter().map(|fault| fault.name()).collect()))
}

fn inject_faults(cluster: &mut Cluster, nemesis: &mut Nemesis, plan: &Plan) -> anyhow::Result<()> {
    let begun = cluster.now();
    for (at, action) in &plan.steps {
        nemesis.run_until(cluster, begun + *at)?;
        nemesis.act(cluster, *action);
    }
    nemesis.run_until(cluster, begun + plan.lasts)
}

/// Ends every fault, except that some nodes stay down or isolated. The others must serve. Returns the result
/// of [`check_served`].
fn quorum_serves(
    cluster: &mut Cluster,
    nemesis: &mut Nemesis,
    plan: &Plan,
) -> anyhow::Result<Option<&'static str>> {
    for Unavailable { node, down } in &plan.unavailable {
        if *down {
            cluster.crash(*node, Crash::Killed);
        }
    }
    let unavailable = plan.unavailable.iter().map(|unavailable| unavailable.node).collect();
    nemesis.heal_except(cluster, &unavailable);
    for node in cluster.nodes() {
        if unavailable.contains(&node) {
            cluster.isolate(node);
        }
    }
    check_served(cluster, nemesis, &plan.workload, "quorum", None)
}

/// Checks that every range serves a write and a strict read from a new client.
///
/// No other client writes these keys, so a read must return `value` or `open`, an earlier value whose write
/// has an unknown outcome. Returns `value` if one of its writes has an unknown outcome.
fn check_served(
    cluster: &mut Cluster,
    nemesis: &mut Nemesis,
    workload: &Workload,
    value: &'static str,
    open: Option<&'static str>,
) -> anyhow::Result<Option<&'static str>> {
    let keys: Vec<_> = (0..workload.ranges).map(|range| workload.probe_key(range)).collect();
    let deadline = cluster.now() + SERVED_WITHIN;
    let client = cluster.start_client(SERVED_WITHIN, move |host| async move {
        let keyspace = host.client.keyspace(KEYSPACE).with_timeout(Duration::from_secs(5));
        let mut leaves_open = None;
        for key in keys {
            loop {
                let put = keyspace.put(&key, value).await;
                if put.as_ref().is_err_and(Error::may_have_applied) {
                    leaves_open = Some(value);
                }
                let read = match put {
                    Ok(_) => keyspace.get(&key).await,
                    Err(error) => Err(error),
                };
                let found = match read {
                    Ok(read) => read.value.map(|value| value.bytes),
                    Err(error) if host.now() > deadline => {
                        let message = format!(
                            "the range of {key} is not served within {SERVED_WITHIN:?}: {error}"
                        );
                        return Err(Check::Served.found(message));
                    }
                    Err(_) => {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                        continue;
                    }
                };
                let may_be = [Some(value), open];
                if !may_be
                    .iter()
                    .flatten()
                    .any(|may_be| found.as_deref() == Some(may_be.as_bytes()))
                {
                    let message = format!("{key} is {found:?} after {value:?} was put");
                    return Err(Check::Linearizable.found(message));
                }
                break;
            }
        }
        Ok(leaves_open)
    });
    while !client.is_ready() {
        if cluster.now() > deadline + Duration::from_secs(10) {
            bail!(Check::Deadline.found("a put or a read did not finish by its deadline"));
        }
        cluster.step()?;
        nemesis.check_failures(cluster)?;
    }
    Ok(client.take().context("the client has no result")??)
}

fn converge(cluster: &mut Cluster) -> anyhow::Result<()> {
    let deadline = cluster.now() + CONVERGED_WITHIN;
    while let Some(difference) = cluster.replicas_differ() {
        if cluster.now() > deadline {
            bail!(difference);
        }
        cluster.run_for(Duration::from_millis(100))?;
    }
    Ok(())
}
