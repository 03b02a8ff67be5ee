//! Runs the load phase, then measures each combination of workload, level and client count. Several
//! clusters take turns for each combination.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures::future::{LocalBoxFuture, try_join_all};
use tokio::time::{Instant, interval_at};

use super::about::{About, Invocation};
use super::client::Client;
use super::core::Core;
use super::drive::load;
use super::latitude::{RecordType, connect, prepare};
use super::levels::Levels;
use super::log::{Log, tag};
use super::measure::{FinishedInterval, Load, measure};
use super::outcome::{Moment, Outcome};
use super::page::Page;
use super::records::Records;
use crate::cluster::{Subject, Wiring};
use crate::connection::Connection;
use crate::idle::await_stable_leaders;
use crate::run::Progress;
use crate::target::{Target, title_prefix};

/// The number of clients in the load phase.
const LOADERS: usize = 64;
/// The run phase prints about this many progress lines, and at most one per second.
const LINES: u32 = 30;
const LOADING_LINES_EVERY: Duration = Duration::from_secs(5);

/// The options of a YCSB run.
#[derive(Clone, Debug)]
pub struct Options {
    pub(crate) target: Target,
    /// Whether to simulate wide-area latency in a temporary cluster.
    pub(crate) wide_area: bool,
    pub(crate) workloads: Vec<Core>,
    pub(crate) levels: Vec<Levels>,
    pub(crate) clients: Vec<u32>,
    /// Empty: the region of the first node.
    pub(crate) regions: Vec<String>,
    /// The number of connections per region.
    pub(crate) connections: u32,
    pub(crate) in_session: bool,
    pub(crate) records: u64,
    pub(crate) record_type: RecordType,
    pub(crate) phases: Phases,
    pub(crate) keyspace: String,
    pub(crate) ranges: Vec<u32>,
    pub(crate) rate: Option<u32>,
    pub(crate) warm_up: Duration,
    pub(crate) time: Option<Duration>,
    pub(crate) operations: Option<u64>,
    pub(crate) seed: u64,
    pub(crate) histogram: Option<PathBuf>,
    pub(crate) page: Option<PathBuf>,
}

/// The phases to run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phases {
    /// Writes all records.
    Load,
    /// Runs the workloads on existing records.
    Run,
    /// Loads, then runs.
    Both,
}

impl Phases {
    /// All choices.
    pub const ALL: [Self; 3] = [Self::Load, Self::Run, Self::Both];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::Run => "run",
            Self::Both => "both",
        }
    }
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    pub(crate) about: About,
    pub(crate) outcomes: Vec<Outcome>,
}

/// A region with the connections of its clients.
struct RegionConnections {
    region: String,
    connections: Vec<Connection>,
}

/// A cluster, the connections to it, and its records.
struct Side {
    subject: Subject,
    places: Vec<RegionConnections>,
    records: Arc<Records>,
}

/// Runs the phases. `progress` receives progress messages.
///
/// # Errors
/// If the cluster does not start or reply, or a file cannot be written. Failed operations are only counted.
pub fn run<'a>(
    options: &'a Options,
    invocation: Invocation,
    progress: &'a mut dyn FnMut(&str),
) -> LocalBoxFuture<'a, Result<Report>> {
    Box::pin(run_phases(options, invocation, progress))
}

async fn run_phases(
    options: &Options,
    invocation: Invocation,
    progress: Progress<'_>,
) -> Result<Report> {
    // Create the files first, so that an unwritable path fails now and not after an hour's run.
    let mut log = options.histogram.as_deref().map(Log::create).transpose()?;
    let page = options.page.as_deref().map(Page::create).transpose()?;
    let wiring = if options.wide_area { Wiring::Published } else { Wiring::Direct };
    let subjects = options.target.subjects(&options.ranges, wiring, progress).await?;
    progress("waiting for stable leaders");
    let sides = try_join_all(subjects.into_iter().map(|subject| side(options, subject))).await?;
    let mut version = None;
    for side in &sides {
        side.subject.warn_of_other_ranges(&options.keyspace, options.ranges[0], progress).await;
        if options.phases != Phases::Run {
            load_all(options, side, progress).await?;
        }
        if let (None, Connection::Latitude(keyspace)) = (&version, &side.places[0].connections[0]) {
            version = Some(keyspace.client().cluster().await?.version);
        }
    }
    let about =
        About { invocation, version, records: options.records, record_type: options.record_type };
    let mut report = Report { about, outcomes: Vec::new() };
    if options.phases != Phases::Load {
        for load in loads(options) {
            for clients in &options.clients {
                for side in &sides {
                    let case = (&load, *clients as usize);
                    let outcome = run_one(options, side, case, sides.len() > 1, &mut log, progress);
                    report.outcomes.push(Box::pin(outcome).await?);
                }
            }
        }
    }
    if let Some(page) = page {
        page.write(&report.about, &report.outcomes)?;
    }
    Ok(report)
}

/// Returns the clients' regions. The regions of a running cluster are unknown, so any name is accepted for
/// it.
fn regions(options: &Options, subject: &Subject) -> Result<Vec<String>> {
    let known = &subject.regions;
    if options.regions.is_empty() {
        return Ok(vec![known.first().cloned().unwrap_or_default()]);
    }
    let unexpected =
        options.regions.iter().find(|region| !known.is_empty() && !known.contains(region));
    if let Some(unexpected) = unexpected {
        let mut known = known.clone();
        known.dedup();
        return Err(anyhow!(
            "--from: no node is in {unexpected:?}; the regions are {}",
            known.join(", ")
        ));
    }
    Ok(options.regions.clone())
}

/// Connects to a cluster. For Latitude, creates the keyspace if necessary and waits for stable leaders.
async fn side(options: &Options, subject: Subject) -> Result<Side> {
    let regions = regions(options, &subject)?;
    let latitude =
        |region: &str| connect(subject.client(), &subject.addresses_from(region), region);
    if subject.peer().is_none() {
        let ranges = subject.ranges.unwrap_or(options.ranges[0]);
        prepare(&subject.creator(), &options.keyspace, options.record_type, ranges).await?;
        await_stable_leaders(&latitude(&regions[0])).await?;
    }
    let connection = async |region: &str| match subject.peer() {
        None => Ok(Connection::Latitude(latitude(region).keyspace(&options.keyspace))),
        Some(peer) => peer.connect().await,
    };
    let mut places = Vec::new();
    for region in regions {
        let connections =
            try_join_all((0..options.connections).map(|_| connection(&region))).await?;
        places.push(RegionConnections { region, connections });
    }
    Ok(Side { subject, places, records: Arc::new(Records::new(options.records)) })
}

async fn load_all(options: &Options, side: &Side, progress: Progress<'_>) -> Result<()> {
    let Side { subject, places, records } = side;
    let (count, cluster) = (options.records, title_prefix(&subject.label, subject.ranges));
    progress(&format!("load phase: {cluster}writing {count} records"));
    let connections = places.iter().flat_map(|place| &place.connections).cycle();
    let clients = connections.take(LOADERS).map(|one| Client::new(one, options.record_type, false));
    let loaded = Arc::new(AtomicU64::new(0));
    let begun = Instant::now();
    let mut loading = Box::pin(load(clients.collect(), records, &loaded, options.seed));
    let mut ticker = interval_at(begun + LOADING_LINES_EVERY, LOADING_LINES_EVERY);
    loop {
        tokio::select! {
            done = &mut loading => break done?,
            _ = ticker.tick() => progress(&format!("{} of {count} records written", loaded.load(Ordering::Relaxed))),
        }
    }
    let seconds = begun.elapsed().as_secs_f64().max(f64::EPSILON);
    progress(&format!("load phase: {:.0} inserts/s", count as f64 / seconds));
    Ok(())
}

/// Returns a load for each combination of workload and level. The caller adds the client count.
fn loads(options: &Options) -> impl Iterator<Item = Load> {
    options.workloads.iter().flat_map(|core| {
        options.levels.iter().map(|levels| Load {
            mix: core.mix(),
            levels: levels.clone(),
            rate: options.rate,
            warm_up: options.warm_up,
            time: options.time,
            operations: options.operations,
            seed: options.seed,
        })
    })
}

async fn run_one(
    options: &Options,
    Side { subject, places, records }: &Side,
    (load, clients): (&Load, usize),
    has_other_sides: bool,
    log: &mut Option<Log>,
    progress: Progress<'_>,
) -> Result<Outcome> {
    let cluster = title_prefix(&subject.label, subject.ranges);
    let title = format!("{cluster}workload {}, {clients} clients, {}", load.mix.name, load.levels);
    progress(&format!("run phase: {title}"));
    // Assign clients round-robin to regions, and within a region to connections.
    let stores = (0..clients).map(|client| {
        let (region, nth) = (client % places.len(), client / places.len());
        let connections = &places[region].connections;
        let connection = &connections[nth % connections.len()];
        (region, Client::new(connection, options.record_type, options.in_session))
    });
    let regions: Vec<String> = places.iter().map(|place| place.region.clone()).collect();
    let several = options.workloads.len() * options.levels.len() * options.clients.len() > 1;
    let case = format!("{}-{}-{clients}", load.mix.name, load.levels);
    let prefix = match has_other_sides {
        true => {
            let label = Some(subject.label.replace('#', "")).filter(|label| !label.is_empty());
            let ranges = subject.ranges.map(|ranges| format!("{ranges}r"));
            Some([label, ranges, Some(case)].into_iter().flatten().collect::<Vec<_>>().join("-"))
        }
        false => several.then_some(case),
    };
    let pids = subject.pids().await?;
    let mut lines = ProgressLines::new(load.time);
    let mut on_interval = |ended: &FinishedInterval<'_>| {
        if let Some(line) = lines.line(&ended.moment) {
            progress(&line);
        }
        let Some(log) = log else { return Ok(()) };
        for (class, count) in ended.interval {
            let tag = tag(prefix.as_deref(), *class, &regions);
            log.write(ended.from, ended.length, &tag, &count.latencies)?;
        }
        log.flush()
    };
    let outcome =
        measure(load, stores.collect(), &regions, records, pids.as_deref(), &mut on_interval);
    Ok(Outcome { label: subject.label.clone(), ranges: subject.ranges, ..outcome.await? })
}

/// Produces the progress lines of a run phase.
struct ProgressLines {
    every: f64,
    next: f64,
    errors: u64,
}

impl ProgressLines {
    fn new(time: Option<Duration>) -> Self {
        let every = time.unwrap_or_default().as_secs_f64() / f64::from(LINES);
        Self { every, next: 0.0, errors: 0 }
    }

    fn line(&mut self, moment: &Moment) -> Option<String> {
        self.errors += moment.errors;
        // Allow half a second of slack, because intervals do not end exactly on time.
        if moment.at + 0.5 < self.next {
            return None;
        }
        self.next = moment.at + self.every;
        let latency = moment.latency_ms.map_or_else(String::new, |[p50, p99, _]| {
            format!(", p50 {p50:.2} ms, p99 {p99:.2} ms")
        });
        let errors = match self.errors {
            0 => String::new(),
            errors => format!(", {errors} failed so far"),
        };
        Some(format!("{:4.0} s: {:.0} operations/s{latency}{errors}", moment.at, moment.per_second))
    }
}
