//! The metrics that sum up this node's replicas: sizes and requests by keyspace, and lag by peer.

use std::collections::BTreeMap;

use latitude_types::{KeyspaceId, NodeId};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::control::loads::replica_bytes;
use crate::kv::Kv;

type Labels = Vec<(&'static str, String)>;

#[derive(Default)]
pub(super) struct Ranges {
    bytes: Family<Labels, Gauge>,
    size: Family<Labels, Gauge>,
    max_size: Family<Labels, Gauge>,
    requests: Family<Labels, Counter>,
    lag: Family<Labels, Gauge>,
}

impl Ranges {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let ranges = Self::default();
        registry.register(
            "keyspace_bytes",
            "Approximate size on disk of this node's replicas of a keyspace",
            ranges.bytes.clone(),
        );
        registry.register(
            "keyspace_size_bytes",
            "The size that counts towards a keyspace's limit",
            ranges.size.clone(),
        );
        registry.register(
            "keyspace_max_size_bytes",
            "The size limit of a keyspace",
            ranges.max_size.clone(),
        );
        registry.register(
            "keyspace_requests",
            "Successful requests of this node's clients",
            ranges.requests.clone(),
        );
        registry.register("replica_lag_entries", "The most log entries that a peer has yet to persist, in one range that this node leads", ranges.lag.clone());
        ranges
    }

    /// `kv` is `None` until the node has joined.
    pub(super) fn refresh(&self, kv: Option<&Kv>) {
        let Some(kv) = kv else { return };
        let mut sizes: BTreeMap<KeyspaceId, u64> = BTreeMap::new();
        let mut lags: BTreeMap<NodeId, u64> =
            kv.cluster.other_nodes().into_iter().map(|node| (node, 0)).collect();
        for handle in kv.replicas.all() {
            *sizes.entry(handle.record.keyspace).or_default() += replica_bytes(kv, &handle);
            for (node, lag) in handle.group.lags() {
                lags.entry(node).and_modify(|most| *most = lag.max(*most));
            }
        }
        self.lag.clear();
        for (NodeId(peer), lag) in lags {
            self.lag.get_or_create(&vec![("peer", peer.to_string())]).set(lag as i64);
        }
        self.bytes.clear();
        self.size.clear();
        self.max_size.clear();
        self.requests.clear();
        for keyspace in kv.cluster.catalog.current().keyspaces() {
            let name = ("keyspace", keyspace.name.clone());
            let bytes = sizes.get(&keyspace.id).copied().unwrap_or(0);
            self.bytes.get_or_create(&vec![name.clone()]).set(bytes as i64);
            if let Some(limit) = keyspace.options.max_size {
                let labels = vec![name.clone()];
                let size = kv.replicas.sizes.usage(keyspace).map_or(0, |usage| usage.bytes);
                self.size.get_or_create(&labels).set(size as i64);
                self.max_size.get_or_create(&labels).set(i64::try_from(limit).unwrap_or(i64::MAX));
            }
            for (kind, is_write) in [("read", false), ("write", true)] {
                let count = kv.host.metrics.keyspaces.get(keyspace.id, is_write);
                self.requests
                    .get_or_create(&vec![name.clone(), ("kind", kind.into())])
                    .inc_by(count);
            }
        }
    }
}
