//! The way to other nodes: one multiplexed stream per node and class.
//!
//! ```text
//!   call(replica, class, body) ─▶ queue of (node, class) ─▶ frames ─▶ Exchange stream ─▶ peer
//!                                        calls under way ◀── frames ◀──────────────────────┘
//! ```
//!
//! [`link`] runs the streams, [`messages`] has the requests, [`addresses`] finds the peers and [`offsets`] compares
//! their clocks. This file holds what is known about each peer.

mod addresses;
mod link;
mod messages;
mod offsets;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_clock::{OffsetQuorum, Reading};
use latitude_consensus::Class;
use latitude_directory::{CHANGES_LEVEL, LEVEL};
use latitude_rpc::pb::peer::{Frame, Greeting, Message};
use latitude_streams::Silences;
use latitude_types::{Generation, NodeId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{SetOnce, mpsc};
use tokio::time::Instant;
use tonic::transport::Channel;

use self::addresses::ReportedAddress;
pub(crate) use self::addresses::{address_from, region_addresses};
use self::link::Call;
use crate::cluster::catalog::Catalog;
use crate::cluster::identity::Membership;
use crate::cluster::incarnations::Incarnations;
use crate::cluster::leases::Leases;
use crate::host::Host;
use crate::host::log_throttle::LogThrottle;

/// What is known of a peer from what it says.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerState {
    /// When it last answered.
    pub(crate) last_reply: Option<Instant>,
    /// The smallest of its recent round trips.
    pub(crate) round_trip: Option<Duration>,
    /// The feature level it has named; 0: none yet.
    pub(crate) level: u32,
    /// It accepts appends that name deltas.
    pub(crate) restores_folds: bool,
    /// It answers requests for health reports.
    pub(crate) reports_health: bool,
    /// How often its store has started, by its greetings; 0: there was none yet.
    pub(crate) starts: u32,
    /// When it last sent something of its own.
    last_request: Option<Instant>,
    /// Nothing listened at its address when it was last called: its process has ended.
    is_refused: bool,
}

impl PeerState {
    /// When there was last a sign of life of the node; `None`: never, or its process has ended since.
    pub(crate) fn last_seen(&self) -> Option<Instant> {
        self.last_reply.max(self.last_request).filter(|_| !self.is_refused)
    }

    /// Whether its process is known to have ended: nothing listens at its address.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_refused
    }
}

/// The way to other nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    host: Arc<Host>,
    catalog: Catalog,
    leases: Leases,
    incarnations: Incarnations,
    /// Empty until the node has joined. Until then the catalog has no nodes, so no connection is opened.
    membership: Arc<SetOnce<Membership>>,
    /// The timeout for a connection attempt, and for a connection that owes replies.
    connection_timeout: Duration,
    queues: Mutex<BTreeMap<(NodeId, Class), mpsc::UnboundedSender<Call>>>,
    channels: Mutex<BTreeMap<String, Channel>>,
    states: Mutex<BTreeMap<NodeId, PeerState>>,
    addresses: Mutex<BTreeMap<NodeId, ReportedAddress>>,
    /// Why peers refuse this node, as it was said last.
    refusals: LogThrottle<(NodeId, String)>,
    silences: Mutex<Silences>,
    offsets: Mutex<OffsetQuorum>,
    /// When most nodes were last at odds with this one's clock.
    last_disagreement: Mutex<Option<Instant>>,
}

impl Peers {
    pub(super) fn new(
        host: &Arc<Host>,
        catalog: &Catalog,
        leases: &Leases,
        incarnations: &Incarnations,
        membership: &Arc<SetOnce<Membership>>,
    ) -> Self {
        let inner = Inner {
            host: Arc::clone(host),
            catalog: catalog.clone(),
            leases: leases.clone(),
            incarnations: incarnations.clone(),
            membership: Arc::clone(membership),
            connection_timeout: host
                .config
                .settings
                .election_timeout_max
                .max(Duration::from_secs(1)),
            queues: Mutex::default(),
            channels: Mutex::default(),
            states: Mutex::default(),
            addresses: Mutex::default(),
            refusals: LogThrottle::default(),
            silences: Mutex::default(),
            offsets: Mutex::default(),
            last_disagreement: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Which nodes do not hear which.
    pub(crate) fn silences(&self) -> MutexGuard<'_, Silences> {
        self.inner.silences.lock()
    }

    /// What is known of a peer.
    pub(crate) fn state(&self, node: NodeId) -> PeerState {
        self.inner.states.lock().get(&node).copied().unwrap_or_default()
    }

    /// A connection on which so long nothing is heard of what is asked is given up.
    pub(crate) fn connection_timeout(&self) -> Duration {
        self.inner.connection_timeout
    }

    /// The largest round trip to any peer.
    pub(crate) fn round_trip_max(&self) -> Duration {
        let states = self.inner.states.lock();
        states.values().filter_map(|state| state.round_trip).max().unwrap_or_default()
    }

    /// This node's clocks, for a message about to leave.
    pub(crate) fn reading(&self) -> Reading {
        self.inner.host.clock.hybrid().reading()
    }

    fn update_state(&self, node: NodeId, change: impl FnOnce(&mut PeerState)) {
        change(self.inner.states.lock().entry(node).or_default());
    }

    fn on_reply(&self, node: NodeId) {
        self.update_state(node, |state| {
            (state.last_reply, state.is_refused) = (Some(Instant::now()), false);
        });
    }

    /// A node has sent something of its own.
    pub(crate) fn on_request(&self, node: NodeId) {
        self.update_state(node, |state| {
            (state.last_request, state.is_refused) = (Some(Instant::now()), false);
        });
    }

    /// A node has said who it is, and where.
    pub(crate) fn on_greeting(&self, node: NodeId, greeting: &Greeting) {
        self.update_state(node, |state| {
            state.level = greeting.feature_level;
            state.restores_folds = greeting.restores_folds;
            state.reports_health = greeting.reports_health;
            state.starts = state.starts.max(greeting.store_starts);
        });
        if greeting.address.is_empty() {
            return;
        }
        let (starts, address) =
            (greeting.store_starts, address_from(&greeting.address, &greeting.region_addresses));
        let mut addresses = self.inner.addresses.lock();
        if addresses.get(&node).is_none_or(|reported| reported.starts <= starts) {
            addresses.insert(node, ReportedAddress { starts, address, has_failed: false });
        }
    }

    /// The lowest feature level of the cluster's nodes, and the node that has it. 0: that node was not heard yet.
    pub(crate) fn lowest_level(&self, own: NodeId) -> (u32, NodeId) {
        let directory = self.inner.catalog.current();
        // Where replicas have changed before, every node knew how to read that.
        let has_changed = directory.ranges().any(|record| record.next_generation() > Generation(2));
        let assumed = directory.level().max(if has_changed { CHANGES_LEVEL } else { 0 });
        let level = |node: NodeId| match self.state(node).level {
            _ if node == own => LEVEL,
            0 => assumed,
            level => level,
        };
        let levels = directory.nodes().map(|node| (level(node.id), node.id));
        levels.min().unwrap_or((0, own))
    }

    /// The first frame on a connection to a node, which identifies this node.
    pub(crate) fn greeting_frame(&self, to: NodeId, class: i32) -> Frame {
        let Inner { host, leases, incarnations, membership, .. } = &*self.inner;
        let greeting = membership.get().map(|membership| Greeting {
            cluster_id: Bytes::copy_from_slice(&membership.cluster.id.0),
            cluster_incarnation: membership.cluster.incarnation,
            node: membership.node.0,
            to_node: to.0,
            class,
            store_id: Bytes::copy_from_slice(&host.config.store.0),
            feature_level: LEVEL,
            restores_folds: true,
            reports_health: true,
            address: host.address.default.clone(),
            region_addresses: region_addresses(&host.address),
            store_starts: incarnations.starts(),
            lease_us: leases.promised_us(),
            lives: incarnations.to_wire(),
        });
        Frame { greeting, ..self.frame(Vec::new()) }
    }

    /// This node's id.
    fn own(&self) -> NodeId {
        self.inner.membership.get().map(|membership| membership.node).unwrap_or_default()
    }

    /// A frame with this node's clocks, read when it is made.
    pub(crate) fn frame(&self, messages: Vec<Message>) -> Frame {
        let Reading { physical_us, clock } = self.reading();
        let frame = Frame { physical_us, clock: clock.0, messages, ..Frame::default() };
        self.inner.incarnations.sign(frame)
    }
}

/// How the failure of a message refused for its sender's clock begins.
pub(crate) const CLOCK_REFUSED: &str = "clock refused: ";
