//! Which other nodes are there: each is asked now and then, and its answer also tells the round trip and
//! its clock.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{Error, NodeId, Reason, ReplicaId};
use tokio::time::{Instant, sleep};

use super::Cluster;
use crate::host::Host;

/// How often each node is asked, if heartbeats are not more frequent.
const PING_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// A node is live if it answered within this many intervals.
const TIMEOUT_INTERVALS: u32 = 4;

impl Cluster {
    /// Whether a node has answered lately. A node always hears itself.
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        let last_reply = || self.peers.state(node).last_reply;
        self.node() == Ok(node)
            || last_reply()
                .is_some_and(|last_reply| last_reply.elapsed() <= self.liveness_timeout())
    }

    /// Whether a node gives no sign of life at the moment. That may pass: a request goes elsewhere, and nothing else
    /// changes.
    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        let own = self.node().unwrap_or_default();
        self.peers.silences().reports(own, node)
    }

    /// Whether every other node has answered lately.
    pub(crate) fn all_are_live(&self) -> bool {
        self.other_nodes().into_iter().all(|node| self.is_live(node))
    }

    /// How long a node has not answered; since the start of this one, if it has never.
    pub(crate) fn time_since_reply(&self, node: NodeId) -> Duration {
        match self.node() == Ok(node) {
            true => Duration::ZERO,
            false => self.peers.state(node).last_reply.unwrap_or(self.host.started).elapsed(),
        }
    }

    /// The nodes of these replicas that are not live.
    pub(crate) fn unreachable_nodes(&self, replicas: &[ReplicaId]) -> Vec<NodeId> {
        replicas.iter().map(|replica| replica.node).filter(|node| !self.is_live(*node)).collect()
    }

    pub(crate) fn other_nodes(&self) -> Vec<NodeId> {
        let own = self.node().ok();
        self.catalog
            .current()
            .nodes()
            .map(|node| node.id)
            .filter(|node| Some(*node) != own)
            .collect()
    }

    /// A node that has said nothing for so long is not live.
    pub(crate) fn liveness_timeout(&self) -> Duration {
        interval(&self.host) * TIMEOUT_INTERVALS
    }

    /// How often every other node is asked: often enough that a lost leader is noticed within a second.
    pub(crate) fn ping_interval(&self) -> Duration {
        interval(&self.host).min(PING_INTERVAL_MAX)
    }

    /// Reports the nodes that have given no sign of life, and drops what they have reported.
    pub(crate) fn update_suspects(&self, awake_since: Instant) {
        let Ok(own) = self.node() else { return };
        let is_suspect = |node: &NodeId| {
            let state = self.peers.state(*node);
            let time_limit = SUSPECT_AFTER + 3 * state.round_trip.unwrap_or_default();
            match state.last_seen() {
                Some(seen) => seen.max(awake_since).elapsed() > time_limit,
                // Never heard since the start, or its process has ended.
                None => state.last_reply.is_some() || awake_since.elapsed() > time_limit,
            }
        };
        let suspects: BTreeSet<_> = self.other_nodes().into_iter().filter(is_suspect).collect();
        let mut silences = self.peers.silences();
        suspects.iter().for_each(|node| silences.forget(*node));
        silences.report(own, suspects);
    }

    /// The warning of `admin status` while a live node is further away than Raft's timing allows.
    pub(crate) fn distance_warning(&self) -> Option<String> {
        self.node().ok()?;
        let live = self.other_nodes().into_iter().filter(|node| self.is_live(*node));
        let measured = live.filter_map(|node| Some((self.peers.state(node).round_trip?, node)));
        let (round_trip, node) = measured.max()?;
        let (measured, planned) =
            (round_trip.as_millis(), round_trip_planned(&self.host).as_millis());
        (measured > planned).then(|| {
        format!(
            "the round trip to {node} is {measured} ms, but the Raft timing allows {planned} ms: this causes \
             needless elections. Restart every node with --round-trip-max {}ms",
            (measured * 5 / 4).next_multiple_of(10)
        )
    })
    }
}

/// Asks every node, for as long as this one runs.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let every = cluster.ping_interval();
    let mut too_far = BTreeSet::new();
    loop {
        warn_of_distance(&cluster, &mut too_far);
        let time_limit = cluster.liveness_timeout();

        for node in cluster.other_nodes() {
            let peers = cluster.peers.clone();
            cluster.host.tasks.spawn("ping", async move {
                // A node that does not answer is seen by its silence.
                let _ = tokio::time::timeout(time_limit, peers.ping(node)).await;
            });
        }
        sleep(every).await;
    }
}

/// Says so, once for each node, when a measured round trip is longer than Raft's timing was planned for: no
/// heartbeat to that node is answered in time, and a range that needs it for its quorum refuses writes.
///
/// The timing is a constant of the cluster, because the longest election timeout is the leader's lease, so
/// no node may change its own by what it measures.
fn warn_of_distance(cluster: &Cluster, too_far: &mut BTreeSet<NodeId>) {
    let most = round_trip_planned(&cluster.host);
    for node in cluster.other_nodes() {
        let Some(round_trip) = cluster.peers.state(node).round_trip else { continue };
        if round_trip <= most {
            too_far.remove(&node);
        } else if too_far.insert(node) {
            tracing::warn!(
                peer = %node,
                ?round_trip,
                planned = ?most,
                "the round trip to a peer exceeds the Raft timing: restart every node with a larger --round-trip-max"
            );
        }
    }
}

/// The longest round trip in which a heartbeat is acknowledged in time.
fn round_trip_planned(host: &Host) -> Duration {
    interval(host) / 2
}

fn interval(host: &Host) -> Duration {
    host.config.settings.heartbeat_interval
}

/// The refusal of a change for which the version of every node must be known.
pub(crate) fn version_unknown(node: NodeId) -> Error {
    let message = format!(
        "the version of {node} is unknown because it has been unreachable: start or reconnect it, then retry"
    );
    Error::new(Reason::Unreachable, message)
}

/// A node is silent after so long without a sign of life, and three round trips. Pings leave several times as often.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(800);
