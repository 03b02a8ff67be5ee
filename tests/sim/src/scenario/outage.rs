//! The last phase of a run: some nodes lose the others, and the probes of [`latitude_checker::availability`]
//! check the promise of each side.
//!
//! ```text
//!   sessions at every node ─▶ import ─▶ cut ─▶ the same sessions ─▶ restart in the cut ─▶ new sessions
//! ```

use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use latitude_checker::availability::{Failure, Probe, Promise, Reach, first_key, writes_in_faults};
use latitude_client::{Error, Level, Reason, Session, wire};
use latitude_node::Limits;
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1::command::Operation;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::{sleep, timeout};

use super::{SERVED_WITHIN, STANDARD};
use crate::cluster::{ClientHost, Cluster, Crash, Layout, Pending};
use crate::violation::Check;
use crate::workload::everywhere;

/// The probes run this long in a cut, so that its nodes notice it.
const CUT_TIME: Duration = Duration::from_secs(2);
/// A node that starts without its peers first waits for their clocks.
const STARTED_WITHIN: Duration = Duration::from_secs(10);
/// The timeout of a causal or eventual attempt in a cut.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(400);
/// The timeout of any other attempt.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two requests of a probe in a cut, and after a failure.
const PAUSE: Duration = Duration::from_millis(50);

/// How the minority loses the other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Loss {
    Partition,
    /// It can send, but receives nothing.
    Incoming,
    /// The other nodes lose power.
    OthersDown,
}

/// The plan of the phase.
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    /// The number of ranges of the probes. Each has a voter on every node.
    pub(super) ranges: u32,
    /// The number of keyspaces, to which these ranges belong in turn.
    pub(super) keyspaces: u32,
    minority: Vec<u32>,
    loss: Loss,
    /// The time from the first reply of the import's last round to the cut. A short one separates rows from their
    /// causes.
    cut_after: Duration,
    /// Whether a node of the minority restarts in the cut.
    restarts: bool,
}

impl Outage {
    pub(super) fn draw(layout: &Layout, random: &mut SmallRng) -> Self {
        // Rows name 16 ranges exactly, and sessions 256. Up to 8 keyspaces have floors of their own.
        let (ranges, keyspaces) = match layout.seed % 8 {
            _ if layout.seed >= STANDARD.end && layout.seed % 128 == 98 => (264, 2),
            0 => (20, 1),
            2 => (30, 15),
            _ => (2, 1),
        };
        let node = random.random_range(1..=layout.nodes);
        let is_cut = |other: &u32| match layout.regions.len() {
            1 => *other == node,
            _ => layout.region_of(other - 1) == layout.region_of(node - 1),
        };
        let losses = [Loss::Partition, Loss::Partition, Loss::Incoming, Loss::OthersDown];
        Self {
            ranges,
            keyspaces,
            minority: (1..=layout.nodes).filter(is_cut).collect(),
            loss: losses[random.random_range(0..losses.len())],
            cut_after: Duration::from_millis(1 << random.random_range(4..12)),
            restarts: random.random_ratio(1, 3),
        }
    }

    /// Runs the phase on a healthy cluster, and leaves the cut in place.
    pub(super) fn run(&self, cluster: &mut Cluster) -> Result<()> {
        end_moves(cluster)?;
        self.create_keyspaces(cluster)?;
        let nodes = cluster.layout().nodes;
        let sessions_at = |node| Vec::from(Probe::all_at(node, nodes, self.ranges));
        let excused = excused(&cluster.layout().limits);
        let promise = |reach, local_within| Promise {
            reach,
            local_within,
            log_within: SERVED_WITHIN,
            excused,
        };

        let probes = (1..=nodes).flat_map(sessions_at).collect();
        let probes = self.probe(cluster, probes, |_| Some(promise(Reach::All, SERVED_WITHIN)))?;
        self.import(cluster)?;
        self.cut(cluster);
        let probes = self.probe(cluster, probes, |node| {
            let reach = match self.loss {
                _ if self.minority.contains(&node) => Reach::Minority,
                Loss::Partition => Reach::Majority,
                Loss::Incoming => Reach::Minority,
                Loss::OthersDown => return None,
            };
            Some(promise(reach, Duration::ZERO))
        })?;
        if excused.is_empty() {
            writes_in_faults(&probes)?;
        }
        if self.restarts {
            let node = self.minority[0];
            cluster.crash(node, Crash::Killed);
            cluster.restart(node);
            self.probe(cluster, sessions_at(node), |_| {
                Some(promise(Reach::Minority, STARTED_WITHIN))
            })
            .context("after a restart")?;
        }
        Ok(())
    }

    fn keyspace_of(&self, range: u32) -> String {
        format!("probes-{}", range % self.keyspaces)
    }

    fn create_keyspaces(&self, cluster: &mut Cluster) -> Result<()> {
        let request = |first| {
            let ranges = (first..self.ranges).step_by(self.keyspaces as usize);
            wire::CreateKeyspaceRequest {
                name: self.keyspace_of(first),
                split_at: ranges.skip(1).map(|range| first_key(range).into()).collect(),
                place: everywhere(cluster.layout()),
                ..wire::CreateKeyspaceRequest::default()
            }
        };
        let requests: Vec<_> = (0..self.keyspaces).map(request).collect();
        cluster.run_client(4 * SERVED_WITHIN, |host| async move {
            for request in requests {
                host.client.admin().create_keyspace(request).await?;
            }
            Ok(())
        })?
    }

    /// Writes to all ranges twice in one session, so that each row depends on recent entries of every range.
    /// Returns when the cut is due, which may be during the second round.
    fn import(&self, cluster: &mut Cluster) -> Result<()> {
        let outage = self.clone();
        cluster.run_client(SERVED_WITHIN, |host| async move {
            let session = Session::new();
            let put = |range| {
                let keyspace = host.client.keyspace(outage.keyspace_of(range).as_str());
                let keyspace = keyspace.with_session(session.clone());
                Box::pin(async move { keyspace.put(first_key(range), "imported").await })
            };
            try_join_all((0..outage.ranges).map(put)).await?;
            let (first, _, _in_flight) =
                futures::future::select_all((0..outage.ranges).map(put)).await;
            first?;
            sleep(outage.cut_after).await;
            Ok(())
        })?
    }

    fn cut(&self, cluster: &mut Cluster) {
        for other in cluster.nodes().into_iter().filter(|node| !self.minority.contains(node)) {
            for node in &self.minority {
                match self.loss {
                    Loss::Partition => cluster.partition(other, *node),
                    Loss::Incoming => cluster.cut(other, *node),
                    Loss::OthersDown => cluster.crash(other, Crash::PowerLost),
                }
            }
        }
    }

    /// Runs the probes that have a promise, from clients beside their nodes, and returns them.
    fn probe(
        &self,
        cluster: &mut Cluster,
        mut probes: Vec<Probe>,
        promise_of: impl Fn(u32) -> Option<Promise>,
    ) -> Result<Vec<Probe>> {
        let mut clients = Vec::new();
        for node in cluster.nodes() {
            let Some(promise) = promise_of(node) else { continue };
            let here =
                probes.extract_if(.., |probe| probe.node == node && promise.covers(probe.level));
            let (here, outage) = (here.collect::<Vec<_>>(), self.clone());
            let region = cluster.layout().region_of(node - 1);
            clients.push(cluster.start_client_in(region, TIMEOUT, |host| async move {
                try_join_all(here.into_iter().map(|probe| outage.drive(&host, probe, promise)))
                    .await
            }));
        }
        while !clients.iter().all(Pending::is_ready) {
            cluster.step()?;
        }
        let probes = clients.iter().filter_map(Pending::take).collect::<Result<Vec<_>>>()?;
        Ok(probes.into_iter().flatten().collect())
    }

    async fn drive(&self, host: &ClientHost, mut probe: Probe, promise: Promise) -> Result<Probe> {
        let send = host.connect(probe.node)?;
        let (is_cut, is_local) = (promise.reach != Reach::All, !probe.level.is_log());
        let within = if is_cut && is_local { LOCAL_TIMEOUT } else { TIMEOUT };
        let until = host.now() + if is_cut { CUT_TIME } else { Duration::ZERO };
        // A new session visits every range. Before the cut, that also waits until its node is an origin of each.
        let visits = if is_local { self.ranges } else { 1 };
        while !probe.may_stop() || probe.visited() < visits || host.now() < until {
            let sent = host.now();
            let reply = timeout(2 * within, Box::pin(send(self.command(&probe, within)?))).await;
            let silent = |_| Err(Error::new(Reason::Unreachable, "the node did not reply"));
            let result = match reply.unwrap_or_else(silent) {
                Ok(reply) => Ok(reply.token.to_vec()),
                Err(error) => {
                    Err(Failure { reason: error.reason.name(), message: error.to_string() })
                }
            };
            if result.is_err() || (is_cut && probe.visited() >= visits) {
                sleep(PAUSE).await;
            }
            let checked = probe.record(&promise, sent, result);
            checked.map_err(|problem| Check::Available.found(problem.to_string()))?;
        }
        Ok(probe)
    }

    fn command(&self, probe: &Probe, within: Duration) -> Result<wire::Command> {
        let request = probe.request();
        let key = request.key.into();
        let operation = match request.is_write {
            true => Operation::Put(wire::Put { key, value: "v".into(), ..wire::Put::default() }),
            false => Operation::Get(wire::Get { key }),
        };
        Ok(wire::Command {
            keyspace: self.keyspace_of(request.range),
            level: probe.level.to_string().parse::<Level>()?.to_wire(),
            token: probe.token.clone().into(),
            timeout_ms: within.as_millis() as u32,
            receipt: wire::ReceiptDetail::Full as i32,
            // The token of another node would end the promise.
            no_forward: !probe.level.is_log(),
            operation: Some(operation),
            ..wire::Command::default()
        })
    }
}

/// Waits until no replica moves, because a new replica may block the sessions of its node.
fn end_moves(cluster: &mut Cluster) -> Result<()> {
    let ended = cluster.run_client(4 * SERVED_WITHIN, |host| async move {
        let admin = host.client.admin();
        admin.pause_rebalancer(true).await?;
        while admin.moves().await?.moves.iter().any(|status| status.ended_unix_ms == 0) {
            sleep(10 * PAUSE).await;
        }
        Ok(())
    });
    ended.context("while moves end")?
}

/// The errors that a seed's small limits explain.
fn excused(limits: &Limits) -> &'static [&'static str] {
    let usual = Limits::default();
    let small_quota = limits.unfolded_bytes_max < usual.unfolded_bytes_max
        || limits.node_unfolded_bytes_max < usual.node_unfolded_bytes_max;
    match (small_quota, limits.requests_in_flight_max < usual.requests_in_flight_max) {
        (true, true) => &["UNFOLDED_QUOTA", "TOO_MANY_REQUESTS"],
        (true, false) => &["UNFOLDED_QUOTA"],
        (false, true) => &["TOO_MANY_REQUESTS"],
        (false, false) => &[],
    }
}
