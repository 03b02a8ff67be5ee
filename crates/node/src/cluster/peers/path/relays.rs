//! Selects the nodes that may relay a link, and orders them.

use std::collections::BTreeSet;
use std::time::Duration;

use latitude_directory::Directory;
use latitude_types::NodeId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::rule::{NoDetour, QUIET_AFTER};
use crate::cluster::peers::Peers;
use crate::host::config::Detours;

/// A possible relay.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) node: NodeId,
    pub(super) region: String,
    /// The link to it has a detour, whose probes pass.
    was_just_broken: bool,
    is_in_third_region: bool,
    round_trip: Duration,
}

impl Peers {
    /// Whether the setting and the placement let `relay` carry the traffic from one node to another.
    pub(crate) fn may_relay(&self, from: NodeId, relay: NodeId, to: NodeId) -> bool {
        let (host, directory) = (&self.inner.host, self.inner.catalog.current());
        let regions = [from, relay, to].map(|node| {
            directory.node(node).filter(|_| !directory.is_gone(node)).map(|node| &*node.region)
        });
        let [Some(start), Some(middle), Some(end)] = regions else { return false };
        // A node that has just joined knows no keyspace yet. As an end of the link, it relies on the relay's check.
        let is_informed = directory.version() > 0 || relay != self.own();
        let may_cross =
            || host.net.is_encrypted() || is_informed && excluded_by(&directory, middle).is_none();
        let are_distinct = from != relay && relay != to && from != to;
        are_distinct && permits(host.config.detours, [start, middle, end], may_cross)
    }

    /// The rule that forbids the relays to `peer`, for the operator.
    pub(super) fn why_forbidden(&self, peer: NodeId) -> String {
        let (host, directory) = (&self.inner.host, self.inner.catalog.current());
        let (start, end) =
            (&*host.config.region, directory.node(peer).map_or("", |peer| &*peer.region));
        if start == end {
            return format!("the relay must be in {start}, like both ends");
        }
        let is_up_to_placement = host.config.detours == Detours::Any && !host.net.is_encrypted();
        let mut thirds = directory
            .nodes()
            .map(|node| &*node.region)
            .filter(|region| ![start, end].contains(region));
        match thirds.find_map(|region| Some((excluded_by(&directory, region)?, region))) {
            Some((keyspace, region)) if is_up_to_placement => format!(
                "keyspace {keyspace} keeps data out of {region}, where a relay could read it: enable TLS, or change \
                 that placement"
            ),
            _ => "--detours forbids it, on this node or on the relay".into(),
        }
    }

    /// The warning of `admin status` while a keyspace keeps the detours of all keyspaces out of a region.
    pub(crate) fn excluded_relays_warning(&self) -> Option<String> {
        let (host, directory) = (&self.inner.host, self.inner.catalog.current());
        let regions: BTreeSet<_> = directory.nodes().map(|node| node.region.as_str()).collect();
        if host.config.detours != Detours::Any || host.net.is_encrypted() || regions.len() < 3 {
            return None;
        }
        let describe = |region: &str| {
            Some(format!("{region} (keyspace {})", excluded_by(&directory, region)?))
        };
        let excluded: Vec<_> = regions.into_iter().filter_map(describe).collect();
        (!excluded.is_empty()).then(|| format!(
            "placements keep plaintext out of {}, so no detour between other regions passes there: enable TLS \
             to permit such detours",
            excluded.join(" and ")
        ))
    }

    /// The permitted nodes that reply directly and do not suspect `peer`, the best first. There is at least one.
    ///
    /// A tunnel dials its relay directly, so a detour to the relay need not end. Ending it would expose its own traffic
    /// to a flapping link whenever some other node dies.
    pub(super) fn candidates(&self, peer: NodeId) -> Result<Vec<Candidate>, NoDetour> {
        let config = &self.inner.host.config;
        if config.detours == Detours::Off {
            return Err(NoDetour::Off);
        }
        let (own, directory) = (self.own(), self.inner.catalog.current());
        let ends = [&config.region, &directory.node(peer).ok_or(NoDetour::NoRelay)?.region];
        let (mut candidates, mut why_none) = (Vec::new(), NoDetour::NoRelay);
        for node in directory.nodes().filter(|node| node.id != own && node.id != peer) {
            let state = self.state(node.id);
            // The same fault may have cut this node off, shortly before its own silence limit.
            if !state.replies_directly(QUIET_AFTER) || self.silences().reports(node.id, peer) {
                continue;
            }
            if !self.may_relay(own, node.id, peer) {
                why_none = NoDetour::Forbidden;
                continue;
            }
            candidates.push(Candidate {
                node: node.id,
                region: node.region.clone(),
                was_just_broken: state.is_detoured(),
                is_in_third_region: !ends.contains(&&node.region),
                round_trip: state.round_trip.unwrap_or(Duration::MAX),
            });
        }
        if candidates.is_empty() { Err(why_none) } else { Ok(ranked(&candidates, own, peer)) }
    }
}

fn permits(
    setting: Detours,
    [start, middle, end]: [&str; 3],
    may_cross: impl FnOnce() -> bool,
) -> bool {
    match setting {
        Detours::Off => false,
        _ if middle == start || middle == end => true,
        Detours::SameRegions => false,
        // The replication of a home that survives only zones must stay in its region.
        Detours::Any => start != end && may_cross(),
    }
}

/// The name of a keyspace whose `--place` or home keeps data out of a region.
fn excluded_by<'a>(directory: &'a Directory, region: &str) -> Option<&'a str> {
    let keyspace = directory.keyspaces().find(|keyspace| {
        let mut placed = keyspace.place.iter().chain(&keyspace.learners);
        let mut homes = directory.homes(keyspace.id).iter();
        !keyspace.place.is_empty() && placed.all(|replicas| replicas.region != region)
            || homes.any(|home| !home.survives_region && home.region != region)
    })?;
    Some(&keyspace.name)
}

/// Puts the regions of the two ends first, and then the nearest. Within a region, each link has an order of its own, so
/// that the links between two regions do not all fill the same relay. A link that was just broken may flap, so its end
/// comes last.
fn ranked(candidates: &[Candidate], own: NodeId, peer: NodeId) -> Vec<Candidate> {
    let link = (u64::from(own.min(peer).0) << 32) | u64::from(own.max(peer).0);
    let mut ranked = candidates.to_vec();
    ranked.sort_by_cached_key(|candidate| {
        let neighbours = candidates.iter().filter(|other| other.region == candidate.region);
        let distance = neighbours.map(|other| other.round_trip).min();
        let lot = xxh3_64_with_seed(&candidate.node.0.to_be_bytes(), link);
        (candidate.was_just_broken, candidate.is_in_third_region, distance, lot)
    });
    ranked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_region_relays_only_between_two_others_and_only_if_data_may_cross_it() {
        for (regions, may_cross, expected) in [
            (["eu", "eu", "eu"], false, [true, true, false]),
            (["eu", "eu", "us"], false, [true, true, false]),
            (["eu", "us", "us"], false, [true, true, false]),
            (["eu", "ap", "us"], true, [true, false, false]),
            (["eu", "ap", "us"], false, [false; 3]),
            (["eu", "us", "eu"], true, [false; 3]),
        ] {
            let settings = [Detours::Any, Detours::SameRegions, Detours::Off];
            let permitted = settings.map(|setting| permits(setting, regions, || may_cross));
            assert_eq!(permitted, expected, "{regions:?}");
        }
    }

    #[test]
    fn the_regions_of_the_ends_come_first_and_links_spread_within_a_region() {
        let nodes = [(1, "sa", 90), (2, "ap", 50), (3, "ap", 51), (4, "us", 80), (5, "eu", 1)];
        let candidates = nodes.map(|(node, region, ms)| Candidate {
            node: NodeId(node),
            region: region.into(),
            was_just_broken: false,
            is_in_third_region: node <= 3,
            round_trip: Duration::from_millis(ms),
        });
        let order = |own, peer| -> Vec<u32> {
            ranked(&candidates, NodeId(own), NodeId(peer))
                .iter()
                .map(|relay| relay.node.0)
                .collect()
        };
        assert!((7..30).all(|peer| order(6, peer) == order(peer, 6)));
        let orders: BTreeSet<_> = (7..30).map(|peer| order(6, peer)).collect();
        assert_eq!(orders, BTreeSet::from([vec![5, 4, 2, 3, 1], vec![5, 4, 3, 2, 1]]));
    }

    #[test]
    fn the_end_of_a_link_that_was_just_broken_comes_last() {
        let candidates = [(1, true), (2, false)].map(|(node, was_just_broken)| Candidate {
            node: NodeId(node),
            region: node.to_string(),
            was_just_broken,
            is_in_third_region: !was_just_broken,
            round_trip: Duration::from_millis(node.into()),
        });
        assert_eq!(ranked(&candidates, NodeId(3), NodeId(4))[0].node, NodeId(2));
    }
}
