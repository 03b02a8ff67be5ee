//! Runs the probes of [`latitude_checker::availability`] around a fault, in a keyspace of their own.
//!
//! ```text
//!   new sessions at every node ─▶ import ─▶ the fault begins ─▶ the same sessions go on ─▶ it may end
//! ```

use std::time::Duration;

use anyhow::{Context, Result};
use latitude_checker::availability::{
    Failure, LARGE_PACKETS_MASKED_WITHIN, MASKED_WITHIN, Probe, Promise, Reach, first_key,
    writes_in_faults,
};
use latitude_checker::{Level, Problem};
use latitude_client::{Error, Reason, Session, wire};
use latitude_rpc::ToWire;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::judge::Finding;
use crate::nemesis::Fault;
use crate::raw::{self, Raw};
use crate::target::{Target, eventually};

pub(crate) const KEYSPACE: &str = "availability";
/// The time between two requests of a probe.
const PAUSE: Duration = Duration::from_millis(50);
/// The timeout for the calls that prepare the probes.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The length of a value that needs large packets.
const LARGE_VALUE_LEN: usize = 3_000;
/// A node owes causal and eventual service only in the ranges of which it is an origin.
const NOT_AN_ORIGIN: [&str; 2] = ["RANGE_NOT_HERE", "NOT_ORIGIN"];

/// Whether a fault leaves the cluster in one state, so that the probes know the promise of each node.
pub(crate) fn applies_to(fault: Fault) -> bool {
    fault.is_partition() || matches!(fault, Fault::Kill | Fault::Pause)
}

/// Creates the keyspace of the probes.
pub(crate) async fn create_keyspace(target: &Target, ranges: u32) -> Result<()> {
    let request = wire::CreateKeyspaceRequest {
        name: KEYSPACE.to_owned(),
        split_at: (1..ranges).map(|range| first_key(range).into()).collect(),
        follow_readers: Some(false),
        ..wire::CreateKeyspaceRequest::default()
    };
    let created = target.any().admin().create_keyspace(request).await;
    created.map(drop).with_context(|| format!("cannot create the keyspace {KEYSPACE}"))
}

struct Node {
    name: String,
    /// It differs from the number in the name after the store was replaced.
    id: u32,
    raw: Raw,
}

/// The share of `--served-within` in which a majority must replace its lost leaders: 3.7 s by default. That is twice
/// the time of an early election between continents, and too short for Raft's own timeouts.
const FAILOVER_SHARE: f64 = 0.4;

/// The probes of one fault.
pub(crate) struct Probes {
    target: Target,
    nodes: Vec<Node>,
    /// The ranges of all keyspaces, before the sessions began.
    ranges: Vec<wire::RangeStatus>,
    served_within: Duration,
    started: Instant,
    passed: Vec<Probe>,
    failed: Vec<(Probe, Problem)>,
}

impl Probes {
    /// Starts sessions in the healthy cluster, and then imports rows that they have not seen.
    pub(crate) async fn before_fault(
        target: &Target,
        ranges: u32,
        served_within: Duration,
        started: Instant,
    ) -> Result<Self> {
        let mut nodes = Vec::new();
        for (name, address) in target.nodes() {
            let raw = Raw::over(target.net(), address)?;
            let hello = raw.client().hello(wire::HelloRequest::default()).await?;
            nodes.push(Node { name: name.clone(), id: hello.into_inner().node, raw });
        }
        let count = nodes.len() as u32;
        let mut probes = Self {
            target: target.clone(),
            nodes,
            ranges: all_ranges(target).await?,
            served_within,
            started,
            passed: (1..=count).flat_map(|node| Probe::all_at(node, count, ranges)).collect(),
            failed: Vec::new(),
        };
        probes.run(Duration::ZERO, served_within, |_| Some(Reach::All)).await?;
        import(target, ranges).await?;
        Ok(probes)
    }

    /// Probes for `time`, and then until every request is served or late. The fault must last that long.
    /// If detours must mask it, every node owes the service of a majority.
    pub(crate) async fn during(
        &mut self,
        fault: Fault,
        hit: &[String],
        is_masked: bool,
        time: Duration,
    ) -> Result<()> {
        if is_masked {
            if fault == Fault::LargePackets {
                self.served_within += LARGE_PACKETS_MASKED_WITHIN - MASKED_WITHIN;
                self.enlarge_values();
            }
            return self.run(time, self.served_within, |_| Some(Reach::Majority)).await;
        }
        let spared = self.nodes.iter().filter(|node| !hit.contains(&node.name));
        let spared: Vec<u32> = spared.map(|node| node.id).collect();
        let mut ranges = self.ranges.iter().filter(|range| range.keyspace == KEYSPACE);
        // In the other partitions, a leader may keep its quorum although a spared node cannot reach it.
        let is_clean =
            matches!(fault, Fault::Kill | Fault::Pause | Fault::Partition | Fault::LongPartition);
        let is_majority = is_clean && ranges.all(|range| has_quorum(range, &spared));
        let reach = |id| match spared.contains(&id) {
            true if is_majority => Some(Reach::Majority),
            true => Some(Reach::Minority),
            false => fault.is_partition().then_some(Reach::Minority),
        };
        self.run(time, self.served_within.mul_f64(FAILOVER_SHARE), reach).await
    }

    fn enlarge_values(&mut self) {
        let mut random = SmallRng::seed_from_u64(self.started.elapsed().as_micros() as u64);
        for probe in &mut self.passed {
            probe.value = (0..LARGE_VALUE_LEN).map(|_| random.random()).collect();
        }
    }

    /// Returns the result, and the number of writes during the fault. The cluster must have recovered.
    pub(crate) async fn finish(self) -> Result<(Finding, usize)> {
        let now = all_ranges(&self.target).await?;
        let is_promised = |probe: &Probe| {
            let id = self.nodes[probe.node as usize - 1].id;
            probe.level != Level::Causal || !got_replica(id, &self.ranges, &now)
        };
        let failed = self.failed.iter().filter(|(probe, _)| is_promised(probe));
        let failed: Vec<String> = failed.map(|(_, problem)| problem.to_string()).collect();
        let writes = writes_in_faults(&self.passed);
        let finding = match &writes {
            _ if !failed.is_empty() => Finding::Broken(failed.join("\n")),
            Ok(_) => Finding::Holds,
            Err(problem) => Finding::Unknown(problem.to_string()),
        };
        Ok((finding, writes.unwrap_or(0)))
    }

    /// Runs the probes that have a promise. `reach` returns `None` for the id of a node that is down.
    async fn run(
        &mut self,
        time: Duration,
        log_within: Duration,
        reach: impl Fn(u32) -> Option<Reach>,
    ) -> Result<()> {
        let (started, until) = (self.started, Instant::now() + time);
        let mut running = JoinSet::new();
        for mut probe in std::mem::take(&mut self.passed) {
            let node = &self.nodes[probe.node as usize - 1];
            let promise = reach(node.id).map(|reach| Promise {
                reach,
                local_within: self.served_within,
                log_within,
                excused: &NOT_AN_ORIGIN,
            });
            let Some(promise) = promise.filter(|promise| promise.covers(probe.level)) else {
                continue;
            };
            let (raw, attempt_timeout) = (node.raw.clone(), self.served_within / 4);
            let level: latitude_client::Level = probe.level.to_string().parse()?;
            running.spawn(async move {
                loop {
                    let sent = started.elapsed();
                    let result = attempt(&raw, &probe, level, attempt_timeout).await;
                    let checked = probe.record(&promise, sent, result);
                    if checked.is_err() || (probe.may_stop() && Instant::now() >= until) {
                        return (probe, checked);
                    }
                    sleep(PAUSE).await;
                }
            });
        }
        for (probe, checked) in running.join_all().await {
            match checked {
                Ok(()) => self.passed.push(probe),
                Err(problem) => self.failed.push((probe, problem)),
            }
        }
        Ok(())
    }
}

async fn attempt(
    node: &Raw,
    probe: &Probe,
    level: latitude_client::Level,
    within: Duration,
) -> Result<Vec<u8>, Failure> {
    let request = probe.request();
    let operation = match request.is_write {
        true => wire::command::Operation::Put(wire::Put {
            key: request.key.into(),
            value: probe.value.clone().into(),
            ..wire::Put::default()
        }),
        false => raw::get(&request.key),
    };
    let command = wire::Command {
        level: level.to_wire(),
        token: probe.token.clone().into(),
        timeout_ms: within.as_millis() as u32,
        // The token of another node would end the promise.
        no_forward: !probe.level.is_log(),
        ..raw::command(KEYSPACE, operation)
    };
    let reply = timeout(2 * within, node.execute(command)).await;
    match reply.unwrap_or_else(|_| Err(Error::new(Reason::Unreachable, "the node did not reply"))) {
        Ok(reply) => Ok(reply.token.to_vec()),
        Err(error) => Err(Failure { reason: error.reason.name(), message: error.to_string() }),
    }
}

/// Writes to all ranges twice in one session, so that each row depends on recent entries of every range.
async fn import(target: &Target, ranges: u32) -> Result<()> {
    let keyspace = target.any().keyspace(KEYSPACE);
    let keyspace = keyspace.with_session(Session::new()).with_timeout(SETUP_TIMEOUT);
    for _ in 0..2 {
        let mut puts = JoinSet::new();
        for range in 0..ranges {
            let keyspace = keyspace.clone();
            puts.spawn(async move { keyspace.put(first_key(range), "imported").await });
        }
        for put in puts.join_all().await {
            put.context("cannot import the rows of the probes")?;
        }
    }
    Ok(())
}

async fn all_ranges(target: &Target) -> Result<Vec<wire::RangeStatus>> {
    let list = async || Ok(target.any().admin().ranges("").await?);
    eventually("the ranges are listed", SETUP_TIMEOUT, list).await
}

/// Whether these nodes are a quorum of a range, even if its learners become voters.
fn has_quorum(range: &wire::RangeStatus, nodes: &[u32]) -> bool {
    2 * nodes.iter().filter(|node| is_voter(range, **node)).count() > range.replicas.len()
}

fn is_voter(range: &wire::RangeStatus, node: u32) -> bool {
    range.replicas.iter().any(|replica| replica.node == node && !replica.learner)
}

/// Whether a replica has moved to a node, or is still catching up there.
fn got_replica(node: u32, before: &[wire::RangeStatus], now: &[wire::RangeStatus]) -> bool {
    let mut held =
        now.iter().filter(|range| range.replicas.iter().any(|replica| replica.node == node));
    held.any(|range| {
        before.iter().any(|old| old.range_id == range.range_id && !is_voter(old, node))
    })
}
