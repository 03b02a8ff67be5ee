//! Counts the requests and frames that this node sends to its peers.

use latitude_rpc::pb::peer::Class;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ClassLabels {
    class: &'static str,
}

/// The counters of all traffic classes.
pub(crate) struct Traffic {
    requests: Family<ClassLabels, Counter>,
    frames: Family<ClassLabels, Counter>,
    pub(crate) path_switches: Counter,
    pub(crate) relayed_bytes: Counter,
}

/// The counters of one traffic class. A connection keeps them, so that a frame costs no lookup.
pub(crate) struct Sent {
    pub(crate) requests: Counter,
    pub(crate) frames: Counter,
}

impl Traffic {
    pub(super) fn new() -> Self {
        let traffic = Self {
            requests: Family::default(),
            frames: Family::default(),
            path_switches: Counter::default(),
            relayed_bytes: Counter::default(),
        };
        // A node without peers exports zeros.
        for class in [Class::Heartbeat, Class::Raft, Class::Bulk, Class::Stream, Class::Forward] {
            traffic.of(class);
        }
        traffic
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "peer_requests",
            "Requests that this node sent to other nodes",
            self.requests.clone(),
        );
        registry.register(
            "peer_frames",
            "Frames of requests or replies that this node sent to other nodes",
            self.frames.clone(),
        );
        registry.register(
            "path_switches",
            "Detours that this node began or ended",
            self.path_switches.clone(),
        );
        registry.register(
            "relayed_bytes",
            "Bytes that this node relayed between other nodes",
            self.relayed_bytes.clone(),
        );
    }

    pub(crate) fn of(&self, class: Class) -> Sent {
        let class = match class {
            Class::Heartbeat => "heartbeat",
            Class::Raft => "raft",
            Class::Bulk => "bulk",
            Class::Stream => "stream",
            Class::Forward => "forward",
            Class::Unspecified => "unknown",
        };
        let labels = ClassLabels { class };
        let requests = self.requests.get_or_create(&labels).clone();
        Sent { requests, frames: self.frames.get_or_create(&labels).clone() }
    }

    /// Counts a request that is a gRPC call of its own, such as a read of the directory.
    pub(crate) fn observe_unary(&self) {
        self.requests.get_or_create(&ClassLabels { class: "unary" }).inc();
    }
}
