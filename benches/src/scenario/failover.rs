//! Measures how long each node cannot write after a fault at the leader, for Latitude and for etcd.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use latitude_client::wire::{CreateKeyspaceRequest, RegionReplicas};
use latitude_testbed::{AP, EU, US, Wan};
use reqwest::Client;
use serde_json::{Value as Json, json};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use super::connection::{KEYSPACE, Node};
use super::http::Request;
use super::turns::TurnArgs;
use super::{NODES, steady};
use crate::cluster::{Subject, Wiring, new_dir};
use crate::idle::await_stable_leaders;
use crate::peer::{DistantEtcd, Peer};
use crate::report::{Column, Figures};
use crate::run::Progress;

pub(super) const HELP: &str = "\
Each trial has a new cluster with default timeouts, the regions of --wide-area, and its leader in us. \
The fault kills the leader, isolates it, cuts its link to eu, or stops it with SIGTERM, and lasts for --seconds. \
`full` kills it while the disk of eu is full, which normally has the longest log; etcd has no such trial. \
A client at each node starts 20 strict puts a second over HTTP, and uses no other node.

  OUTAGE        the longest time without a successful put
  DISK FULL     the puts that failed with DISK_FULL
  RESULT        `down` if no put succeeded in the last second

Examples:
  latitude bench failover --binary latitude,/usr/bin/etcd";

const COLUMNS: &[Column] = &[
    ("BINARY", "/binary", 0),
    ("ROUND", "/round", 0),
    ("FAULT", "/fault", 0),
    ("CLIENT", "/region", 0),
    ("OUTAGE s", "/outage_seconds", 2),
    ("DISK FULL", "/disk_full", 0),
    ("RESULT", "/result", 0),
];

/// The regions in the order of the nodes, and the index of the leader.
const REGIONS: [&str; NODES] = [EU, US, AP];
const LEADER: usize = 1;
/// The index of the nearest follower, which is also the next preferred leader.
const SUCCESSOR: usize = 0;
const PER_SECOND: u32 = 20;
/// This timeout bounds the open connections. It lengthens no outage, because later puts are in flight.
const PUT_TIMEOUT: Duration = Duration::from_secs(3);
const WARM_UP: Duration = Duration::from_secs(2);
/// A node is up if a put has succeeded this recently.
const UP_WITHIN: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// No disk has this much free space.
const FULL_DISK: [&str; 2] = ["--free-space-floor", "1000000GiB"];
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub struct FailoverArgs {
    /// Faults to measure at the same time, each in its own cluster
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        default_value = "kill,isolate,cut,term,full"
    )]
    faults: Vec<Fault>,
    #[command(flatten)]
    turns: TurnArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Fault {
    Kill,
    Isolate,
    Cut,
    Term,
    Full,
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::Kill => "killed leader",
            Self::Isolate => "isolated leader",
            Self::Cut => "cut link",
            Self::Term => "stopped leader",
            Self::Full => "full successor",
        }
    }
}

pub(super) async fn measure(
    args: &FailoverArgs,
    this: PathBuf,
    progress: Progress<'_>,
) -> Result<Figures> {
    let FailoverArgs { faults, turns } = args;
    let (binaries, window) = (turns.binaries(this)?, Duration::from_secs(turns.seconds.into()));
    let mut rows = Vec::new();
    for round in 1..=turns.rounds {
        for (index, binary) in binaries.iter().enumerate() {
            let label = Peer::of(binary)
                .map_or_else(|| format!("#{}", index + 1), |peer| peer.name().to_owned());
            progress(&format!("round {round} of {}: starting {}", turns.rounds, binary.display()));
            let applies = |fault: &&Fault| **fault != Fault::Full || Peer::of(binary).is_none();
            let faults: Vec<Fault> = faults.iter().filter(applies).copied().collect();
            // No cluster starts or stops while another is measured.
            let starts = faults
                .iter()
                .map(|fault| Box::pin(Cluster::start(binary, *fault, turns.dir.as_ref())));
            let mut clusters = try_join_all(starts).await?;
            progress("injecting the faults");
            let trials = clusters
                .iter_mut()
                .zip(&faults)
                .map(|(cluster, fault)| Box::pin(trial(cluster, *fault, window)));
            for mut row in try_join_all(trials).await?.into_iter().flatten() {
                row["binary"] = json!(label);
                row["round"] = json!(round);
                rows.push(row);
            }
        }
    }
    Ok(Figures { columns: COLUMNS, rows })
}

/// Returns a row for each node that still has a path to a majority.
async fn trial(cluster: &mut Cluster, fault: Fault, window: Duration) -> Result<Vec<Json>> {
    let pool = &Client::builder().no_proxy().tls_certs_only([]).timeout(START_TIMEOUT).build()?;
    let is_etcd = matches!(cluster, Cluster::Etcd { .. });
    let mut clients = Vec::new();
    for node in (0..NODES).filter(|node| fault == Fault::Cut || *node != LEADER) {
        let put = Request::new(&cluster.addresses()[node], is_etcd, true, node as u32)?;
        put.send(pool).await.context("a put failed before the fault")?;
        clients.push((REGIONS[node], put, RefCell::new(Vec::new()), Cell::new(0u32)));
    }
    let load = try_join_all(clients.iter().map(|(_, put, successes, disk_full)| {
        let request = move |_: u32| async move {
            match timeout(PUT_TIMEOUT, put.send(pool)).await {
                Ok(Ok(())) => successes.borrow_mut().push(Instant::now()),
                Ok(Err(error)) if error.to_string().contains("DISK_FULL") => {
                    disk_full.set(disk_full.get() + 1);
                }
                _ => {}
            }
            anyhow::Ok(())
        };
        steady::send(PER_SECOND, |_| true, request)
    }));
    let disturb = async {
        sleep(WARM_UP).await;
        cluster.await_leader().await?;
        let begin = Instant::now();
        cluster.inject(fault).await?;
        sleep(window).await;
        anyhow::Ok(begin)
    };
    let begin = tokio::select! {
        begin = Box::pin(disturb) => begin?,
        _ = load => bail!("the clients stopped early"),
    };
    let rows = clients.iter().map(|(region, _, successes, disk_full)| {
        let (longest, is_up) = outage(&successes.borrow(), begin, begin + window);
        json!({
            "kind": "failover",
            "fault": fault.name(),
            "region": region,
            "seconds": window.as_secs(),
            "outage_seconds": longest.as_secs_f64(),
            "disk_full": disk_full.get(),
            "result": if is_up { "up" } else { "down" },
        })
    });
    Ok(rows.collect())
}

/// The longest time without a success between `begin` and `end`, and whether the node is up at the end.
fn outage(successes: &[Instant], begin: Instant, end: Instant) -> (Duration, bool) {
    let (mut longest, mut last) = (Duration::ZERO, begin);
    for &success in successes.iter().filter(|success| (begin..end).contains(*success)) {
        longest = longest.max(success - last);
        last = success;
    }
    (longest.max(end - last), end - last < UP_WITHIN)
}

enum Cluster {
    Latitude(Box<Subject>),
    Etcd { members: Box<DistantEtcd>, _dir: TempDir },
}

impl Cluster {
    async fn start(program: &Path, fault: Fault, dir: Option<&PathBuf>) -> Result<Self> {
        let cluster = if Peer::of(program).is_some() {
            let dir = new_dir(dir)?;
            let members = Box::new(DistantEtcd::start(program, dir.path(), &REGIONS).await?);
            Self::Etcd { members, _dir: dir }
        } else {
            let subject =
                Subject::start(program, String::new(), dir, NODES, Wiring::Published).await?;
            let place =
                [US, EU, AP].map(|region| RegionReplicas { region: region.into(), replicas: 1 });
            let request = CreateKeyspaceRequest {
                name: KEYSPACE.into(),
                place: place.into(),
                ..Default::default()
            };
            subject.creator().admin().create_keyspace(request).await?;
            if fault == Fault::Full {
                subject.nodes()[SUCCESSOR].restart_with(&FULL_DISK, START_TIMEOUT).await?;
            }
            await_stable_leaders(&subject.creator()).await?;
            Self::Latitude(Box::new(subject))
        };
        Box::pin(cluster.await_leader()).await?;
        Ok(cluster)
    }

    /// Waits until the node [`LEADER`] leads.
    async fn await_leader(&self) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            let leader = match self {
                Self::Latitude(subject) => {
                    Node::all(subject).await.ok().map(|nodes| nodes[0].address.clone())
                }
                Self::Etcd { members, .. } => members.running.leader().await,
            };
            if leader.as_ref() == Some(&self.addresses()[LEADER]) {
                return Ok(());
            }
            if let Self::Etcd { members, .. } = self {
                // The next pass repeats a transfer that has failed.
                members.move_leader(LEADER).await.ok();
            }
            sleep(POLL_INTERVAL).await;
        }
        bail!("the leader did not move to {US} within {START_TIMEOUT:?}")
    }

    fn addresses(&self) -> &[String] {
        match self {
            Self::Latitude(subject) => &subject.addresses,
            Self::Etcd { members, .. } => members.running.addresses(),
        }
    }

    fn wan(&self) -> &Wan {
        match self {
            Self::Latitude(subject) => {
                subject.cluster().and_then(|cluster| cluster.wan()).expect("the cluster has links")
            }
            Self::Etcd { members, .. } => &members.wan,
        }
    }

    async fn inject(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill | Fault::Full => match self {
                Self::Latitude(subject) => subject.nodes()[LEADER].kill9().await?,
                Self::Etcd { members, .. } => members.running.kill9(LEADER).await?,
            },
            Fault::Term => match self {
                Self::Latitude(subject) => {
                    subject.nodes()[LEADER].terminate(START_TIMEOUT).await?;
                }
                Self::Etcd { members, .. } => members.running.terminate(LEADER)?,
            },
            Fault::Isolate => self.wan().isolate(US),
            Fault::Cut => self.wan().partition(&[US], &[EU]),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outage_is_the_longest_gap_during_the_fault() {
        let start = Instant::now();
        let time = |ms: u64| start + Duration::from_millis(ms);
        for (successes, longest, is_up) in [
            ([0, 5_100, 8_000, 9_001], 2_900, true),
            ([0, 7_000, 8_000, 9_000], 2_000, false),
            ([0, 4_900, 5_100, 10_500], 4_900, false),
        ] {
            let found = outage(&successes.map(time), time(5_000), time(10_000));
            assert_eq!(found, (Duration::from_millis(longest), is_up), "{successes:?}");
        }
    }
}
