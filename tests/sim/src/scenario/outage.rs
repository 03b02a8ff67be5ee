//! The last phase of a run: some nodes lose the others, and the probes of [`latitude_checker::availability`]
//! check the promise of each side.
//!
//! ```text
//!   sessions at every node ─▶ broken links ─▶ import ─▶ cut ─▶ the same sessions ─▶ restart in the cut ─▶ new sessions
//! ```

use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use latitude_checker::availability::{Probe, Promise, Reach, Relays, first_key, writes_in_faults};
use latitude_client::{Session, wire};
use latitude_node::Limits;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::probes::{PAUSE, ProbedRanges};
use super::{SERVED_WITHIN, STANDARD, broken_links};
use crate::cluster::{Cluster, Crash, Layout};
use crate::workload::everywhere;

/// A node that starts without its peers first waits for their clocks.
const STARTED_WITHIN: Duration = Duration::from_secs(10);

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
    /// Each of these ranges has a voter on every node.
    pub(super) probed: ProbedRanges,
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
            probed: ProbedRanges { ranges, keyspaces },
            minority: (1..=layout.nodes).filter(is_cut).collect(),
            loss: losses[random.random_range(0..losses.len())],
            cut_after: Duration::from_millis(1 << random.random_range(4..12)),
            restarts: random.random_ratio(1, 3),
        }
    }

    /// Runs the phase on a healthy cluster, and leaves the cut in place.
    pub(super) fn run(&self, cluster: &mut Cluster, relays: Relays) -> Result<()> {
        end_moves(cluster)?;
        self.create_keyspaces(cluster)?;
        let nodes = cluster.layout().nodes;
        let sessions_at = |node| Vec::from(Probe::all_at(node, nodes, self.probed.ranges));
        let excused = excused(&cluster.layout().limits);
        let promise = |reach, local_within| Promise {
            reach,
            local_within,
            log_within: SERVED_WITHIN,
            excused,
        };

        let probes = (1..=nodes).flat_map(sessions_at).collect();
        let probes =
            self.probed.probe(cluster, probes, |_| Some(promise(Reach::All, SERVED_WITHIN)))?;
        if relays != Relays::Off {
            broken_links::run(cluster, relays, self.probed, excused)?;
        }
        self.import(cluster)?;
        self.cut(cluster);
        let probes = self.probed.probe(cluster, probes, |node| {
            let reach = match self.loss {
                _ if self.minority.contains(&node) => Reach::Minority,
                Loss::Partition | Loss::Incoming => Reach::Majority,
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
            self.probed
                .probe(cluster, sessions_at(node), |_| {
                    Some(promise(Reach::Minority, STARTED_WITHIN))
                })
                .context("after a restart")?;
        }
        Ok(())
    }

    fn create_keyspaces(&self, cluster: &mut Cluster) -> Result<()> {
        let request = |first| {
            let ranges = (first..self.probed.ranges).step_by(self.probed.keyspaces as usize);
            wire::CreateKeyspaceRequest {
                name: self.probed.keyspace_of(first),
                split_at: ranges.skip(1).map(|range| first_key(range).into()).collect(),
                place: everywhere(cluster.layout()),
                ..wire::CreateKeyspaceRequest::default()
            }
        };
        let requests: Vec<_> = (0..self.probed.keyspaces).map(request).collect();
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
                let keyspace = host.client.keyspace(outage.probed.keyspace_of(range).as_str());
                let keyspace = keyspace.with_session(session.clone());
                Box::pin(async move { keyspace.put(first_key(range), "imported").await })
            };
            try_join_all((0..outage.probed.ranges).map(put)).await?;
            let (first, _, _in_flight) =
                futures::future::select_all((0..outage.probed.ranges).map(put)).await;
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
