//! Connections to peers: one multiplexed stream for each node and traffic class.
//!
//! ```text
//!   call(replica, class, body) ─▶ queue of (node, class) ─▶ frames ─▶ Exchange stream ─▶ peer
//!                                         calls in flight ◀── frames ◀──────────────────────┘
//! ```
//!
//! [`link`] runs the streams, [`calls`] matches replies to requests and [`transfer`] tracks their progress.
//! [`messages`] and [`forwarding`] have the requests, [`addresses`] finds the peers and [`offsets`] compares their
//! clocks. [`compression`] shrinks messages between regions, and [`path`] routes them around a broken link. This file
//! holds the state of each peer.

mod addresses;
mod backlog;
mod calls;
mod compression;
mod distance;
mod forwarding;
mod link;
mod messages;
mod offsets;
mod path;
mod ping;
mod transfer;
pub(crate) mod tunnel;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use latitude_clock::{OffsetQuorum, Reading};
use latitude_directory::LEVEL;
use latitude_placement::slowness::Speed;
use latitude_rpc::pb::peer::{Frame, Greeting, HealthReport, Message};
use latitude_streams::Reachability;
use latitude_types::{NodeId, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, SetOnce};
use tokio::time::Instant;

use self::addresses::ReportedAddress;
pub(crate) use self::addresses::{address_from, region_addresses};
pub(crate) use self::compression::Compressor;
pub use self::compression::Decompressor;
pub(crate) use self::forwarding::Forwarded;
use self::forwarding::Parked;
use self::link::{Lane, Link};
use self::path::Path;
pub(crate) use self::path::{NoDetour, PathReport, PathWatch};
pub(crate) use self::transfer::{PART_LEN_MIN, REPORT_INTERVAL};
pub(crate) use self::tunnel::TunnelRefusal;
use crate::cluster::catalog::Catalog;
use crate::cluster::identity::Membership;
use crate::cluster::incarnations::Incarnations;
use crate::cluster::leases::Leases;
use crate::cluster::liveness::SUSPECT_AFTER;
use crate::cluster::outdated;
use crate::cluster::pauses::Pauses;
use crate::host::Host;
use crate::host::log_throttle::LogThrottle;

/// The state of a peer, derived from its messages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerState {
    /// The time of its last reply.
    pub(crate) last_reply: Option<Instant>,
    /// The smallest of its recent round trips. It grows under load, so timeouts derive from it.
    pub(crate) round_trip: Option<Duration>,
    /// Its round trip without load, for batching and admission.
    pub(crate) distance: distance::Distance,
    /// The same on the direct path, for placement. A detour must not move leaders and voters.
    pub(crate) direct_distance: distance::Distance,
    /// Set while its connections pass through a relay.
    tunnel: Option<TunnelTiming>,
    /// It has a detour, but the probes of its direct link pass. So that link may carry the tunnels of other links.
    do_probes_pass: bool,
    /// The feature level in its last greeting.
    pub(crate) level: Option<u32>,
    /// That level was too low.
    pub(super) is_outdated: bool,
    /// Its last health report had less free space than its minimum. A missed report changes nothing.
    pub(crate) is_disk_full: bool,
    /// It has reported a shutdown since its last start.
    pub(crate) is_stopping: bool,
    /// In its last health report, its clock disagreed with the majority.
    pub(crate) is_clock_unsynced: bool,
    /// It is or was slow. It gets no leaderships that can stay elsewhere.
    pub(crate) declines_leaders: bool,
    /// The arrival of its last ping, and the speed that it reported there.
    pub(super) pace: Option<(Instant, Speed)>,
    /// The number of starts of its store. 0 before the first greeting.
    pub(crate) starts: u32,
    /// A connection attempt has failed since its last reply. Behind a proxy, a stopped node shows only in this way.
    pub(crate) is_disconnected: bool,
    /// The last connection attempt found a node with an empty store at its address.
    pub(crate) has_empty_store: bool,
    /// The newest commit timestamp that it is known to have, from a ping in either direction.
    newest_commit: Timestamp,
    /// The time of its last reply to a ping.
    last_pong: Option<Instant>,
    /// The time of its last request.
    last_request: Option<Instant>,
    /// The number of pings that it has answered since then.
    pub(super) pings_since_request: u32,
    /// The last connection attempt found nothing listening, or a proxy with nothing behind it.
    is_refused: bool,
}

/// The progress of measuring a tunnel's round trip. The first pings also wait for its handshakes.
#[derive(Clone, Copy, Debug)]
enum TunnelTiming {
    Opening,
    OpenSince(Instant),
    Measured,
}

impl PeerState {
    /// Whether this node's connections to it pass through a relay.
    pub(crate) fn is_detoured(&self) -> bool {
        self.tunnel.is_some()
    }

    /// The time without a message after which it counts as silent.
    pub(super) fn silence_limit(&self) -> Duration {
        SUSPECT_AFTER + 3 * self.round_trip.unwrap_or_default()
    }

    /// The time without a message after which it is suspected. Pings do not wait for replies, so the distance counts
    /// only once. The delay that load adds still counts three times, and so does all of a detour.
    pub(super) fn suspicion_limit(&self) -> Duration {
        let distance = self.distance.get().filter(|_| !self.is_detoured()).unwrap_or_default();
        self.silence_limit().saturating_sub(2 * distance).max(SUSPECT_AFTER)
    }

    /// The silence limit for the direct path, also during a detour.
    fn direct_silence_limit(&self) -> Duration {
        Self { round_trip: self.direct_distance.so_far().or(self.round_trip), ..*self }
            .silence_limit()
    }

    /// Whether its direct link works. During a detour, the pings show that it runs, and the probes test the link.
    fn replies_directly(&self, within: Duration) -> bool {
        let is_recent = self.last_reply.is_some_and(|reply| reply.elapsed() <= within);
        is_recent && !self.is_disconnected && !self.needs_detour()
    }

    fn needs_detour(&self) -> bool {
        self.is_detoured() && !self.do_probes_pass
    }

    fn observe_ping(&mut self, sent: Instant, received: Instant) {
        let round_trip = received - sent;
        self.last_pong = Some(received);
        match self.tunnel {
            None => self.direct_distance.observe(round_trip),
            Some(TunnelTiming::Opening) => {
                self.tunnel = Some(TunnelTiming::OpenSince(received));
                return;
            }
            Some(TunnelTiming::OpenSince(opened)) if sent < opened => return,
            // Both estimates rise too slowly for a new path, so they start again.
            Some(TunnelTiming::OpenSince(_)) => {
                (self.round_trip, self.distance) = Default::default();
                self.tunnel = Some(TunnelTiming::Measured);
            }
            Some(TunnelTiming::Measured) => {}
        }
        // Track a recent minimum: a slow reply indicates a busy machine, not a long distance.
        let eased = self.round_trip.map(|old| old + old / 16 + Duration::from_micros(50));
        self.round_trip = Some(eased.map_or(round_trip, |old| old.min(round_trip)));
        self.distance.observe(round_trip);
    }

    /// The time of its last message. `None` if there was none, or its process has ended since.
    pub(crate) fn last_seen(&self) -> Option<Instant> {
        self.last_reply.max(self.last_request).filter(|_| !self.is_refused)
    }

    /// Whether its process is known to have ended: its address refuses or resets new connections.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_refused
    }
}

/// The connections to all peers. Cheap to clone.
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
    /// The timeout for a connection attempt, and for a connection with outstanding replies.
    connection_timeout: Duration,
    links: Mutex<BTreeMap<(NodeId, Lane), Link>>,
    parked: Mutex<Parked>,
    paths: Mutex<BTreeMap<NodeId, Path>>,
    states: Mutex<BTreeMap<NodeId, PeerState>>,
    /// Over all `states`. They change under its lock.
    round_trip_max: distance::Largest,
    distance_max: distance::Largest,
    addresses: Mutex<BTreeMap<NodeId, ReportedAddress>>,
    versions: Mutex<BTreeMap<NodeId, String>>,
    /// Throttles the logging of refusals, in both directions.
    refusals: LogThrottle<(NodeId, String)>,
    silences: Mutex<Reachability>,
    pauses: Pauses,
    /// Notified when a peer ends or returns from its end, or reports other suspects.
    new_evidence: Notify,
    /// See [`Peers::raise_newest_commit`].
    newest_commit: AtomicU64,
    offsets: Mutex<OffsetQuorum>,
    /// When this node's clock last disagreed with the majority.
    last_disagreement: Mutex<Option<Instant>>,
    relay_budget: tunnel::budget::Budget,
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
            links: Mutex::default(),
            parked: Mutex::default(),
            paths: Mutex::default(),
            states: Mutex::default(),
            round_trip_max: Default::default(),
            distance_max: Default::default(),
            addresses: Mutex::default(),
            versions: Mutex::default(),
            refusals: LogThrottle::default(),
            silences: Mutex::default(),
            pauses: Pauses::default(),
            new_evidence: Notify::new(),
            newest_commit: AtomicU64::new(0),
            offsets: Mutex::default(),
            last_disagreement: Mutex::default(),
            relay_budget: tunnel::budget::Budget::new(
                host.config.limits.memory_bytes,
                host.config.limits.connections_max,
            ),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The peers that each node suspects to be down.
    pub(crate) fn silences(&self) -> MutexGuard<'_, Reachability> {
        self.inner.silences.lock()
    }

    /// The pauses of this process, in which no peer can be heard.
    pub(super) fn pauses(&self) -> &Pauses {
        &self.inner.pauses
    }

    /// Resolves once there is news about the end of a peer, or about its suspects. Only one task may wait.
    pub(crate) async fn new_evidence(&self) {
        self.inner.new_evidence.notified().await;
    }

    /// Records the time of a commit, and returns the newest one that this node knows. Pings pass that on, because a peer
    /// may have only idle ranges.
    pub(crate) fn raise_newest_commit(&self, time: Timestamp) -> Timestamp {
        Timestamp(self.inner.newest_commit.fetch_max(time.0, Ordering::Relaxed)).max(time)
    }

    pub(crate) fn state(&self, node: NodeId) -> PeerState {
        self.inner.states.lock().get(&node).copied().unwrap_or_default()
    }

    /// A connection with outstanding replies is closed if it receives nothing for this long.
    pub(crate) fn connection_timeout(&self) -> Duration {
        self.inner.connection_timeout
    }

    /// The longest time until a link works again after a partition: one hanging attempt, and the pause after it.
    pub(super) fn reconnect_time_max(&self) -> Duration {
        self.inner.connection_timeout + link::RECONNECT_PAUSE.1
    }

    /// The largest round trip to any peer.
    pub(crate) fn round_trip_max(&self) -> Duration {
        self.inner.round_trip_max.get()
    }

    /// The largest round trip to any peer, without the delay that load adds.
    pub(crate) fn distance_max(&self) -> Duration {
        self.inner.distance_max.get()
    }

    fn on_new_path(&self, node: NodeId, is_tunnel: bool) {
        self.update_round_trip(node, |state| {
            if state.is_detoured() {
                state.distance = state.direct_distance;
                state.round_trip = state.distance.so_far();
            }
            state.tunnel = is_tunnel.then_some(TunnelTiming::Opening);
        });
    }

    fn update_round_trip(&self, node: NodeId, change: impl FnOnce(&mut PeerState)) {
        let mut states = self.inner.states.lock();
        let state = states.entry(node).or_default();
        let before = *state;
        change(state);
        let after = *state;
        let round_trips = states.values().filter_map(|state| state.round_trip);
        self.inner.round_trip_max.update(before.round_trip, after.round_trip, round_trips);
        let distances = states.values().filter_map(|state| state.distance.so_far());
        self.inner.distance_max.update(
            before.distance.so_far(),
            after.distance.so_far(),
            distances,
        );
    }

    /// Reads this node's clocks for an outgoing message.
    pub(crate) fn reading(&self) -> Reading {
        self.inner.host.clock.hybrid().reading()
    }

    fn update_state(&self, node: NodeId, change: impl FnOnce(&mut PeerState)) {
        let mut states = self.inner.states.lock();
        let state = states.entry(node).or_default();
        let had_ended = state.has_ended();
        change(state);
        if state.has_ended() != had_ended {
            self.inner.new_evidence.notify_one();
        }
    }

    fn on_reply(&self, node: NodeId) {
        self.update_state(node, |state| {
            (state.last_reply, state.is_refused) = (Some(Instant::now()), false);
            (state.is_disconnected, state.has_empty_store) = (false, false);
        });
    }

    /// Records that a request from `node` has arrived.
    pub(crate) fn on_request(&self, node: NodeId) {
        self.update_state(node, |state| {
            (state.last_request, state.is_refused) = (Some(Instant::now()), false);
            state.pings_since_request = 0;
        });
    }

    /// Records the faults in a peer's health report.
    pub(crate) fn on_health_report(&self, node: NodeId, report: &HealthReport) {
        self.update_state(node, |state| {
            state.is_disk_full = report.disk_full;
            state.is_stopping = report.stopping;
            state.is_clock_unsynced = report.clock_unsynced;
            // Its next reply to a ping may come too late to prevent a transfer.
            state.declines_leaders |= report.slow_sync_ms > 0 || report.stalled_percent > 0;
        });
    }

    /// Records the release in a peer's greeting, and rejects one that is too old.
    pub(crate) fn check_release(&self, node: NodeId, greeting: &Greeting) -> Result<(), String> {
        let (directory, level) = (self.inner.catalog.current(), greeting.feature_level);
        let checked = outdated::check_level(&directory, &node.to_string(), level);
        self.update_state(node, |state| {
            state.level = Some(level);
            (state.is_outdated, state.has_empty_store) = (checked.is_err(), false);
        });
        self.inner.versions.lock().insert(node, greeting.version.clone());
        if let Err(reason) = &checked
            && self.inner.refusals.should_log((node, reason.clone()))
        {
            tracing::warn!(peer = %node, version = greeting.version, reason, "refusing a peer");
        }
        checked
    }

    /// Records the start and the address in the greeting of an accepted peer.
    pub(crate) fn on_greeting(&self, node: NodeId, greeting: &Greeting) {
        self.update_state(node, |state| {
            // It may have restarted.
            state.newest_commit = Timestamp::ZERO;
            state.is_stopping &= greeting.store_starts <= state.starts;
            state.starts = state.starts.max(greeting.store_starts);
        });
        let (starts, address) =
            (greeting.store_starts, address_from(&greeting.address, &greeting.region_addresses));
        let mut addresses = self.inner.addresses.lock();
        if addresses.get(&node).is_none_or(|reported| reported.starts <= starts) {
            addresses.insert(node, ReportedAddress { starts, address, has_failed: false });
        }
    }

    /// The version in a peer's last greeting.
    pub(crate) fn version_of(&self, node: NodeId) -> Option<String> {
        self.inner.versions.lock().get(&node).cloned()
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
            // 0.6.0 reads these two.
            restores_folds: true,
            reports_health: true,
            version: env!("CARGO_PKG_VERSION").to_owned(),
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

    /// Builds a frame with the current readings of this node's clocks.
    pub(crate) fn frame(&self, messages: Vec<Message>) -> Frame {
        let Reading { physical_us, clock } = self.reading();
        let frame = Frame { physical_us, clock: clock.0, messages, ..Frame::default() };
        self.inner.incarnations.sign(frame)
    }
}

/// The prefix of the failure for a message whose sender's clock is too far ahead. Peers parse it.
pub(crate) const CLOCK_REFUSED: &str = "clock refused: ";

/// The failure of a message that a node with a removed store must neither send nor acknowledge.
pub(crate) const STORE_REMOVED: &str = "the node's store was deleted or replaced";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspicion_counts_the_distance_once_but_load_and_a_detour_three_times() {
        let (ms, sent) = (Duration::from_millis, Instant::now());
        let mut state = PeerState::default();
        state.observe_ping(sent, sent + ms(100));
        assert_eq!(state.suspicion_limit(), ms(1_100), "one ping proves no distance");
        (0..10).for_each(|_| state.observe_ping(sent, sent + ms(100)));
        assert_eq!(state.suspicion_limit(), ms(900));
        let loaded = PeerState { round_trip: Some(ms(300)), ..state };
        assert_eq!(loaded.suspicion_limit(), ms(1_500));
        let detoured = PeerState { tunnel: Some(TunnelTiming::Measured), ..state };
        assert_eq!(detoured.suspicion_limit(), ms(1_100));
    }
}
