//! Runs the requested measurements in order.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::{LocalBoxFuture, try_join_all};
use latitude_client::Reason;
use latitude_client::wire::CreateKeyspaceRequest;

use crate::cluster::{Subject, Wiring};
use crate::connection::Connection;
use crate::idle;
use crate::idle::Beside;
use crate::keys::{Chooser, Distribution, Keys};
use crate::load::{Common, Values, preload};
use crate::measure::measure;
use crate::report::{Case, Report, Round};
use crate::request_options::RequestOptions;
use crate::target::Target;
use crate::wide_area::{self, WideArea};
use crate::workload::Workload;

/// The request timeout: longer than any request takes under benchmark load.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Receives progress messages.
pub(crate) type Progress<'a> = &'a mut dyn FnMut(&str);

/// The measurements of a run, and their target.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster.
    pub target: Target,
    /// The measurement under load.
    pub load: Option<Load>,
    /// The measurement of idle nodes.
    pub idle: Option<Idle>,
    /// The measurement over a wide area.
    pub wide_area: Option<WideArea>,
}

/// The options of the closed-loop measurement.
#[derive(Clone, Debug)]
pub struct Load {
    /// The workloads to measure.
    pub workloads: Vec<Workload>,
    /// The client counts to measure.
    pub clients: Vec<u32>,
    /// The number of connections that the clients share; not more than clients.
    pub connections: u32,
    /// The length of a round's measurement window.
    pub window: Duration,
    /// The warm-up time before each window.
    pub warm_up: Duration,
    /// The number of repetitions.
    pub rounds: u32,
    /// The size of a value in bytes.
    pub value_size: usize,
    /// Whether values are JSON text instead of random bytes.
    pub compressible: bool,
    /// The number of keys.
    pub keys: u64,
    /// The key distribution; `None` uses the workload's default.
    pub distribution: Option<Distribution>,
    /// The keyspace; created if it does not exist.
    pub keyspace: String,
    /// The number of its ranges, if it is created. Each number gets a temporary cluster of its own.
    pub ranges: Vec<u32>,
    /// The sets of request options to measure.
    pub request_options: Vec<RequestOptions>,
    /// The seed for the choice of keys.
    pub seed: u64,
}

/// The options of the idle measurement.
#[derive(Clone, Debug)]
pub struct Idle {
    /// The counts of additional ranges to measure, each in a new cluster.
    pub ranges: Vec<u32>,
    /// The loads on one further range, which are measured in turn.
    pub beside: Vec<Beside>,
    /// The length of the measurement window.
    pub window: Duration,
}

/// Runs the measurements. `progress` receives progress messages.
///
/// # Errors
/// If a cluster does not start or reply. Operations that fail under load are only counted.
pub fn run<'a>(
    options: &'a Options,
    progress: &'a mut dyn FnMut(&str),
) -> LocalBoxFuture<'a, Result<Report>> {
    // An `async fn` would be compiled in the caller's crate, at that crate's optimisation level.
    Box::pin(run_measurements(options, progress))
}

async fn run_measurements(options: &Options, progress: Progress<'_>) -> Result<Report> {
    let mut report = Report::default();
    if let Some(load) = &options.load {
        report.rounds = Box::pin(run_load(&options.target, load, progress)).await?;
    }
    if let Some(idle) = &options.idle {
        let Target::Temporary(clusters) = &options.target else {
            bail!("--idle-ranges needs a temporary cluster: remove --to");
        };
        for ranges in &idle.ranges {
            report.idle.extend(Box::pin(idle::measure(clusters, idle, *ranges, progress)).await?);
        }
    }
    if let Some(wide) = &options.wide_area {
        let Target::Temporary(clusters) = &options.target else {
            bail!("--wide-area needs a temporary cluster: remove --to");
        };
        (report.wide_area, report.wide_area_tables) =
            Box::pin(wide_area::measure(clusters, wide, 0, progress)).await?;
    }
    Ok(report)
}

/// A cluster and its clients.
pub(crate) struct Side {
    pub(crate) subject: Subject,
    pub(crate) connections: Vec<Connection>,
}

async fn run_load(target: &Target, load: &Load, progress: Progress<'_>) -> Result<Vec<Round>> {
    ensure!(load.keys > 0, "--keys must be at least 1");
    ensure!(load.connections > 0, "--connections must be at least 1");
    let subjects = target.subjects(&load.ranges, Wiring::Direct, progress).await?;
    let peer = subjects.iter().find(|subject| subject.peer().is_some());
    if let (Some(peer), true) = (peer, load.workloads.contains(&Workload::Mixed)) {
        bail!("{} does not support --workload mixed: use put, get, a or b", peer.label);
    }

    let values = match load.compressible {
        true => Values::compressible(load.value_size),
        false => Values::new(load.value_size),
    };
    let common = Arc::new(Common { keys: Keys::new(load.keys), values });
    let mut sides = Vec::new();
    for subject in subjects {
        let mut connections = connect(&subject, load).await?;
        let ranges = load.ranges.first().copied().unwrap_or(1);
        subject.warn_of_other_ranges(&load.keyspace, ranges, progress).await;
        progress(&format!("writing {} keys", load.keys));
        preload(&common, &connections, load.seed).await?;
        if subject.peer().is_some() {
            // A long load can move etcd's leader.
            connections = connect(&subject, load).await?;
        }
        sides.push(Side { subject, connections });
    }
    let mut rounds = Vec::new();
    for round in 1..=load.rounds {
        for workload in &load.workloads {
            let distribution = load.distribution.unwrap_or_else(|| workload.distribution());
            let chooser = Chooser::new(distribution, load.keys);
            // Run the cases to be compared back to back, because the machine's load changes over time.
            for clients in &load.clients {
                for (request_options, side) in
                    load.request_options.iter().flat_map(|request_options| {
                        sides.iter().map(move |side| (request_options, side))
                    })
                {
                    let case = Case {
                        label: side.subject.label.clone(),
                        ranges: side.subject.ranges,
                        workload: *workload,
                        request_options: *request_options,
                        distribution,
                        clients: *clients,
                    };
                    progress(&format!("round {round} of {}: {case}", load.rounds));
                    let seed = load.seed ^ u64::from(round) << 48;
                    let measured = measure(side, &common, load, case, chooser, seed).await?;
                    rounds.push(Round { round, ..measured });
                }
            }
        }
    }
    for side in &sides {
        side.subject.stop_if_profiled().await?;
    }
    Ok(rounds)
}

/// Connects to a cluster, and creates the keyspace if necessary. For a cluster that this process started,
/// connections are assigned to regions round-robin, like the nodes.
async fn connect(subject: &Subject, load: &Load) -> Result<Vec<Connection>> {
    let most = load.clients.iter().copied().max().context("--clients needs at least one count")?;
    let connections = load.connections.min(most.max(1)) as usize;
    if let Some(peer) = subject.peer() {
        return try_join_all((0..connections).map(|_| peer.connect())).await;
    }
    let client = |region: &str| {
        let client = subject.client().seeds(&subject.addresses).region(region).timeout(TIMEOUT);
        // Sessions are part of the measurement: each client has its own.
        client.build().without_session()
    };
    let mut regions = subject.regions.iter().map(String::as_str).cycle();
    let client = || client(regions.next().unwrap_or_default());
    let request = CreateKeyspaceRequest {
        name: load.keyspace.clone(),
        ranges: subject.ranges.or_else(|| load.ranges.first().copied()).unwrap_or(1),
        ..Default::default()
    };
    match subject.creator().admin().create_keyspace(request).await {
        Ok(_) => {}
        // A user without permission to create keyspaces can still use an existing one.
        Err(error) if matches!(error.reason, Reason::KeyspaceExists | Reason::PermissionDenied) => {
        }
        Err(error) => return Err(anyhow!("cannot create the keyspace: {error}")),
    }
    Ok(std::iter::repeat_with(client)
        .take(connections)
        .map(|client| Connection::Latitude(client.keyspace(&load.keyspace)))
        .collect())
}
