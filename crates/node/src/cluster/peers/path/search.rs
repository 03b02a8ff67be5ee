//! Races tunnels against the direct path.
//!
//! A tunnel wins only if the peer answers through it, and still does not answer directly. A peer that is paused,
//! restarting or overloaded is late on both paths, and the direct one needs fewer steps.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::relays::Candidate;
use super::route::Route;
use super::rule::{NoDetour, QUIET_AFTER, Search};
use crate::cluster::peers::link::Lane;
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
            () = Box::pin(self.direct_answer(peer, search)) => {}
            found = Box::pin(self.race_relays(peer, search)) => if let Some(found) = found {
                return found;
            },
        }
        match open_lane {
            Some(reply) if !search.is_padded => match within(QUIET_AFTER, reply).await {
                true => Found::Direct,
                false => Found::StaleConnections,
            },
            _ => Found::Direct,
        }
    }

    async fn direct_answer(&self, peer: NodeId, search: Search) {
        while self.probe(&self.inner.host.net, peer, search.is_padded).await.is_err() {
            sleep(RETRY_AFTER).await;
        }
    }

    /// `None` if a tunnel has answered, but so has a fresh direct attempt.
    async fn race_relays(&self, peer: NodeId, search: Search) -> Option<Found> {
        let (relay, route) = match self.first_tunnel(peer, search).await {
            Ok(winner) => winner,
            Err(why) => return Some(Found::Nothing(why)),
        };
        let grace = if search.is_padded { PADDED_GRACE } else { GRACE };
        let has_answered = within(grace, Box::pin(self.direct_answer(peer, search))).await;
        (!has_answered).then_some(Found::Tunnel(relay, route))
    }

    /// Tries each candidate once, until the peer answers through one of them.
    async fn first_tunnel(
        &self,
        peer: NodeId,
        search: Search,
    ) -> Result<(NodeId, Route), NoDetour> {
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
                Ok(Some((relay, Ok(route)))) => return Ok((relay, route)),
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
    ) -> (NodeId, Result<Route, NoDetour>) {
        let net = self.tunnel_net(relay.node, peer);
        let route = Route::new(Some(relay.node), &net);
        // With TLS, the handshakes take three round trips to the relay and two from there. The lanes cannot afford
        // them after those of the probe.
        if search.is_urgent && relay.region != self.inner.host.config.region {
            self.dial_ahead(peer, &route);
        }
        let probe = self.probe(&net, peer, search.is_padded);
        let result = match timeout(self.open_timeout(&route), probe).await {
            Ok(Ok(_)) => Ok(route),
            Ok(Err(status)) => {
                tracing::debug!(%peer, relay = %relay.node, %status, "no tunnel");
                Err(match TunnelRefusal::find(&status) {
                    Some(TunnelRefusal::Unsupported) => NoDetour::Unsupported,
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

/// Whether `answer` resolves within `limit`. If this process was paused meanwhile, the answer may be waiting in a socket,
/// so the time starts again.
async fn within(limit: Duration, mut answer: impl Future + Unpin) -> bool {
    loop {
        let began = Instant::now();
        let has_answered = timeout(limit, &mut answer).await.is_ok();
        if has_answered || began.elapsed() < limit * 3 / 2 {
            return has_answered;
        }
    }
}
