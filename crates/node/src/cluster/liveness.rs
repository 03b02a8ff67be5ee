//! Tracks which peers are reachable. Periodic pings also measure each peer's round trip and clock offset.
//!
//! | question | evidence | delay | use it to |
//! | --- | --- | --- | --- |
//! | Is the peer [live](Cluster::is_live)? | a reply | false after 4 heartbeat intervals | plan, report health, and choose a leader |
//! | Is it [suspected](Cluster::is_suspect)? | no request and no reply, or it has ended | 0.8 s and a round trip; more under load | replace a leader early, if most voters agree |
//! | Is it [reachable](Cluster::is_reachable)? | live and not suspected | the shorter of the two | choose a replica for a request |
//! | Has it [ended](super::peers::PeerState::has_ended)? | its address refuses or resets new connections | one connection attempt | stop waiting for it |
//! | Is it [disconnected](super::peers::PeerState::is_disconnected)? | any failed attempt since its last reply | one connection attempt | show a stopped node early |
//! | Is it [unable to connect](Cluster::cannot_connect)? | it answers pings, but sends no request | a connection timeout and a pause | keep leaders from it |
//! | Does it [decline leaders](super::peers::PeerState::declines_leaders)? | its own reply: it is or was [slow](Cluster::slowness) | one ping | keep leaders from it |
//! | Does it [keep failing](Cluster::keeps_failing)? | several crashes, pauses or cuts that most nodes have seen | none | keep leaders from it |
//! | Is it [detoured](super::peers::PeerState::is_detoured)? | the connections to it pass through a relay | none | ignore its round trip, and prefer other relays |
//! | Is it [lost](Cluster::is_lost)? | not live, and no live peer reaches it; or its store is damaged | a poll of the peers, and the caller's minimum | replace its replicas, forget it, or expire keys without it |
//! | Is this node [starved](Cluster::is_starved)? | its process stalls far more than its peers | one window of samples | distrust its own timing of replies |
//!
//! Except for *lost* and *keeps failing*, each answer about a peer describes only the link from this node. After a pause of this
//! process, the answers are [stale](Cluster::is_liveness_stale).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use latitude_types::{NodeId, ReplicaId};
use tokio::time::sleep;

use super::Cluster;
use super::peers::PathWatch;
use super::replica_choice::Distances;
use crate::host::Host;

/// The ping interval, unless the heartbeat interval is shorter.
const PING_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// A node is live if it replied within this many heartbeat intervals.
const TIMEOUT_INTERVALS: u32 = 4;

impl Cluster {
    /// Whether a node replied within the liveness timeout. This node itself is always live.
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        let last_reply = || self.peers.state(node).last_reply;
        self.node() == Ok(node)
            || last_reply()
                .is_some_and(|last_reply| last_reply.elapsed() <= self.liveness_timeout())
    }

    /// Whether this node suspects a peer to be down. A suspicion may be brief, so requests only prefer other
    /// nodes.
    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        let own = self.node().unwrap_or_default();
        self.peers.silences().reports(own, node)
    }

    /// Whether a node is live and not suspected.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.is_live(node) && !self.is_suspect(node)
    }

    /// Whether a peer answers pings but sends none, as behind a firewall that blocks its connections to this node.
    /// Each node sends its requests on its own connections, so that peer cannot lead this node.
    pub(crate) fn cannot_connect(&self, node: NodeId) -> bool {
        let answering_for = self.ping_interval() * self.peers.state(node).pings_since_request;
        answering_for > self.peers.reconnect_time_max()
    }

    /// Whether peers may look unreachable only because this process was paused. No plan or advice may rest on that.
    pub(crate) fn is_liveness_stale(&self) -> bool {
        self.peers.pauses().is_recent(self.long_pause()) && !self.all_are_live()
    }

    /// Whether this node declines leaderships: it is slow, or was so recently.
    pub(crate) fn declines_leaders(&self) -> bool {
        self.pace.lock().declines_leaders()
    }

    /// If the verdicts are later than this, a healthy peer's last reply may be too old. The pause may have begun a ping
    /// interval before they were due, and that reply may have arrived another interval earlier.
    pub(super) fn long_pause(&self) -> Duration {
        self.liveness_timeout() * 3 / 4 - 2 * self.ping_interval()
    }

    /// Whether every peer is live.
    pub(crate) fn all_are_live(&self) -> bool {
        self.other_nodes().into_iter().all(|node| self.is_live(node))
    }

    /// The time since a node's last reply, or since this node's start if it has never replied.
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

    /// The other nodes of this region that are reachable.
    pub(crate) fn reachable_neighbours(&self) -> impl Iterator<Item = NodeId> {
        let directory = self.catalog.current();
        self.other_nodes().into_iter().filter(move |node| {
            directory.node(*node).is_some_and(|record| record.region == self.host.config.region)
                && self.is_reachable(*node)
        })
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

    /// A node that has not replied for this long is not live.
    pub(crate) fn liveness_timeout(&self) -> Duration {
        interval(&self.host) * TIMEOUT_INTERVALS
    }

    /// How often each peer is pinged: often enough to detect a lost leader within a second.
    pub(crate) fn ping_interval(&self) -> Duration {
        interval(&self.host).min(PING_INTERVAL_MAX)
    }

    /// The round trip to a peer, unless it has a detour. The Raft timing need not allow for that.
    fn direct_round_trip(&self, node: NodeId) -> Option<Duration> {
        let state = self.peers.state(node);
        state.round_trip.filter(|_| !state.is_detoured())
    }

    /// The warning of `admin status` while a live node is further away than Raft's timing allows.
    pub(crate) fn distance_warning(&self) -> Option<String> {
        self.node().ok()?;
        let live = self.other_nodes().into_iter().filter(|node| self.is_live(*node));
        let measured = live.filter_map(|node| Some((self.direct_round_trip(node)?, node)));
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

impl Distances for Cluster {
    fn distance(&self, node: NodeId) -> Option<Duration> {
        if self.node() == Ok(node) {
            return Some(Duration::ZERO);
        }
        self.is_reachable(node).then(|| self.peers.state(node).round_trip.unwrap_or(Duration::MAX))
    }
}

/// Pings every peer until the node stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let every = cluster.ping_interval();
    let mut too_far = BTreeSet::new();
    let paths = PathWatch(cluster.peers.clone());
    loop {
        warn_of_distance(&cluster, &mut too_far);
        let time_limit = cluster.liveness_timeout();
        let pace = cluster.pace.lock().report();
        let others = cluster.other_nodes();
        paths.tick(&others);

        for node in others {
            let peers = cluster.peers.clone();
            cluster.host.tasks.spawn("ping", async move {
                // A failed ping shows as a missing reply.
                let _ = tokio::time::timeout(time_limit, peers.ping(node, pace)).await;
            });
        }
        sleep(every).await;
    }
}

/// Warns once for each peer whose round trip exceeds the Raft timing. No heartbeat to that peer is
/// acknowledged in time, so a range that needs it for a quorum refuses writes.
///
/// A node cannot adapt its timing to its measurements: the longest election timeout is also the leader's
/// lease, so all nodes must use the same.
fn warn_of_distance(cluster: &Cluster, too_far: &mut BTreeSet<NodeId>) {
    let most = round_trip_planned(&cluster.host);
    for node in cluster.other_nodes() {
        let Some(round_trip) = cluster.direct_round_trip(node) else { continue };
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
pub(super) fn round_trip_planned(host: &Host) -> Duration {
    interval(host) / 2
}

fn interval(host: &Host) -> Duration {
    host.config.settings.heartbeat_interval
}

/// A peer is suspected after this time without a message, plus at least one round trip. Several pings fit into it.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(800);
