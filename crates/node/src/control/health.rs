//! The health of the cluster. `admin status`, `top`, probes and metrics all get it here.
//!
//! ```text
//!   every live node ── report ──▶ survey ──▶ rule ──▶ findings ──▶ problems and advice
//! ```
//!
//! The node that receives a request collects reports for it, so the result never relies on old observations. Only the
//! scrapes of a large cluster use the result of another node ([`shared`]).

mod advice;
mod directories;
mod links;
mod report;
mod rule;
pub(crate) mod shared;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_directory::{Directory, RangeRecord};
use latitude_rpc::pb::peer::{HealthReport, HealthRequest};
use latitude_rpc::pb::v1;
use latitude_types::{Generation, NodeId, RangeId, ReplicaId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::directories::{RequiredVersion, SeenVersions};
pub(crate) use self::report::report;
use self::rule::Survey;
use super::Control;
use crate::cluster::incarnations::is_refused_for_leaving;
use crate::replica::Replicas;

/// Probes and scrapes share a result of this age, so that many of them cost the cluster no more than one.
pub(crate) const PROBE_AGE_MAX: Duration = Duration::from_secs(1);
/// The pauses before nodes with lagging replicas are polled again. Followers of a busy range apply every 30 to
/// 100 ms.
const CATCH_UP_PAUSES_MS: [u64; 3] = [50, 150, 400];
/// The pause before nodes are polled again whose directory lacks a version that is not due yet.
const DIRECTORY_PAUSE: Duration = Duration::from_millis(200);
/// How long a node may take to report, beyond two round trips.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often damage, disk space and the versions of the directory are polled for repair.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The cached health result and reports.
#[derive(Default)]
pub(crate) struct HealthCache {
    /// The last result, and when its survey began. Locked during a survey.
    last: tokio::sync::Mutex<Option<(Instant, v1::ClusterHealth)>>,
    /// The last polled reports of other nodes, without running replicas.
    polled: Mutex<BTreeMap<NodeId, HealthReport>>,
    directories: Mutex<SeenVersions>,
}

/// The health of the cluster, by reports that were requested at most `age_max` before this call. `None` if the node
/// has not read its directory yet, or has left the cluster.
pub(crate) async fn of_cluster(control: &Control, age_max: Duration) -> Option<v1::ClusterHealth> {
    let own = control.cluster.node().ok()?;
    let directory = control.cluster.catalog.current();
    // A node that its peers refuse never gets the directory that records its departure.
    let quarantine = control.cluster.quarantine();
    let is_refused = quarantine.is_some_and(|reason| is_refused_for_leaving(own, &reason));
    if directory.version() == 0 || directory.is_gone(own) || is_refused {
        return None;
    }
    let requested = Instant::now();
    let mut last = control.health_cache.last.lock().await;
    if let Some((_, health)) = last.as_ref().filter(|(begun, _)| *begun + age_max > requested) {
        return Some(health.clone());
    }
    let is_current = || !control.cluster.is_liveness_stale();
    _ = timeout_at(requested + REPORT_TIMEOUT, control.cluster.until(is_current)).await;
    let begun = Instant::now();
    let health = advice::explain(survey(control).await);
    *last = Some((begun, health.clone()));
    Some(health)
}

/// Collects reports. A replica that lags gets a moment to reach the index that its range had at the start.
async fn survey(control: &Control) -> rule::Findings {
    let (replicas, begun) = (&control.replicas, Instant::now());
    replicas.host.metrics.health_surveys.inc();
    let request = HealthRequest { replicas: true };
    let reports = collect(replicas, &replicas.cluster.catalog.current(), request, |_| true).await;
    let required = observe_directories(control, &reports);
    let mut survey = Survey::new(reports);
    survey.require_directory(required.version);
    survey.set_outdated(control.cluster.outdated_nodes());
    for pause in CATCH_UP_PAUSES_MS {
        let directory = replicas.cluster.catalog.current();
        let (lagging, is_stale) = (survey.lagging(), survey.is_ahead_of(&directory));
        if is_stale {
            replicas.cluster.catalog.request_refresh();
        } else if lagging.is_empty() {
            break;
        }
        sleep(Duration::from_millis(pause)).await;
        let reports = collect(replicas, &directory, request, |node| lagging.contains(&node)).await;
        let all_answered = reports.len() == lagging.len();
        survey.update(reports);
        if !all_answered {
            break;
        }
    }
    await_directories(replicas, &mut survey, begun, required.due).await;
    let mut findings = survey.evaluate(&replicas.cluster.catalog.current());
    let has_empty_store = |node: &&NodeId| replicas.cluster.peers.state(**node).has_empty_store;
    findings.with_empty_store = findings.lost.iter().filter(has_empty_store).copied().collect();
    findings
}

/// Records the newest version of the directory in these reports, and returns the one that every node must have.
fn observe_directories(
    control: &Control,
    reports: &BTreeMap<NodeId, HealthReport>,
) -> RequiredVersion {
    let cluster = &control.cluster;
    let versions = reports.values().map(|report| report.directory_version);
    let newest = versions.fold(cluster.catalog.current().version(), u64::max);
    cluster.catalog.on_reported_version(newest);
    let round_trip = cluster.peers.round_trip_max();
    control.health_cache.directories.lock().observe(newest, Instant::now(), round_trip)
}

/// Waits for directories that may still be in flight. Only a report that was `requested` after the required version
/// was `due` shows that a directory is old.
async fn await_directories(
    replicas: &Replicas,
    survey: &mut Survey,
    mut requested: Instant,
    due: Instant,
) {
    let catalog = &replicas.cluster.catalog;
    // This node needs the newest version. Its poll in flight may have missed it.
    let refreshed = catalog.wait_for(|directory| (!survey.is_ahead_of(directory)).then_some(()));
    let _ = timeout(2 * replicas.cluster.peers.round_trip_max(), refreshed).await;
    loop {
        let outdated = survey.with_old_directory();
        if outdated.is_empty() || requested >= due {
            return;
        }
        sleep(DIRECTORY_PAUSE).await;
        requested = Instant::now();
        let (directory, request) = (catalog.current(), HealthRequest { replicas: true });
        survey
            .update(collect(replicas, &directory, request, |node| outdated.contains(&node)).await);
    }
}

/// The reports of the wanted nodes that are live and reply in time.
async fn collect(
    replicas: &Replicas,
    directory: &Directory,
    request: HealthRequest,
    is_wanted: impl Fn(NodeId) -> bool,
) -> BTreeMap<NodeId, HealthReport> {
    let peers = &replicas.cluster.peers;
    let within = REPORT_TIMEOUT + 2 * peers.round_trip_max();
    let fetch = |node: NodeId| async move {
        if replicas.cluster.node() == Ok(node) {
            return Some((node, report(replicas, request)));
        }
        let ask = || timeout(within, peers.health(node, request));
        match ask().await.ok()? {
            Ok(report) => Some((node, report)),
            // A change of the path fails the calls in flight, although the node runs.
            Err(_) => Some((node, ask().await.ok()?.ok()?)),
        }
    };
    let nodes = directory.nodes().map(|node| node.id);
    let requested: Vec<_> =
        nodes.filter(|id| is_wanted(*id) && replicas.cluster.is_live(*id)).map(fetch).collect();
    join_all(requested).await.into_iter().flatten().collect()
}

/// Requests a report from each live peer, and records the reports as evidence about lost nodes.
pub(crate) async fn poll_peers(replicas: &Replicas) -> BTreeMap<NodeId, HealthReport> {
    let (cluster, requested) = (&replicas.cluster, Instant::now());
    let (others, directory) = (cluster.other_nodes(), cluster.catalog.current());
    let reports =
        collect(replicas, &directory, HealthRequest::default(), |id| others.contains(&id)).await;
    cluster.on_reports(requested, &reports);
    reports
}

/// Polls the other nodes for damage, disk space, write limits, sizes and newer directories until the node stops.
pub(crate) async fn run(control: Arc<Control>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let was_removed = control.host.is_store_removed();
        let reports = poll_peers(&control.replicas).await;
        if was_removed {
            super::last_copies::close_others(&control.replicas, &reports).await;
        }
        for (node, report) in &reports {
            control.cluster.peers.on_health_report(*node, report);
        }
        control.host.throttle_for_peers(&reports);
        super::sizes::refresh(&control, &reports);
        observe_directories(&control, &reports);
        *control.health_cache.polled.lock() = reports;
    }
}

/// A warning for each copy of a damaged store, on this node or as another one last reported it.
pub(crate) fn store_copies(replicas: &Replicas, control: Option<&Control>) -> Vec<String> {
    let warning =
        |node: NodeId, copy: &String| format!("{node} {} {copy}", latitude_recovery::STORE_COPY);
    let mut warnings = Vec::new();
    // A node that waits for a recovery has not joined yet.
    let own =
        replicas.cluster.identity.lock().membership.as_ref().map(|membership| membership.node);
    if let Some(own) = own {
        warnings.extend(replicas.store_copies.lock().iter().map(|copy| warning(own, copy)));
    }
    if let Some(control) = control {
        for (node, report) in control.health_cache.polled.lock().iter() {
            warnings.extend(report.store_copies.iter().map(|copy| warning(*node, copy)));
        }
    }
    warnings
}

/// A warning if another node last reported a different `--detours`.
pub(crate) fn unequal_detours(control: &Control) -> Option<String> {
    links::unequal_setting(control.host.config.detours.name(), &control.health_cache.polled.lock())
}

/// The replicas that their nodes last reported as quarantined.
pub(crate) fn damaged_replicas(control: &Control) -> BTreeSet<(RangeId, ReplicaId)> {
    let own = control
        .cluster
        .node()
        .ok()
        .map(|own| (own, report(&control.replicas, HealthRequest::default())));
    let polled = control.health_cache.polled.lock();
    let reports = polled.iter().chain(own.as_ref().map(|(own, report)| (own, report)));
    let replicas = reports.flat_map(|(&node, report)| {
        report.damaged.iter().map(move |damaged| {
            let generation = Generation(damaged.generation);
            (RangeId(damaged.range_id), ReplicaId { node, generation })
        })
    });
    replicas.collect()
}

/// A range with a voter on `node` that has no quorum without that node.
pub(crate) fn range_that_needs(
    control: &Control,
    directory: &Directory,
    node: NodeId,
) -> Option<RangeId> {
    let damaged = damaged_replicas(control);
    let needs = |range: &&Arc<RangeRecord>| {
        let votes = |voter: &&ReplicaId| {
            voter.node != node
                && !directory.is_gone(voter.node)
                && control.cluster.is_live(voter.node)
                && !control.cluster.has_damaged_store(voter.node)
                && !damaged.contains(&(range.id, **voter))
        };
        range.voters.iter().any(|voter| voter.node == node)
            && range.voters.iter().filter(votes).count() * 2 <= range.voters.len()
    };
    directory.ranges().find(needs).map(|range| range.id)
}
