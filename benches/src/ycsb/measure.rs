//! Measures one load: a mix, a number of clients, and a rate if the loop is open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::core::Mix;
use super::drive::{Shared, run_client};
use super::levels::Levels;
use super::outcome::{Cost, Moment, Outcome, Row};
use super::popularity::Chooser;
use super::records::Records;
use super::store::Store;
use super::tally::{Count, Interval, Tally};
use crate::machine;
use crate::pace::RequestQueue;
use crate::process::Usage;

/// A run is divided into at most about this many intervals, each at least one second long.
const INTERVALS: u32 = 300;
/// The time limit of a run that sets only a number of operations: one day.
const FOREVER: Duration = Duration::from_secs(86_400);

/// The parameters of one measurement.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    /// The operations.
    pub(crate) mix: Mix,
    /// Their consistency.
    pub(crate) levels: Levels,
    /// Requests per second in an open loop; `None` for a closed loop.
    pub(crate) rate: Option<u32>,
    /// The warm-up time before the measurement starts.
    pub(crate) warm_up: Duration,
    /// The maximum duration of the measurement.
    pub(crate) time: Option<Duration>,
    /// The maximum number of measured operations.
    pub(crate) operations: Option<u64>,
    /// The random seed for the requests.
    pub(crate) seed: u64,
}

/// An interval that has ended.
#[derive(Debug)]
pub(crate) struct FinishedInterval<'a> {
    pub(crate) from: Instant,
    pub(crate) length: Duration,
    pub(crate) interval: &'a Interval,
    pub(crate) moment: Moment,
}

/// Called at the end of each interval.
pub(crate) type OnInterval<'a> = &'a mut dyn FnMut(&FinishedInterval<'_>) -> Result<()>;

/// Cumulative CPU times at one instant.
#[derive(Clone, Copy)]
struct Reading {
    at: Instant,
    machine: Option<Duration>,
    own: Duration,
    nodes: Option<Duration>,
}

impl Reading {
    fn take(pids: Option<&[u32]>) -> Result<Self> {
        let cpu = |pid: &u32| Usage::of(*pid).map(|usage| usage.cpu);
        let nodes = pids.map(|pids| pids.iter().map(cpu).sum::<Result<Duration>>());
        let own = Usage::own()?.cpu;
        Ok(Self { at: Instant::now(), machine: machine::busy()?, own, nodes: nodes.transpose()? })
    }

    /// Returns the CPU cost per operation since `before`, given `operations` in `seconds`.
    fn since(self, before: Self, operations: u64, seconds: f64) -> Cost {
        let elapsed = (self.at - before.at).as_secs_f64().max(f64::EPSILON);
        let per_operation = |cpu: Duration| {
            let rate = operations as f64 / seconds;
            (operations > 0).then(|| cpu.as_secs_f64() / elapsed / rate * 1e6)
        };
        let own = self.own.saturating_sub(before.own);
        let nodes = self.nodes.zip(before.nodes).map(|(now, then)| now.saturating_sub(then));
        let machine = self.machine.zip(before.machine).map(|(now, then)| now.saturating_sub(then));
        Cost {
            server_us: nodes.and_then(per_operation),
            client_us: per_operation(own),
            other_cores: machine
                .zip(nodes)
                .map(|(all, nodes)| all.saturating_sub(nodes + own).as_secs_f64() / elapsed),
        }
    }
}

/// Runs the load against a database. Each of the `clients` comes with the index of its region. `pids` are the
/// node processes whose CPU time is measured. The caller sets the outcome's label and ranges.
///
/// # Errors
/// If a node has exited, or `on_interval` fails. Failed operations are only counted.
pub(crate) async fn measure<S: Store>(
    load: &Load,
    clients: Vec<(usize, S)>,
    regions: &[String],
    records: &Arc<Records>,
    pids: Option<&[u32]>,
    on_interval: OnInterval<'_>,
) -> Result<Outcome> {
    let start = Instant::now();
    let begin = start + load.warm_up;
    let end = begin + load.time.unwrap_or(FOREVER);
    let queues = load.rate.map_or_else(Vec::new, |rate| {
        let per_queue = f64::from(rate) / regions.len() as f64;
        regions.iter().map(|_| RequestQueue::start(start, per_queue)).collect()
    });
    let shared = Arc::new(Shared {
        mix: load.mix.clone(),
        levels: load.levels.clone(),
        records: Arc::clone(records),
        tally: Tally::default(),
        begin,
        end,
        remaining: AtomicU64::new(load.operations.unwrap_or(u64::MAX)),
        over: AtomicBool::new(false),
        queues,
    });
    let count = clients.len();
    let chooser = Chooser::new(load.mix.popularity, records.count(), expected(load, records));
    let mut running = JoinSet::new();
    for (number, (region, store)) in (0_u64..).zip(clients) {
        let seed = load.seed ^ (number << 32);
        running.spawn(run_client(Arc::clone(&shared), Arc::new(store), region, chooser, seed));
    }
    let watched = watch(&shared, load, &mut running, pids, on_interval).await;
    // Stop after an error too.
    shared.stop();
    let watched = watched?;

    let seconds = (watched.ended - begin).as_secs_f64().max(f64::EPSILON);
    let all = Count::sum(watched.total.values());
    let rows = watched.total.iter().map(|(class, count)| {
        let region = regions.get(class.region).cloned().unwrap_or_default();
        Row::of(Some((class.kind, class.level, region)), count, seconds)
    });
    // A run that ended at its operation limit has no unsent requests.
    let late = |queue: &Arc<RequestQueue>| if watched.ended < end { 0 } else { queue.unsent(end) };
    let unsent = shared.queues.iter().map(late).sum();
    Ok(Outcome {
        label: String::new(),
        ranges: None,
        mix: load.mix.clone(),
        levels: load.levels.clone(),
        clients: count,
        rate: load.rate,
        seconds,
        rows: rows.collect(),
        all: Row::of(None, &all, seconds),
        moments: watched.moments,
        unsent,
        cost: watched.after.since(watched.before, all.latencies.len(), seconds),
    })
}

/// Estimates the number of inserts. For a run with only a time limit, this is the current number of records.
fn expected(load: &Load, records: &Records) -> u64 {
    match load.operations {
        _ if load.mix.inserts() == 0.0 => 0,
        // Twice the expected number, as in YCSB.
        Some(operations) => (operations as f64 * load.mix.inserts() * 2.0) as u64,
        None => records.count(),
    }
}

struct Watched {
    total: Interval,
    moments: Vec<Moment>,
    before: Reading,
    after: Reading,
    ended: Instant,
}

/// Collects intervals until the run ends. Operations that complete after the end count in the last interval.
async fn watch(
    shared: &Shared,
    load: &Load,
    running: &mut JoinSet<()>,
    pids: Option<&[u32]>,
    on_interval: OnInterval<'_>,
) -> Result<Watched> {
    let length = (load.time.unwrap_or_default() / INTERVALS).max(Duration::from_secs(1));
    let (mut total, mut moments) = (Interval::new(), Vec::new());
    sleep_until(shared.begin).await;
    let before = Reading::take(pids)?;
    let mut from = shared.begin;
    loop {
        let next = (from + length).min(shared.end);
        let all_ended = tokio::select! {
            ended = all(running) => { ended?; true }
            () = sleep_until(next) => false,
        };
        let to = if all_ended { Instant::now().min(shared.end) } else { next };
        let is_last = all_ended || to == shared.end;
        // Read before waiting for the last replies, so that hanging operations do not delay the reading.
        let after = if is_last { Some(Reading::take(pids)?) } else { None };
        if is_last {
            shared.stop();
            all(running).await?;
        }
        let interval = shared.tally.take_interval();
        let length = to - from;
        let moment = Moment::of(&interval, from - shared.begin, length);
        on_interval(&FinishedInterval {
            from,
            length,
            interval: &interval,
            moment: moment.clone(),
        })?;
        moments.push(moment);
        for (class, count) in &interval {
            total.entry(*class).or_insert_with(Count::new).add(count);
        }
        if let Some(after) = after {
            return Ok(Watched { total, moments, before, after, ended: to });
        }
        from = to;
    }
}

async fn all(running: &mut JoinSet<()>) -> Result<()> {
    while let Some(done) = running.join_next().await {
        done?;
    }
    Ok(())
}
