//! Thin entries: the leader omits a fold's deltas from its message, and the follower restores them from its
//! overlay.
//!
//! A follower has its own deltas. The leader assumes that it also has those that are old enough to have
//! arrived by stream, and those that their origin reports as [delivered](super::delivery).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use latitude_consensus::{Class, Evidence, GroupContext, Transport, TransportError};
use latitude_probe::Mark;
use latitude_range::ThinEntry;
use latitude_types::{NodeId, RangeId, ReplicaId, Timestamp};
use tokio::time::Instant;

use super::Streams;
use super::batching::STRETCHES;
use crate::cluster::peers::Peers;
use crate::host::Host;
use crate::replica::Replicas;

/// The latency of a stream without the network delay: the sender's batching delay and two syncs.
pub(super) const STREAMED_WITHIN: Duration =
    STRETCHES.most().saturating_add(Duration::from_millis(40));

impl Streams {
    /// The context for a Raft group on this node. Its transport sends thin entries to followers that have the deltas.
    pub(crate) fn group_context(&self, replicas: &Replicas) -> GroupContext {
        let Replicas { host, cluster, snapshots, shared, .. } = replicas;
        let transport = WithStreams {
            peers: cluster.peers.clone(),
            streams: self.clone(),
            host: Arc::clone(host),
            promises_lease: cluster.leases.any_promised([]),
        };
        GroupContext {
            engine: Arc::clone(&host.engine),
            committer: host.committer.clone(),
            transport: Arc::new(transport),
            settings: host.config.settings,
            snapshots: snapshots.clone(),
            shared: shared.clone(),
            silent_until: cluster.leases.silent_until(),
        }
    }

    /// Returns the timestamp up to which an origin's stream should reach any node before a message that this
    /// node sends now. Assumes that the direct route is no slower than the route through this node.
    pub(super) fn probably_delivered(&self, peers: &Peers, origin: NodeId) -> Timestamp {
        let age = STREAMED_WITHIN + peers.state(origin).round_trip.unwrap_or_default() / 2;
        Timestamp::from_ms(
            self.inner.clock.hybrid().peek().ms().saturating_sub(age.as_millis() as u64),
        )
    }
}

/// The Raft transport of this node's replicas.
struct WithStreams {
    peers: Peers,
    streams: Streams,
    host: Arc<Host>,
    promises_lease: bool,
}

impl Transport for WithStreams {
    fn call(
        &self,
        to: ReplicaId,
        range: RangeId,
        class: Class,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        self.peers.call(to, range, class, body)
    }

    fn last_progress(&self, node: NodeId, class: Class) -> Option<Instant> {
        Transport::last_progress(&self.peers, node, class)
    }

    fn backlog(&self, node: NodeId, class: Class) -> usize {
        self.peers.backlog(node, class)
    }

    fn is_in_other_region(&self, node: NodeId) -> bool {
        self.peers.is_in_other_region(node)
    }

    fn is_near(&self, node: NodeId) -> bool {
        self.peers.is_near(node)
    }

    fn delta_source(&self) -> Option<&dyn latitude_consensus::DeltaSource> {
        Some(self)
    }

    fn compresses_snapshots(&self, range: RangeId) -> bool {
        self.peers.compresses_snapshots(range)
    }

    fn promises_lease(&self) -> bool {
        self.promises_lease
    }
}

impl latitude_consensus::DeltaSource for WithStreams {
    fn thin_out(&self, to: NodeId, entry: &Bytes, evidence: Evidence) -> Option<ThinEntry> {
        let reported = |origin| {
            let covers =
                |delivered: &Timestamp| !self.streams.left_out(origin, *delivered).contains(&to);
            self.streams.delivered(origin).filter(covers).unwrap_or_default()
        };
        let held = |origin| match evidence {
            _ if origin == to => Timestamp(u64::MAX),
            Evidence::Age => {
                reported(origin).max(self.streams.probably_delivered(&self.peers, origin))
            }
            Evidence::Report => reported(origin),
        };
        ThinEntry::of(entry, held)
    }

    fn restore(&self, range: RangeId, entry: &ThinEntry) -> Option<Bytes> {
        let restored = entry.restore(|origin, from, to| {
            let state = self.streams.state();
            let overlay = state.overlays.get(&range);
            overlay
                .into_iter()
                .flat_map(|overlay| overlay.of_origin(origin, from, to))
                .cloned()
                .collect()
        });
        if restored.is_some() {
            Mark::FoldRestored.hit();
            self.host.metrics.observe_fold_restored(entry.saved());
        } else {
            Mark::FoldRefused.hit();
            self.host.metrics.observe_fold_refused();
        }
        restored
    }
}
