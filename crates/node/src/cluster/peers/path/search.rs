//! Races tunnels against the direct path.
//!
//! A tunnel wins only if the peer answers through it, and still does not answer directly. A peer that is paused,
//! restarting or overloaded is late on both paths, and the direct one needs fewer steps.
//!
//! A flapping link returns before the handshakes of a tunnel end. So a short silence is followed by a *trial*: the same
//! race, repeated on two connections that stay open.

use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use latitude_types::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::probe::Probe;
use super::relays::Candidate;
use super::route::Route;
use super::rule::{NoDetour, QUIET_AFTER, Search};
use crate::cluster::peers::link::Lane;
use crate::cluster::peers::ping::Padded;
use crate::cluster::peers::{Peers, TunnelRefusal};

/// The number of relays that are tried at once.
const RACERS: usize = 2;
/// The direct path may answer this much later than a tunnel, and still wins.
const GRACE: Duration = Duration::from_millis(200);
/// The same for padded probes, whose duration also depends on the bandwidth.
const PADDED_GRACE: Duration = Duration::from_secs(1);
/// The pause after a failed direct attempt. The peer may be starting.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The result of a search.
pub(super) enum Found {
    Tunnel(NodeId, Route),
    Direct,
    /// A new direct connection works, but the open ones do not: a short fault has left them waiting for TCP's backoff.
    StaleConnections,
    Nothing(NoDetour),
}

impl Peers {
    pub(super) async fn search(&self, peer: NodeId, search: Search) -> Found {
        // Unlike the other lanes, this one waits for no disk at either end.
        let open_lane = search.is_urgent.then(|| self.open_lane(peer, Lane::Commands));
        tokio::select! {
            biased;
            _ = Box::pin(self.direct_answer(peer, search)) => {}
            found = Box::pin(self.race_relays(peer, search)) => if let Some(found) = found {
                return found;
            },
        }
        match open_lane {
            Some(reply) if !search.is_padded => match within(QUIET_AFTER, reply).await {
                Some(_) => Found::Direct,
                None => Found::StaleConnections,
            },
            _ => Found::Direct,
        }
    }

    /// Pings the direct path until a tunnel overtakes it, and returns that tunnel. `None` if a connection fails.
    pub(super) async fn trial(&self, peer: NodeId) -> Option<(NodeId, Route)> {
        let search = Search { began: Instant::now(), is_padded: false, is_urgent: true };
        let direct = Box::pin(self.direct_answer(peer, search));
        let (mut direct, (relay, route, mut tunnel)) =
            match select(direct, Box::pin(self.first_tunnel(peer, search))).await {
                Either::Left((direct, opening)) => (direct, opening.await.ok()?),
                Either::Right((opened, direct)) => {
                    let (relay, route, mut tunnel) = opened.ok()?;
                    match self.unless_overtaken(direct, &mut tunnel).await.ok()? {
                        Some(direct) => (direct, (relay, route, tunnel)),
                        None => return Some((relay, route)),
                    }
                }
            };
        loop {
            let ping = Box::pin(direct.repeat(self.probe_frame(None)));
            match self.unless_overtaken(ping, &mut tunnel).await.ok()? {
                Some(reply) => reply.ok()?,
                None => return Some((relay, route)),
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Waits for a direct answer, unless a much later ping through the tunnel is answered first.
    async fn unless_overtaken<T>(
        &self,
        mut direct: impl Future<Output = T> + Unpin,
        tunnel: &mut Probe,
    ) -> Result<Option<T>, Status> {
        if let Some(answer) = within(QUIET_AFTER, &mut direct).await {
            return Ok(Some(answer));
        }
        let ping = Box::pin(tunnel.repeat(self.probe_frame(None)));
        match select(direct, ping).await {
            Either::Left((answer, ping)) => ping.await.map(|()| Some(answer)),
            Either::Right((reply, direct)) => {
                reply?;
                Ok(within(GRACE, direct).await)
            }
        }
    }

    async fn direct_answer(&self, peer: NodeId, search: Search) -> Probe {
        let padded = search.is_padded.then_some(Padded::Direct);
        loop {
            if let Ok(probe) = self.probe(&self.inner.host.net, peer, padded).await {
                return probe;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// `None` if a tunnel has answered, but so has a fresh direct attempt.
    async fn race_relays(&self, peer: NodeId, search: Search) -> Option<Found> {
        let (relay, route, _) = match self.first_tunnel(peer, search).await {
            Ok(winner) => winner,
            Err(why) => return Some(Found::Nothing(why)),
        };
        let grace = if search.is_padded { PADDED_GRACE } else { GRACE };
        let answer = within(grace, Box::pin(self.direct_answer(peer, search))).await;
        answer.is_none().then_some(Found::Tunnel(relay, route))
    }

    /// Tries each candidate once, until the peer answers through one of them.
    async fn first_tunnel(
        &self,
        peer: NodeId,
        search: Search,
    ) -> Result<(NodeId, Route, Probe), NoDetour> {
        let (mut attempts, mut why) = (FuturesUnordered::new(), NoDetour::NoRelay);
        let (mut tried, mut racing) = (Vec::new(), Vec::<Candidate>::new());
        loop {
            // The candidates change meanwhile: a dead peer soon has none, and a relay that is cut off frees its place.
            let candidates = self.candidates(peer).unwrap_or_default();
            racing.retain(|racer| candidates.iter().any(|relay| relay.node == racer.node));
            while racing.len() < RACERS {
                let untried = candidates.iter().filter(|relay| !tried.contains(&relay.node));
                let next = untried
                    .min_by_key(|relay| racing.iter().any(|racer| racer.region == relay.region));
                let Some(relay) = next else { break };
                tried.push(relay.node);
                racing.push(relay.clone());
                attempts.push(self.try_relay(relay.clone(), peer, search));
            }
            match timeout(RETRY_AFTER, attempts.next()).await {
                Ok(Some((relay, Ok((route, probe))))) => return Ok((relay, route, probe)),
                Ok(Some((relay, Err(refusal)))) => {
                    racing.retain(|racer| racer.node != relay);
                    why = why.max(refusal);
                }
                Ok(None) => return Err(why),
                Err(_) => {}
            }
        }
    }

    async fn try_relay(
        &self,
        relay: Candidate,
        peer: NodeId,
        search: Search,
    ) -> (NodeId, Result<(Route, Probe), NoDetour>) {
        let net = self.tunnel_net(relay.node, peer);
        let route = Route::new(Some(relay.node), &net);
        // With TLS, the handshakes take three round trips to the relay and two from there. The lanes cannot afford
        // them after those of the probe.
        if (search.is_urgent || search.is_padded) && relay.region != self.inner.host.config.region {
            self.dial_ahead(peer, &route);
        }
        let probe = self.probe(&net, peer, search.is_padded.then_some(Padded::Tunnelled));
        let result = match timeout(self.open_timeout(&route), probe).await {
            Ok(Ok(probe)) => Ok((route, probe)),
            Ok(Err(status)) => {
                tracing::debug!(%peer, relay = %relay.node, %status, "no tunnel");
                Err(match TunnelRefusal::find(&status) {
                    Some(TunnelRefusal::Full) => NoDetour::Full,
                    Some(TunnelRefusal::Forbidden) => NoDetour::Forbidden,
                    _ => NoDetour::NoRelay,
                })
            }
            Err(_) => Err(NoDetour::NoRelay),
        };
        (relay.node, result)
    }
}

/// The answer, if it arrives within `limit`. If this process was paused meanwhile, the answer may be waiting in a socket,
/// so the time starts again.
async fn within<T>(limit: Duration, mut answer: impl Future<Output = T> + Unpin) -> Option<T> {
    loop {
        let began = Instant::now();
        let arrived = timeout(limit, &mut answer).await.ok();
        if arrived.is_some() || began.elapsed() < limit * 3 / 2 {
            return arrived;
        }
    }
}
