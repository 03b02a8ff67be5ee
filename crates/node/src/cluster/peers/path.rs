//! The path to each peer: direct, or through a tunnel while the direct link is broken.
//!
//! [`rule`] decides, [`relays`] lists the candidates, [`search`] races them and [`probe`] tests a path. A [`Route`] dials
//! the connections of one path. This file passes events to the rule, and carries out its switches. A healthy path has no
//! task and no timer: each round of pings checks it.
//!
//! The lock of the paths is taken before every other lock of [`Peers`].

mod probe;
mod relays;
mod route;
mod rule;
mod search;

use std::sync::Arc;
use std::time::Duration;

use latitude_consensus::{Class, TransportError};
use latitude_rpc::net;
use latitude_rpc::pb::peer::IdentifyRequest;
use latitude_types::NodeId;
use parking_lot::{MappedMutexGuard, MutexGuard};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::Channel;

pub(super) use self::route::Route;
pub(super) use self::rule::LaneFault;
pub(crate) use self::rule::NoDetour;
use self::rule::{Evidence, QUIET_AFTER, Return, Rule, Search};
use self::search::Found;
use super::Peers;
use super::addresses::client;
use super::link::Lane;
use crate::host::config::Detours;
use crate::host::events::EventKind;

/// The lanes that a switch opens at once. The others open with their next call.
const USUAL_LANES: [Lane; 4] = [
    Lane::Class(Class::Heartbeat),
    Lane::Class(Class::Raft),
    Lane::Class(Class::Stream),
    Lane::Commands,
];

/// The state of this node's connections to one peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PathReport {
    pub(crate) peer: NodeId,
    pub(crate) relay: Option<NodeId>,
    /// The padded probes of the direct path fail. False while a detour only waits for its return.
    pub(crate) do_probes_fail: bool,
    /// Set if the direct path is broken, and there is no relay.
    pub(crate) no_detour: Option<NoDetour>,
    pub(crate) round_trip: Option<Duration>,
}

/// The path to one peer. Dropping it stops its tasks.
pub(super) struct Path {
    rule: Rule,
    route: Route,
    /// The channel for unary calls, and its address.
    channel: Option<(String, Channel)>,
    /// The address at which the peer has answered directly since the last switch: to the pings, or during a detour to
    /// the probes.
    direct_address: Option<String>,
    search: Option<(Search, DropGuard)>,
    trial: Option<DropGuard>,
    probes: Option<DropGuard>,
    /// Direct connections for the end of a detour. If the relay dies, an election need not wait for their handshakes.
    standby: Option<(Instant, Route)>,
    /// The log has the reason why the current fault has no detour.
    is_explained: bool,
}

/// Checks the paths while the node runs, and drops them afterwards: a tunnel holds the [`Peers`], and so the store.
pub(crate) struct PathWatch(pub(crate) Peers);

impl PathWatch {
    /// Judges the path to each of `peers`, and forgets those to other nodes.
    pub(crate) fn tick(&self, peers: &[NodeId]) {
        for peer in peers {
            self.0.advance(*peer, &mut self.0.path(*peer), None);
        }
        let mut paths = self.0.inner.paths.lock();
        if paths.len() > peers.len() {
            let directory = self.0.inner.catalog.current();
            paths.retain(|peer, _| directory.node(*peer).is_some() && !directory.is_gone(*peer));
            drop(paths);
            // The task of a link ends with its queue.
            self.0.inner.links.lock().retain(|(peer, _), _| !directory.is_gone(*peer));
        }
    }
}

impl Drop for PathWatch {
    fn drop(&mut self) {
        self.0.inner.paths.lock().clear();
    }
}

impl Peers {
    /// The state of the path to each peer.
    pub(crate) fn path_reports(&self) -> Vec<PathReport> {
        let paths = self.inner.paths.lock();
        let peers = paths.iter().filter(|(peer, _)| **peer != self.own());
        let reports = peers.map(|(&peer, Path { rule, .. })| {
            let state = self.state(peer);
            PathReport {
                peer,
                relay: rule.relay(),
                do_probes_fail: rule.have_probes_just_failed(),
                no_detour: rule.no_detour(),
                round_trip: state.round_trip,
            }
        });
        reports.collect()
    }

    /// Whether the current path to a peer works in both directions. Its requests do not show that, and neither do its
    /// other replies: it answers the pulls in flight for seconds after a cut of the way there.
    pub(crate) fn answers_pings(&self, peer: NodeId) -> bool {
        let state = self.state(peer);
        state.last_pong.is_some_and(|pong| pong.elapsed() <= state.silence_limit())
    }

    /// The address at which a node currently answers pings or probes on the direct path.
    pub(crate) fn direct_address(&self, node: NodeId) -> Option<String> {
        let (paths, state) = (self.inner.paths.lock(), self.state(node));
        let path = paths.get(&node).filter(|path| !path.rule.do_probes_fail())?;
        path.direct_address.clone().filter(|_| state.replies_directly(state.silence_limit()))
    }

    /// A channel for one unary call to a node, which is counted here. The connection is kept until the path changes, or
    /// another connection to the node breaks.
    pub(crate) fn channel(&self, node: NodeId) -> Result<Channel, TransportError> {
        self.channel_on(node, &mut self.path(node))
    }

    fn channel_on(&self, node: NodeId, path: &mut Path) -> Result<Channel, TransportError> {
        let address = self
            .address_of(node)
            .ok_or_else(|| TransportError(format!("{node} is not in the directory")))?;
        self.inner.host.metrics.traffic.observe_unary();
        if let Some((_, channel)) = path.channel.as_ref().filter(|(known, _)| *known == address) {
            return Ok(channel.clone());
        }
        let route = Arc::new(path.route.for_unary_calls());
        let channel = net::channel(route, &address, self.open_timeout(&path.route))
            .map_err(|error| TransportError(format!("invalid address {address}: {error}")))?;
        path.channel = Some((address, channel.clone()));
        Ok(channel)
    }

    /// Drops the cached channel to a node, so that the next unary call opens a new connection. Calls in
    /// flight keep the old one. A fault that stalls one connection usually stalls all, and this one is used
    /// too rarely to detect that.
    pub(super) fn renew_channel(&self, node: NodeId) {
        self.path(node).channel = None;
    }

    /// The route for a new connection.
    pub(super) fn route(&self, peer: NodeId) -> Route {
        self.path(peer).route.clone()
    }

    /// The timeout for a new connection. A tunnel has two legs.
    pub(super) fn open_timeout(&self, route: &Route) -> Duration {
        self.inner.connection_timeout * if route.relay.is_some() { 2 } else { 1 }
    }

    /// Records that the peer has accepted the lane of the pings.
    pub(super) fn on_pings_connected(&self, peer: NodeId, route: &Route, address: &str) {
        let mut path = self.path(peer);
        if route.relay.is_none() && !route.retired.is_cancelled() {
            path.direct_address = Some(address.to_owned());
        }
    }

    /// Records a lane's failure that casts doubt on its whole route.
    pub(super) fn on_lane_failed(&self, peer: NodeId, route: &Route, fault: LaneFault) {
        let mut path = self.path(peer);
        if !route.retired.is_cancelled()
            && self.inner.host.config.detours != Detours::Off
            && let Some(cause) = path.rule.on_lane_failed(Instant::now(), fault)
        {
            self.advance(peer, &mut path, Some(cause));
        }
    }

    /// Records that a peer's large packets get lost on the direct path.
    pub(super) fn on_peer_loses_packets(&self, peer: NodeId) {
        if self.inner.host.config.detours != Detours::Off {
            self.path(peer).rule.on_peer_loses_packets(Instant::now());
        }
    }

    async fn run_trial(self, peer: NodeId) {
        loop {
            if self.candidates(peer).is_ok()
                && let Some((relay, route)) = Box::pin(self.trial(peer)).await
            {
                self.on_overtaken(peer, relay, route);
            }
            sleep(QUIET_AFTER).await;
        }
    }

    fn on_overtaken(&self, peer: NodeId, relay: NodeId, route: Route) {
        let path = &mut *self.path(peer);
        if path.rule.wants_trial() && self.may_relay(self.own(), relay, peer) {
            self.begin_detour(peer, path, relay, route);
            self.advance(peer, path, None);
        }
    }

    /// Records the result of a probe: the address at which the peer has answered, or `None` for a failure.
    fn on_probe(&self, peer: NodeId, answered_at: Option<&str>) {
        let mut path = self.path(peer);
        if path.route.relay.is_some() {
            path.direct_address = answered_at.map(str::to_owned);
        }
        let ended = path.rule.on_probe(Instant::now(), answered_at.is_some());
        self.advance(peer, &mut path, ended);
    }

    fn on_found(&self, peer: NodeId, search: Search, found: Found) {
        let path = &mut *self.path(peer);
        // A reply since the last tick cancels the search.
        self.advance(peer, path, None);
        if path.rule.search() != Some(search) {
            return;
        }
        let now = Instant::now();
        match found {
            Found::Tunnel(relay, route) if self.may_relay(self.own(), relay, peer) => {
                self.begin_detour(peer, path, relay, route);
            }
            Found::Tunnel(..) => path.rule.on_search_failed(now, Some(NoDetour::Forbidden)),
            Found::Nothing(why) => path.rule.on_search_failed(now, Some(why)),
            Found::Direct => path.rule.on_search_failed(now, None),
            Found::StaleConnections => {
                tracing::debug!(%peer, "only new connections work: reopening the lanes");
                path.rule.on_search_failed(now, None);
                self.switch(peer, path, self.direct_route()).closed.cancel();
            }
        }
        self.advance(peer, path, None);
    }

    fn path(&self, peer: NodeId) -> MappedMutexGuard<'_, Path> {
        MutexGuard::map(self.inner.paths.lock(), |paths| {
            paths.entry(peer).or_insert_with(|| Path {
                rule: Rule::new(Instant::now()),
                route: self.direct_route(),
                channel: None,
                direct_address: None,
                search: None,
                trial: None,
                probes: None,
                standby: None,
                is_explained: false,
            })
        })
    }

    fn direct_route(&self) -> Route {
        Route::new(None, &self.inner.host.net)
    }

    /// Lets the rule judge the path, and makes the route and the tasks follow it. `ended` is its verdict on an event.
    fn advance(&self, peer: NodeId, path: &mut Path, ended: Option<Return>) {
        let evidence = self.evidence(peer, path.rule.relay());
        let relays = || Ok(self.candidates(peer)?.iter().map(|relay| relay.node).collect());
        if let Some(cause) = path.rule.tick(Instant::now(), &evidence, relays).or(ended) {
            self.end_detour(peer, path, cause);
        }
        debug_assert_eq!(path.route.relay, path.rule.relay());
        self.update_state(peer, |state| state.do_probes_pass = path.rule.do_probes_pass());
        self.explain_no_detour(peer, path, &evidence);
        if path.route.relay.is_some() && path.channel.is_none() {
            self.open_channel(peer, path);
        }
        if path.rule.search() != path.search.as_ref().map(|(search, _)| *search) {
            path.search = path.rule.search().map(|search| {
                let peers = self.clone();
                let task =
                    async move { peers.on_found(peer, search, peers.search(peer, search).await) };
                (search, self.spawn_guarded("path search", task))
            });
        }
        let wants_trial = path.rule.wants_trial() && self.inner.host.config.detours != Detours::Off;
        if wants_trial != path.trial.is_some() {
            path.trial =
                wants_trial.then(|| self.spawn_guarded("path trial", self.clone().run_trial(peer)));
        }
        if path.rule.wants_probes() != path.probes.is_some() {
            let start = || self.spawn_guarded("path probes", self.clone().run_probes(peer));
            path.probes = path.rule.wants_probes().then(start);
        }
        if path.rule.standby() != path.standby.as_ref().map(|(since, _)| *since) {
            path.standby = path.rule.standby().map(|since| {
                let route = self.direct_route();
                self.dial_ahead(peer, &route);
                (since, route)
            });
        }
    }

    fn evidence(&self, peer: NodeId, relay: Option<NodeId>) -> Evidence {
        let state = self.state(peer);
        Evidence {
            last_reply: state.last_reply,
            is_disconnected: state.is_disconnected,
            awake_since: self.pauses().awake_since(),
            silence_limit: state.silence_limit(),
            is_relay_excluded: relay.is_some_and(|relay| {
                self.state(relay).needs_detour() || !self.may_relay(self.own(), relay, peer)
            }),
            is_relay_cut_off: relay.is_some_and(|relay| {
                let state = self.state(relay);
                !state.replies_directly(state.silence_limit())
                    || self.silences().reports(relay, peer)
            }),
        }
    }

    /// Logs once for each fault that a third node reaches both ends, but does not relay.
    fn explain_no_detour(&self, peer: NodeId, path: &mut Path, evidence: &Evidence) {
        let Some(why) = path.rule.no_detour() else {
            path.is_explained = false;
            return;
        };
        // Until the other nodes suspect a dead peer, they seem to reach it.
        let silence = evidence.last_reply.unwrap_or(self.inner.host.started).elapsed();
        if path.is_explained || silence < 4 * evidence.silence_limit {
            return;
        }
        let reason = match why {
            NoDetour::Forbidden => self.why_forbidden(peer),
            NoDetour::Full => "the possible relays are full".into(),
            NoDetour::Searching | NoDetour::Off | NoDetour::NoRelay => return,
        };
        path.is_explained = true;
        tracing::warn!(%peer, reason, "a broken link has no detour");
        self.inner
            .host
            .record_event(EventKind::Health, format!("there is no detour to {peer}: {reason}"));
    }

    fn begin_detour(&self, peer: NodeId, path: &mut Path, relay: NodeId, route: Route) {
        path.rule.on_tunnel_found(Instant::now(), relay);
        self.switch(peer, path, route).closed.cancel();
        tracing::warn!(%peer, %relay, "the link to a peer is broken: a relay carries its traffic");
        self.record_switch(format!("the link to {peer} is broken; {relay} carries its traffic"));
    }

    fn end_detour(&self, peer: NodeId, path: &mut Path, cause: Return) {
        let route = path.standby.take().map_or_else(|| self.direct_route(), |(_, route)| route);
        let tunnel = self.switch(peer, path, route);
        if cause != Return::Healed {
            tunnel.closed.cancel();
        }
        let reason = match cause {
            Return::Healed => "the direct link works again",
            Return::TunnelFailed => "its tunnel has failed, or the relay has closed it",
            Return::RelayExcluded => "its relay may no longer carry it",
        };
        tracing::info!(%peer, reason, "a detour has ended");
        self.record_switch(format!("the detour to {peer} has ended: {reason}"));
    }

    /// Moves all lanes to a new route, and returns the old one.
    fn switch(&self, peer: NodeId, path: &mut Path, route: Route) -> Route {
        self.on_new_path(peer, route.relay.is_some());
        let old = std::mem::replace(&mut path.route, route);
        old.retired.cancel();
        (path.channel, path.direct_address) = (None, None);
        self.renew_forwarding(peer);
        for lane in USUAL_LANES {
            drop(self.open_lane(peer, lane));
        }
        self.open_channel(peer, path);
        old
    }

    /// Starts the connections that a switch to `route` needs: the usual lanes, and the channel.
    fn dial_ahead(&self, peer: NodeId, route: &Route) {
        let Some(address) = self.address_of(peer) else { return };
        for _ in 0..=USUAL_LANES.len() {
            route.add_spare(&self.inner.host.tasks, &address);
        }
    }

    /// Connects the channel before its first call, whose timeout may not allow for the handshakes of a tunnel.
    fn open_channel(&self, peer: NodeId, path: &mut Path) {
        let Ok(channel) = self.channel_on(peer, path) else { return };
        self.inner.host.tasks.spawn("channel opening", async move {
            drop(client(channel).identify(IdentifyRequest {}).await);
        });
    }

    fn record_switch(&self, event: String) {
        self.inner.host.metrics.traffic.path_switches.inc();
        self.inner.host.record_event(EventKind::Health, event);
    }

    /// Runs a task until the guard is dropped.
    fn spawn_guarded(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> DropGuard {
        let (stop, task) = (CancellationToken::new(), Box::pin(task));
        let guard = stop.clone().drop_guard();
        self.inner.host.tasks.spawn(name, async move {
            stop.run_until_cancelled(task).await;
        });
        guard
    }
}
