//! Chooses the replica for the next attempt: the leader, or the nearest one that has not been tried.

use std::time::Duration;

use latitude_types::{Level, NodeId};

use super::{Next, Run};
use crate::api::client::Inner;
use crate::net::routes::Route;

/// The assumed round-trip times before a measurement: within the client's region, and to other regions.
const NEAR: Duration = Duration::from_millis(1);
const FAR: Duration = Duration::from_millis(100);

/// The distance to a node. Nearer nodes compare less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Distance {
    /// Recently unresponsive or unreachable.
    pub(crate) suspect: bool,
    /// Silent since it lost to a hedge. It matters only for reads that any replica can serve.
    pub(crate) lagging: bool,
    /// Outside the client's region.
    pub(crate) elsewhere: bool,
    /// Measured or assumed.
    pub(crate) round_trip: Duration,
}

impl Run<'_> {
    /// This attempt's share of the remaining time. `None` if no other replica could serve the operation.
    pub(super) fn share(&self, route: &Route, node: NodeId, left: Duration) -> Option<Duration> {
        let others = self.untried(route).filter(|other| *other != node).count() as u32;
        // A replica without room keeps a share, because it may have room again.
        let others = others + u32::from(self.no_room.is_some());
        (others > 0 && !self.wants_leader(route)).then(|| left / (others + 1))
    }

    /// The replicas that were not tried in this round.
    pub(super) fn untried<'a>(&'a self, route: &'a Route) -> impl Iterator<Item = NodeId> + 'a {
        // A leader that is not among the cached replicas is newer than that list.
        let leader = route.leader.filter(|leader| !route.replicas.contains(leader));
        let candidates = leader.into_iter().chain(route.replicas.iter().copied());
        candidates.filter(|node| !self.tried.contains(node))
    }

    /// Whether only the leader can serve the operation.
    pub(super) fn wants_leader(&self, route: &Route) -> bool {
        let level = self.call.keyspace.options().level.or(route.default_level);
        match level {
            None | Some(Level::Strict) => self.moment().is_none(),
            Some(level) => self.call.conditional || self.call.write && level.writes_through_log(),
        }
    }

    /// Chooses the node for the next attempt.
    pub(super) fn choose(&mut self, route: &Route) -> Next {
        if let Some(node) = self.choose_relay(route) {
            self.next = None;
            return Next { node, forward: false };
        }
        if let Some(next) = self.next.take() {
            return next;
        }
        if self.untried(route).next().is_none() {
            self.tried.clear();
        }
        // The preferred leader, if no leader is known. An operation that may fall back starts at the nearest replica
        // instead: there may be no quorum, and the preferred leader may be unreachable.
        let preferred = route.replicas.first().copied().filter(|_| !self.may_fall_back);
        let leader = route.leader.or(preferred);
        let leader = leader.filter(|_| self.wants_leader(route));
        let favourite = leader.or_else(|| self.moment()?.node());
        // The common case, and cheaper than comparing distances.
        if let Some(node) = leader.filter(|node| !self.tried.contains(node))
            && !self.client.distance(node).suspect
        {
            return Next { node, forward: false };
        }
        let nearest = self.untried(route).min_by_key(|node| {
            let distance = self.rank(*node);
            (distance.suspect, favourite != Some(*node), distance)
        });
        let node = nearest.expect("a route has replicas");
        let forward =
            leader.is_some_and(|leader| leader != node && self.client.is_shadowed(leader));
        Next { node, forward }
    }

    /// The distance of a node for this operation. A hedge does not move writes to another node.
    pub(super) fn rank(&self, node: NodeId) -> Distance {
        let distance = self.client.distance(node);
        Distance { lagging: distance.lagging && !self.call.write, ..distance }
    }
}

impl Inner {
    pub(crate) fn distance(&self, node: NodeId) -> Distance {
        let routes = self.routes.lock();
        let Some(place) = routes.place(node) else {
            return Distance { suspect: true, lagging: false, elsewhere: true, round_trip: FAR };
        };
        let elsewhere = place.region != self.region;
        let link = self.link_if_started(&place.address);
        let measured = link.as_ref().and_then(|link| link.round_trip());
        Distance {
            lagging: link.as_ref().is_some_and(|link| link.is_lagging()),
            suspect: link.is_some_and(|link| {
                link.is_suspect() || link.node().is_some_and(|found| found != node)
            }),
            elsewhere,
            round_trip: measured.unwrap_or(if elsewhere { FAR } else { NEAR }),
        }
    }
}
