//! The route cache: the ranges of each keyspace, their leaders, and the addresses of nodes. Any entry may be
//! stale. A node that receives a misrouted command replies with a redirect.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Epoch, KeyspaceId, Level, NodeId, RangeId, Result};
use tokio::time::Instant;

/// The age at which the routes of a keyspace are refreshed.
const REFRESH_EVERY: Duration = Duration::from_secs(30);
/// How long operations go to their leaders after a relay was overdue. It may be stuck.
const RELAY_PAUSE: Duration = Duration::from_secs(5);

/// Selects the range that an operation is sent to.
#[derive(Debug, Clone)]
pub(crate) enum Target {
    /// The range that holds this key (or, for a scan, this lower bound, which may be empty).
    At(Bytes),
    /// The range that holds the keys just below `end`, or the last range if `end` is `None`. A reverse scan
    /// stops at `start`, so ranges below it need no lookup.
    Below {
        /// The scan's lower bound.
        start: Bytes,
        /// The scan's upper bound, excluded.
        end: Option<Bytes>,
    },
}

/// The cached location of one range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) keyspace: KeyspaceId,
    /// The keyspace's default level, if the node reported one.
    pub(crate) default_level: Option<Level>,
    pub(crate) range: RangeId,
    pub(crate) epoch: Epoch,
    pub(crate) start: Bytes,
    pub(crate) end: Option<Bytes>,
    /// The preferred leader first. Never empty.
    pub(crate) replicas: Vec<NodeId>,
    pub(crate) leader: Option<NodeId>,
    /// The voters, if they are far apart.
    pub(crate) relays: Vec<NodeId>,
}

impl Route {
    /// A route to `node` for all keys of an unknown keyspace.
    pub(crate) fn placeholder(node: NodeId) -> Self {
        // In a command, an id of 0 means that it is unknown.
        Self {
            keyspace: KeyspaceId(0),
            default_level: None,
            range: RangeId(0),
            epoch: Epoch(0),
            start: Bytes::new(),
            end: None,
            replicas: vec![node],
            leader: None,
            relays: Vec::new(),
        }
    }

    /// The keyspace, unless the route is a placeholder for a keyspace that does not exist yet.
    pub(crate) fn known_keyspace(&self) -> Option<KeyspaceId> {
        Some(self.keyspace).filter(|id| id.0 != 0)
    }

    fn covers(&self, target: &Target) -> bool {
        match target {
            Target::At(key) => self.start <= *key && self.end.as_ref().is_none_or(|end| key < end),
            Target::Below { end: None, .. } => self.end.is_none(),
            Target::Below { end: Some(bound), .. } => {
                self.start < *bound && self.end.as_ref().is_none_or(|end| bound <= end)
            }
        }
    }

    /// Whether they share a key.
    fn overlaps(&self, other: &Self) -> bool {
        let below = |a: &Self, b: &Self| a.end.as_ref().is_some_and(|end| *end <= b.start);
        !below(self, other) && !below(other, self)
    }
}

/// The address and region of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) address: String,
    pub(crate) region: String,
}

/// The cache.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    keyspaces: BTreeMap<String, Ranges>,
    nodes: BTreeMap<NodeId, Place>,
    /// The highest directory version of any list of nodes.
    nodes_version: u64,
    /// A node that has replied quickly. Its region counts for a client that names none.
    pub(crate) neighbour: Option<NodeId>,
    relays_paused_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct Ranges {
    id: KeyspaceId,
    /// The directory version of the newest reply.
    version: u64,
    /// The time of the last reply or background refresh.
    refreshed_at: Option<Instant>,
    /// Disjoint ranges by start key. The cache may have gaps.
    by_start: BTreeMap<Bytes, Arc<Route>>,
}

impl Ranges {
    /// The known ranges that share a key with `route`.
    fn overlapping(&self, route: &Route) -> Vec<Arc<Route>> {
        let up_to_end = match &route.end {
            Some(end) => Bound::Excluded(end),
            None => Bound::Unbounded,
        };
        // The ranges are disjoint, so going down from the end we can stop at the first that does not overlap.
        let below_end = self.by_start.range::<Bytes, _>((Bound::Unbounded, up_to_end)).rev();
        below_end
            .map(|(_, known)| known)
            .take_while(|known| known.overlaps(route))
            .cloned()
            .collect()
    }
}

impl Routes {
    /// The range the target is in, if known.
    pub(crate) fn find(&self, keyspace: &str, target: &Target) -> Option<Arc<Route>> {
        let ranges = &self.keyspaces.get(keyspace)?.by_start;
        let candidate = match target {
            Target::At(key) => {
                ranges.range::<Bytes, _>((Bound::Unbounded, Bound::Included(key))).next_back()
            }
            Target::Below { end: Some(end), .. } => {
                ranges.range::<Bytes, _>((Bound::Unbounded, Bound::Excluded(end))).next_back()
            }
            Target::Below { end: None, .. } => ranges.last_key_value(),
        };
        candidate.map(|(_, route)| route).filter(|route| route.covers(target)).cloned()
    }

    /// Whether any range of the keyspace is known.
    pub(crate) fn knows(&self, keyspace: &str) -> bool {
        self.keyspaces.get(keyspace).is_some_and(|ranges| !ranges.by_start.is_empty())
    }

    /// Whether the routes of a keyspace need a background refresh. Replicas may have moved nearer, which no
    /// error would reveal. Returns true to only one caller per interval.
    pub(crate) fn is_due(&mut self, keyspace: &str) -> bool {
        let Some(ranges) = self.keyspaces.get_mut(keyspace) else { return false };
        let now = Instant::now();
        let is_old = |refreshed_at: Instant| now.duration_since(refreshed_at) >= REFRESH_EVERY;
        let is_due = !ranges.by_start.is_empty() && ranges.refreshed_at.is_some_and(is_old);
        if is_due {
            ranges.refreshed_at = Some(now);
        }
        is_due
    }

    /// Stores the reply to a background refresh, unless it is older than the cache.
    pub(crate) fn refresh(&mut self, keyspace: &str, reply: v1::LocateReply) -> Result<()> {
        let is_older = |known: &Ranges| reply.version < known.version;
        match self.keyspaces.get(keyspace).is_some_and(is_older) {
            true => Ok(()),
            false => self.learn(keyspace, reply),
        }
    }

    /// Stores a reply. Its ranges replace the cached ones that they overlap, unless the cache has the same
    /// range at a higher epoch, which means that the replying node lags.
    pub(crate) fn learn(&mut self, keyspace: &str, reply: v1::LocateReply) -> Result<()> {
        let id = KeyspaceId(reply.keyspace_id);
        let default_level = Option::<Level>::from_wire(reply.default_level)?;
        self.learn_nodes(reply.nodes, reply.version);
        let ranges = self.keyspaces.entry(keyspace.to_string()).or_default();
        if ranges.id != id {
            *ranges = Ranges { id, ..Ranges::default() };
        }
        ranges.version = ranges.version.max(reply.version);
        ranges.refreshed_at = Some(Instant::now());
        for range in reply.ranges.into_iter().filter(|range| !range.nodes.is_empty()) {
            let mut route = Route {
                keyspace: id,
                default_level,
                range: RangeId(range.range_id),
                epoch: Epoch(range.epoch),
                start: range.start,
                end: range.end,
                replicas: range.nodes.into_iter().map(NodeId).collect(),
                relays: range.relays.into_iter().map(NodeId).collect(),
                leader: Some(NodeId(range.leader)).filter(|node| node.0 != 0),
            };
            // After a recovery, a range can still list lost nodes, which have no address.
            let has_address = |node: &NodeId| self.nodes.contains_key(node);
            if route.replicas.iter().any(has_address) {
                route.replicas.retain(has_address);
                route.leader = route.leader.filter(has_address);
            }
            let replaced = ranges.overlapping(&route);
            let newer = |known: &Route| known.range == route.range && known.epoch > route.epoch;
            if replaced.iter().any(|known| newer(known)) {
                continue;
            }
            if route.leader.is_none() {
                // The replying node has no replica of the range. The cached leader is usually still right.
                let same = replaced.iter().find(|known| known.range == route.range);
                let leader = same.and_then(|known| known.leader);
                route.leader = leader.filter(|leader| route.replicas.contains(leader));
            }
            for known in replaced {
                ranges.by_start.remove(&known.start);
            }
            ranges.by_start.insert(route.start.clone(), Arc::new(route));
        }
        Ok(())
    }

    /// Stores the nodes of a reply. Unless the reply is old, it also evicts all other nodes and their ranges.
    ///
    /// An old reply still adds nodes, because the version can fall in a recovery of the cluster.
    pub(crate) fn learn_nodes(&mut self, nodes: Vec<v1::NodeLocation>, version: u64) {
        let place = |node: v1::NodeLocation| {
            (NodeId(node.node), Place { address: node.address, region: node.region })
        };
        let listed: BTreeMap<_, _> = nodes.into_iter().map(place).collect();
        if version == 0 || version < self.nodes_version || listed.is_empty() {
            self.nodes.extend(listed);
            return;
        }
        for removed in self.nodes.keys().filter(|node| !listed.contains_key(node)) {
            for ranges in self.keyspaces.values_mut() {
                ranges.by_start.retain(|_, route| !route.replicas.contains(removed));
            }
        }
        (self.nodes, self.nodes_version) = (listed, version);
    }

    /// Records that the client uses a keyspace.
    pub(crate) fn add_keyspace(&mut self, keyspace: &str) {
        if !self.keyspaces.contains_key(keyspace) {
            self.keyspaces.insert(keyspace.to_string(), Ranges::default());
        }
    }

    /// A keyspace that the client can probably look up. Even turns select those that it has used. Odd turns select
    /// `default`, which always exists but may be forbidden.
    pub(crate) fn keyspace_in_turn(&self, turn: usize) -> String {
        let used = self.keyspaces.keys().nth(turn / 2 % self.keyspaces.len().max(1));
        used.filter(|_| turn.is_multiple_of(2)).map_or("default", String::as_str).to_string()
    }

    /// Sets the cached leader of a range, or clears it with `None`.
    pub(crate) fn set_leader(&mut self, keyspace: &str, route: &Route, leader: Option<NodeId>) {
        let known = self.keyspaces.get_mut(keyspace).and_then(|r| r.by_start.get_mut(&route.start));
        if let Some(known) = known.filter(|known| known.range == route.range) {
            Arc::make_mut(known).leader = leader;
        }
    }

    /// Evicts a range, so that the next operation locates it again.
    pub(crate) fn forget_range(&mut self, keyspace: &str, route: &Route) {
        if let Some(ranges) = self.keyspaces.get_mut(keyspace)
            && ranges.by_start.get(&route.start).is_some_and(|known| known.range == route.range)
        {
            ranges.by_start.remove(&route.start);
        }
    }

    /// Evicts all ranges of a keyspace.
    pub(crate) fn forget_keyspace(&mut self, keyspace: &str) {
        self.keyspaces.remove(keyspace);
    }

    /// The relays of a route in the client's region, unless the leader is probably there too.
    pub(crate) fn nearby_relays(&self, route: &Route, region: &str) -> Vec<NodeId> {
        let region_of = |node: NodeId| self.place(node).map(|place| place.region.as_str());
        let home =
            if region.is_empty() { self.neighbour.and_then(region_of) } else { Some(region) };
        let is_paused = self.relays_paused_at.is_some_and(|at| at.elapsed() < RELAY_PAUSE);
        let leader = route.leader.unwrap_or(route.replicas[0]);
        if home.is_none() || is_paused || region_of(leader) == home {
            return Vec::new();
        }
        route.relays.iter().copied().filter(|node| region_of(*node) == home).collect()
    }

    /// Uses no relay for [`RELAY_PAUSE`].
    pub(crate) fn pause_relays(&mut self) {
        self.relays_paused_at = Some(Instant::now());
    }

    /// The address and region of a node.
    pub(crate) fn place(&self, node: NodeId) -> Option<&Place> {
        self.nodes.get(&node)
    }

    /// The addresses and regions of all known nodes.
    pub(crate) fn places(&self) -> impl Iterator<Item = &Place> {
        self.nodes.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(
        id: u64,
        epoch: u32,
        start: &'static str,
        end: Option<&'static str>,
    ) -> v1::RangeLocation {
        v1::RangeLocation {
            range_id: id,
            epoch,
            start: start.into(),
            end: end.map(Into::into),
            nodes: vec![1, 2, 3],
            leader: 1,
            relays: Vec::new(),
        }
    }

    fn reply(keyspace_id: u32, ranges: Vec<v1::RangeLocation>) -> v1::LocateReply {
        v1::LocateReply { keyspace_id, ranges, ..v1::LocateReply::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_relay_is_a_voter_in_the_region_of_a_client_that_is_away_from_the_leader() {
        let nodes = (1..).zip(["us", "eu", "ap"]).map(|(node, region)| v1::NodeLocation {
            node,
            region: region.into(),
            ..v1::NodeLocation::default()
        });
        let ranges = vec![v1::RangeLocation { relays: vec![1, 2], ..range(1, 1, "", None) }];
        let mut routes = Routes::default();
        routes.learn("k", v1::LocateReply { nodes: nodes.collect(), ..reply(16, ranges) }).unwrap();
        let route = routes.find("k", &at("a")).unwrap();
        let counts =
            ["us", "eu", "ap", ""].map(|region| routes.nearby_relays(&route, region).len());
        assert_eq!(counts, [0, 1, 0, 0]);
        routes.neighbour = Some(NodeId(2));
        routes.pause_relays();
        assert!(routes.nearby_relays(&route, "eu").is_empty());
        tokio::time::advance(RELAY_PAUSE).await;
        assert_eq!(routes.nearby_relays(&route, ""), [NodeId(2)]);
    }

    fn at(key: &'static str) -> Target {
        Target::At(key.into())
    }

    fn id(routes: &Routes, target: &Target) -> Option<u64> {
        routes.find("k", target).map(|route| route.range.0)
    }

    #[test]
    fn a_key_is_found_in_the_range_that_covers_it_and_a_gap_holds_nothing() {
        let mut routes = Routes::default();
        let ranges = vec![range(1, 1, "", Some("f")), range(3, 1, "p", None)];
        routes.learn("k", reply(16, ranges)).unwrap();
        assert_eq!(id(&routes, &at("")), Some(1));
        assert_eq!(id(&routes, &at("eee")), Some(1));
        assert_eq!(id(&routes, &at("f")), None);
        assert_eq!(id(&routes, &at("zebra")), Some(3));
    }

    #[test]
    fn a_reverse_scan_finds_the_range_just_below_its_end() {
        let mut routes = Routes::default();
        let ranges = vec![range(1, 1, "", Some("f")), range(2, 1, "f", None)];
        routes.learn("k", reply(16, ranges)).unwrap();
        let below = |end: Option<&'static str>| Target::Below {
            start: "".into(),
            end: end.map(Into::into),
        };
        assert_eq!(id(&routes, &below(Some("f"))), Some(1));
        assert_eq!(id(&routes, &below(Some("fa"))), Some(2));
        assert_eq!(id(&routes, &below(None)), Some(2));
    }

    #[test]
    fn a_split_replaces_the_range_it_split_and_an_answer_of_before_it_is_ignored() {
        let mut routes = Routes::default();
        let before = reply(16, vec![range(1, 1, "", None)]);
        routes.learn("k", before.clone()).unwrap();
        let after = vec![range(1, 2, "", Some("m")), range(2, 2, "m", None)];
        routes.learn("k", reply(16, after)).unwrap();
        assert_eq!(id(&routes, &at("z")), Some(2));
        routes.learn("k", before).unwrap();
        assert_eq!(id(&routes, &at("z")), Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn old_routes_are_refreshed_and_an_older_reply_is_ignored() {
        let mut routes = Routes::default();
        let at_version = |version, nodes: Vec<u32>, leader| {
            let range = v1::RangeLocation { nodes, leader, ..range(1, 1, "", None) };
            v1::LocateReply { version, ..reply(16, vec![range]) }
        };
        routes.learn("k", at_version(7, vec![1, 2, 3], 2)).unwrap();
        assert!(!routes.is_due("k"));
        tokio::time::advance(REFRESH_EVERY).await;
        assert!(routes.is_due("k") && !routes.is_due("k"), "only one caller refreshes");
        routes.refresh("k", at_version(6, vec![9], 9)).unwrap();
        let known = |routes: &Routes| routes.find("k", &at("a")).unwrap();
        assert_eq!(known(&routes).replicas.len(), 3);
        routes.refresh("k", at_version(8, vec![1, 2, 4], 0)).unwrap();
        assert_eq!(known(&routes).replicas, [NodeId(1), NodeId(2), NodeId(4)]);
        assert_eq!(known(&routes).leader, Some(NodeId(2)), "the leader is still a replica");
    }

    #[test]
    fn a_replica_without_an_address_is_left_out() {
        let mut located = reply(16, vec![range(1, 1, "", None)]);
        located.nodes.resize_with(1, Default::default);
        located.nodes[0].node = 3;
        let mut routes = Routes::default();
        routes.learn("k", located).unwrap();
        let route = routes.find("k", &at("a")).unwrap();
        assert_eq!((&route.replicas[..], route.leader), (&[NodeId(3)][..], None));
    }

    #[test]
    fn only_a_current_reply_removes_a_node_and_its_ranges() {
        let nodes = |ids: [u32; 3]| {
            ids.map(|node| v1::NodeLocation { node, ..Default::default() }).to_vec()
        };
        let mut routes = Routes::default();
        routes.learn_nodes(nodes([1, 2, 3]), 7);
        routes.learn("k", reply(16, vec![range(1, 1, "", None)])).unwrap();
        for (version, is_kept) in [(0, true), (6, true), (8, false)] {
            routes.learn_nodes(nodes([2, 3, 4]), version);
            assert!(routes.place(NodeId(4)).is_some());
            assert_eq!(routes.place(NodeId(1)).is_some(), is_kept);
            assert_eq!(id(&routes, &at("a")).is_some(), is_kept);
        }
    }

    #[test]
    fn a_recreated_keyspace_keeps_no_old_routes() {
        let mut routes = Routes::default();
        let ranges = vec![range(1, 9, "", Some("m")), range(2, 9, "m", None)];
        routes.learn("k", reply(16, ranges)).unwrap();
        routes.learn("k", reply(17, vec![range(5, 1, "", Some("c"))])).unwrap();
        assert_eq!(id(&routes, &at("b")), Some(5));
        assert_eq!(id(&routes, &at("z")), None);
    }
}
