//! Metrics that are read from the node's state at each scrape.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use latitude_directory::Directory;
use latitude_rpc::pb::v1::ClusterHealth;
use latitude_storage::{Backlog, Usage};
use latitude_types::{Level, NodeId};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::background::Background;
use crate::api::readiness;
use crate::api::service::Services;
use crate::kv::Kv;
use crate::replica::handle::Replica;
use crate::streams::unfolded::Unfolded;

type Seconds = Gauge<f64, AtomicU64>;

/// The node's state at the time of a scrape.
struct NodeView<'a> {
    services: &'a Services,
    directory: Arc<Directory>,
    ranges: Vec<Replica>,
    unfolded: Unfolded,
    usage: Usage,
    backlog: Backlog,
    health: Option<&'a ClusterHealth>,
}

impl NodeView<'_> {
    fn count_replicas(&self, predicate: impl Fn(&Replica) -> bool) -> u64 {
        self.ranges.iter().filter(|handle| predicate(handle)).count() as u64
    }
}

type Reading = (&'static str, &'static str, fn(&NodeView<'_>) -> u64);

/// The name, help text and reader of each gauge.
const GAUGES: &[Reading] = &[
    ("replicas", "Replicas on this node", |at| at.ranges.len() as u64),
    ("leaders", "Replicas on this node that lead their range", |at| {
        at.count_replicas(|handle| handle.group.leadership().token.is_some())
    }),
    ("quiet_replicas", "Replicas on this node whose range is idle and sends no heartbeats", |at| {
        at.count_replicas(|handle| handle.group.is_quiet())
    }),
    (
        "leaderless_replicas",
        "Replicas on this node without a live leader that has a quorum",
        |at| at.count_replicas(|handle| !handle.has_live_leader(&at.services.cluster)),
    ),
    ("healthy", "1 if `admin status` on this node reports a healthy cluster", |at| {
        u64::from(at.health.is_some_and(ClusterHealth::healthy))
    }),
    ("detours", "Peers that this node reaches through a relay", |at| {
        let paths = at.services.cluster.peers.path_reports();
        paths.iter().filter(|path| path.relay.is_some()).count() as u64
    }),
    ("ranges", "Ranges of the cluster", |at| at.directory.ranges().count() as u64),
    (
        "ranges_without_quorum",
        "Ranges for which this node cannot reach a majority of voters",
        |at| at.health.map_or(0, |health| health.without_quorum.len() as u64),
    ),
    ("under_replicated_ranges", "Ranges that lack live, caught-up and undamaged replicas", |at| {
        at.health.map_or(0, |health| health.under_replicated.len() as u64)
    }),
    ("broken_links", "Broken links between running nodes of the cluster", |at| {
        at.health.map_or(0, |health| health.links.iter().filter(|link| link.broken).count() as u64)
    }),
    (
        "links_without_detour",
        "Broken links on which one end does not reach the other at all",
        |at| {
            let links = at.health.iter().flat_map(|health| &health.links);
            links.filter(|link| link.no_detour.is_some()).count() as u64
        },
    ),
    ("quarantined_replicas", "Replicas on this node that neither vote nor serve", |at| {
        let of_store = at.services.cluster.quarantine().is_some();
        let own = at.services.cluster.node().unwrap_or_default();
        match of_store {
            true => at.directory.replicas_on(own).count() as u64,
            false => at.services.replicas.quarantined.lock().len() as u64,
        }
    }),
    ("store_free_bytes", "Free bytes on the store's file system", |at| {
        at.services.host.engine.free_space().unwrap_or(0)
    }),
    ("store_free_inodes", "Free inodes on the store's file system; 0 if it reports none", |at| {
        at.services.host.engine.free_inodes().ok().flatten().unwrap_or(0)
    }),
    ("store_short_of_inodes", "1 if writes are refused because the disk lacks inodes", |at| {
        u64::from(at.services.host.lacks_inodes())
    }),
    ("store_bytes", "Bytes of the store's tables and journal", |at| at.usage.data_bytes),
    ("compaction_pending_bytes", "Bytes that the store has yet to compact", |at| {
        at.usage.compaction_pending_bytes
    }),
    ("level0_files", "Files in level 0 of the store", |at| at.backlog.level0_files),
    ("write_stalled", "1 if the store stalls all writes", |at| u64::from(at.backlog.is_stalled)),
    ("write_limit_bytes_per_second", "The write rate that compactions allow; 0: any", |at| {
        at.services.host.throttle.own_limit().unwrap_or(0)
    }),
    ("damaged_tables", "Tables of the store in which the scrub has found damage", |at| {
        at.services.replicas.scrub.lock().damaged.len() as u64
    }),
    ("scrub_delay_seconds", "How far the scrub is behind its schedule", |at| {
        at.services.replicas.scrub.lock().delay.as_secs()
    }),
    ("memory_budget_bytes", "The node's memory budget (--memory)", |at| {
        at.services.host.config.limits.memory_bytes
    }),
    ("writes_refused", "1 if writes are refused because the disk is nearly full", |at| {
        u64::from(at.services.host.is_disk_full())
    }),
    ("requests_in_flight", "Requests in flight", |at| at.services.gateway.in_flight() as u64),
    ("unsent_bytes", "Bytes of replies that clients have not read yet", |at| {
        at.services.connections.unsent_bytes() as u64
    }),
    ("relayed_directions", "Directions between other nodes that this node relays", |at| {
        at.services.cluster.peers.relayed_links().len() as u64
    }),
    ("watches", "Open watches of clients", |at| at.services.connections.watches.count() as u64),
    ("change_buffer_bytes", "Memory of the recent changes kept for watches and moments", |at| {
        at.services.replicas.shared.change_buffers().bytes() as u64
    }),
    ("nodes", "Nodes of the cluster", |at| at.directory.nodes().count() as u64),
    ("live_nodes", "Nodes that this node can reach, including itself", |at| {
        at.directory.nodes().filter(|node| at.services.cluster.is_live(node.id)).count() as u64
    }),
    ("ready", "1 if /readyz reports that the node is ready", |at| {
        u64::from(readiness::node_problems(&at.services.replicas, Level::Strict).is_empty())
    }),
    ("clock_unsynced", "1 if the node's clock differs from those of most nodes", |at| {
        u64::from(
            at.services.cluster.membership().is_some() && at.services.cluster.peers.is_unsynced(),
        )
    }),
    ("node_slow", "1 if the node's disk or process is much slower than those of its peers", |at| {
        u64::from(at.services.cluster.slowness().is_some())
    }),
    ("declines_leaders", "1 if the node is slow, and for a while afterwards", |at| {
        u64::from(at.services.cluster.declines_leaders())
    }),
    ("log_bytes", "Bytes in the logs of this node's replicas", |at| {
        at.ranges.iter().map(|handle| handle.group.log_bytes()).sum()
    }),
    ("kept_log_bytes", "Bytes in the logs that are kept for absent or lagging replicas", |at| {
        at.services.replicas.shared.log_room().kept_bytes()
    }),
    ("transaction_records", "Records of open transactions in this node's replicas", |at| {
        at.ranges.iter().map(|handle| handle.group.locks().borrow().records().len() as u64).sum()
    }),
    ("transaction_age_seconds", "Age of the oldest record of a transaction, or 0", |at| {
        let first_vote = |handle: &Replica| {
            handle.group.locks().borrow().records().map(|record| record.voted).min()
        };
        let (first, now) =
            (at.ranges.iter().filter_map(first_vote).min(), at.services.host.clock.estimate());
        first.map_or(0, |first| now.ms().saturating_sub(first.time.ms()) / 1000)
    }),
    (
        "transaction_awaited_range",
        "The id of a range that a stuck transaction waits for, or 0",
        |at| at.services.replicas.awaited_ranges.lock().first().map_or(0, |range| range.0),
    ),
    ("unfolded_writes", "Local writes held here that are not in their range's log yet", |at| {
        at.unfolded.count as u64
    }),
    ("unfolded_bytes", "Memory used by unfolded local writes", |at| at.unfolded.bytes as u64),
];

/// The same for counters, which count from the start of the process.
const COUNTERS: &[Reading] = &[
    ("syncs", "Syncs of the store", |at| at.services.host.committer.stats().syncs()),
    ("synced_writes", "Writes that syncs of the store made durable", |at| {
        at.services.host.committer.stats().completions()
    }),
    ("spare_batches", "Batches of log entries that were sent to resting followers", |at| {
        at.services.replicas.shared.spares().batches()
    }),
    ("spare_entries", "Log entries in the batches for resting followers", |at| {
        at.services.replicas.shared.spares().batched_entries()
    }),
    ("write_stalls", "Times that the store has stalled all writes", |at| at.backlog.stalls),
    ("shortened_logs", "Raft log truncations", |at| {
        at.services.replicas.snapshots.stats().purges()
    }),
    ("sent_snapshots", "Snapshots sent completely", |at| {
        at.services.replicas.snapshots.stats().sent()
    }),
    ("received_snapshots", "Snapshots received completely", |at| {
        at.services.replicas.snapshots.stats().received()
    }),
    ("installed_snapshots", "Snapshots installed", |at| {
        at.services.replicas.snapshots.stats().installed()
    }),
    ("broken_snapshots", "Failed snapshot transfers to or from this node", |at| {
        at.services.replicas.snapshots.stats().failed()
    }),
    ("sent_snapshot_bytes", "Bytes of snapshots sent", |at| {
        at.services.replicas.snapshots.stats().bytes_sent()
    }),
    ("received_snapshot_bytes", "Bytes of snapshots received", |at| {
        at.services.replicas.snapshots.stats().bytes_received()
    }),
];

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct PeerLabels {
    peer: u32,
}

/// The values of the last scrape.
pub(crate) struct Readings {
    gauges: Vec<Gauge>,
    counters: Vec<Counter>,
    unfolded_age: Seconds,
    expiry_delay: Seconds,
    background: Background,
    clock_offset: Family<PeerLabels, Seconds>,
    round_trip: Family<PeerLabels, Seconds>,
}

impl Readings {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let gauges = GAUGES.iter().map(|(name, help, _)| {
            let gauge = Gauge::default();
            registry.register(*name, *help, gauge.clone());
            gauge
        });
        let gauges = gauges.collect();
        let counters = COUNTERS.iter().map(|(name, help, _)| {
            let counter = Counter::default();
            registry.register(*name, *help, counter.clone());
            counter
        });
        let counters = counters.collect();
        let (unfolded_age, clock_offset, round_trip) =
            (Seconds::default(), Family::default(), Family::default());
        registry.register(
            "unfolded_age_seconds",
            "Age of the oldest local write that is not in its range's log yet, or 0 if there is none",
            unfolded_age.clone(),
        );
        registry.register(
            "clock_offset_seconds",
            "How far a peer's clock is ahead of this node's",
            clock_offset.clone(),
        );
        registry.register(
            "round_trip_seconds",
            "The smallest recent round trip to a peer",
            round_trip.clone(),
        );
        let expiry_delay = Seconds::default();
        registry.register(
            "expiry_delay_seconds",
            "How long the oldest due key of this node's replicas has waited for its removal",
            expiry_delay.clone(),
        );
        Self {
            gauges,
            counters,
            unfolded_age,
            expiry_delay,
            background: Background::register(registry),
            clock_offset,
            round_trip,
        }
    }

    /// Reads all values again.
    pub(crate) fn refresh(
        &self,
        services: &Services,
        kv: Option<&Kv>,
        health: Option<&ClusterHealth>,
    ) {
        let at = NodeView {
            services,
            directory: services.cluster.catalog.current(),
            ranges: services.replicas.all(),
            unfolded: kv.map(|kv| kv.streams.unfolded_total()).unwrap_or_default(),
            usage: services.host.engine.usage(),
            backlog: services.host.engine.backlog(),
            health,
        };
        for (gauge, (_, _, read)) in self.gauges.iter().zip(GAUGES) {
            gauge.set(read(&at) as i64);
        }
        for (counter, (_, _, read)) in self.counters.iter().zip(COUNTERS) {
            counter.inner().store(read(&at), Ordering::Relaxed);
        }
        self.unfolded_age.set(at.unfolded.oldest_ms as f64 / 1e3);
        self.expiry_delay.set(kv.map_or(0.0, |kv| kv.expiry_delay().as_secs_f64()));
        self.background.refresh(services.replicas.shared.background());
        self.clock_offset.clear();
        self.round_trip.clear();
        let Ok(own) = services.cluster.node() else { return };
        for NodeId(peer) in at.directory.nodes().map(|node| node.id).filter(|node| *node != own) {
            let Some(round_trip) = services.cluster.peers.state(NodeId(peer)).round_trip else {
                continue;
            };
            let labels = PeerLabels { peer };
            self.round_trip.get_or_create(&labels).set(round_trip.as_secs_f64());
            let offset_ms = services.cluster.peers.clock_offset_ms(NodeId(peer));
            self.clock_offset.get_or_create(&labels).set(offset_ms as f64 / 1e3);
        }
    }
}
