//! Moves leaders without a preference to the region from which strict requests are fastest.
//!
//! If no region is central, a keyspace's leaders gather where most of them are. A strict read of several ranges pauses
//! their writers for one round trip between the leaders, so those must be near each other.
//!
//! This is weaker than a preference: it moves no voter, and a hot node still gives leaders to other regions. The
//! thresholds for coming and for leaving differ, so that noise moves no leader back and forth.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_types::{KeyspaceId, NodeId};

use super::planner::Planner;
use super::{Cluster, Limits, Range, lead};
use crate::geography::RoundTrips;
use crate::load::Kind;

/// The gain for which a leader moves.
const ATTRACTS: Gain = Gain { time: Duration::from_millis(10), percent: 20 };
/// The gain for which a leader stays, although another node has fewer.
const RETAINS: Gain = Gain { time: Duration::from_millis(5), percent: 10 };
/// A node attracts leaders up to this share of the rate at which it is hot.
const ROOM: f64 = 0.75;
/// A leader with fewer operations per second is no burden for its node.
const IDLE: f64 = 1.0;

/// The least latency that all regions together must save, and the least share that one of them must save.
#[derive(Clone, Copy)]
struct Gain {
    time: Duration,
    percent: u32,
}

/// The region to which a leader in the region `leader` moves, or `None` if it stays. `voters` has the region of each
/// voter, and `clients` each region that may send requests.
pub fn central_region<'a>(
    round_trips: &RoundTrips,
    clients: &[&str],
    voters: &[&'a str],
    leader: &str,
) -> Option<&'a str> {
    let savings = voters.iter().filter_map(|region| {
        Some((saving(round_trips, clients, voters, (leader, *region), ATTRACTS)?, *region))
    });
    savings.max().map(|(_, region)| region)
}

/// Like [`central_region`], but without a central region the leader joins the others of its keyspace in `gathered`.
pub fn leader_region<'a>(
    round_trips: &RoundTrips,
    clients: &[&str],
    voters: &[&'a str],
    (leader, gathered): (&str, &str),
) -> Option<&'a str> {
    central_region(round_trips, clients, voters, leader).or_else(|| {
        let is_far = round_trips.between(leader, gathered)? >= ATTRACTS.time;
        let stays = central_region(round_trips, clients, voters, gathered).is_none();
        voters.iter().copied().find(|region| is_far && stays && *region == gathered)
    })
}

/// The region with the most leaders of each keyspace, among the ranges that have no preference.
pub(super) fn gathered<'a>(planner: &Planner<'a>) -> BTreeMap<KeyspaceId, &'a str> {
    let mut leaders = BTreeMap::<_, BTreeMap<_, usize>>::new();
    for range in planner.cluster.ranges.values() {
        if let Some(region) = voter_regions(planner, range).and_then(|of| of.first().copied()) {
            *leaders.entry(range.keyspace).or_default().entry(region).or_default() += 1;
        }
    }
    let most =
        |counts: BTreeMap<&'a str, usize>| counts.into_iter().max_by_key(|(_, count)| *count);
    leaders.into_iter().filter_map(|(keyspace, counts)| Some((keyspace, most(counts)?.0))).collect()
}

/// A voter in the central region that has room for the range's leader, if that is elsewhere.
pub(super) fn better_leader(planner: &Planner<'_>, range: &Range) -> Option<NodeId> {
    attracting(planner, range, range.leader()?)
}

/// The voter to which the range's leader would move from the voter `leader`.
fn attracting(planner: &Planner<'_>, range: &Range, leader: NodeId) -> Option<NodeId> {
    let cluster = planner.cluster;
    let voters = voter_regions(planner, range).filter(|_| !range.is_unmeasured)?;
    let present = cluster.nodes.get(&leader)?.region.as_str();
    let gathered = *planner.gathered.get(&range.keyspace)?;
    let region =
        leader_region(&cluster.round_trips, &planner.regions, &voters, (present, gathered))?;
    let moved = range.traffic.total(Kind::LEADER_OPS).peak();
    let has_room =
        |node| moved < IDLE || work(planner, node) + moved < ROOM * cluster.thresholds.hot;
    lead::candidates(cluster, range)
        .filter(|node| cluster.is_in(*node, region) && has_room(*node))
        .min_by_key(|node| (planner.nodes[node].leaders, *node))
}

/// Whether the leader stays on `from` for its latency, although `to` has fewer leaders.
pub(super) fn retains(planner: &Planner<'_>, range: &Range, from: NodeId, to: NodeId) -> bool {
    let cluster = planner.cluster;
    let Some(voters) = voter_regions(planner, range) else { return false };
    let are_measured =
        |from: &&str| voters.iter().all(|to| cluster.round_trips.between(from, to).is_some());
    if range.is_unmeasured && !voters.iter().all(are_measured) {
        // Reports from the time of a partition lack distances.
        return true;
    }
    if attracting(planner, range, to).is_some() {
        // The leader would move on at once, and might circle.
        return true;
    }
    let relieves = work(planner, from) >= cluster.thresholds.hot
        && range.traffic.total(Kind::LEADER_OPS).steady() >= IDLE;
    let back = (cluster.nodes[&to].region.as_str(), cluster.nodes[&from].region.as_str());
    let leaves_others = planner.gathered.get(&range.keyspace) == Some(&back.1)
        && back.0 != back.1
        && cluster.round_trips.between(back.0, back.1).is_some_and(|time| time >= RETAINS.time);
    let saves = saving(&cluster.round_trips, &planner.regions, &voters, back, RETAINS).is_some();
    !relieves && (leaves_others || saves)
}

/// Whether distance keeps the leader in its region. For explanations: it visits the whole cluster.
pub(super) fn is_central(cluster: &Cluster, range: &Range) -> bool {
    let limits = Limits::default();
    let planner = Planner::new(cluster, &limits);
    let Some(voters) = voter_regions(&planner, range) else { return false };
    voters.iter().any(|other| {
        central_region(&cluster.round_trips, &planner.regions, &voters, other) == Some(voters[0])
    })
}

/// The region of each voter, the leader first. `None` if distance has no say in the choice of this range's leader.
fn voter_regions<'a>(planner: &Planner<'a>, range: &Range) -> Option<Vec<&'a str>> {
    let cluster = planner.cluster;
    cluster.round_trips.pairs().next()?;
    let placement = cluster.placement(range);
    if placement.is_meta || placement.prefer.is_some() || placement.voters.leader_region().is_some()
    {
        return None;
    }
    let voters = range.record.current.voters.iter();
    voters.map(|voter| Some(cluster.nodes.get(&voter.node)?.region.as_str())).collect()
}

/// The operations per second of a node. Many ranges can make it hot although none of them is busy.
fn work(planner: &Planner<'_>, node: NodeId) -> f64 {
    planner.nodes[&node].heat + planner.nodes[&node].light_work
}

/// The latency that all clients together save if the leader changes its region, provided that the gain is `needed`.
fn saving(
    round_trips: &RoundTrips,
    clients: &[&str],
    voters: &[&str],
    (from, to): (&str, &str),
    needed: Gain,
) -> Option<Duration> {
    // Regions this close are one place, so any difference between them is noise.
    if round_trips.between(from, to)? < needed.time {
        return None;
    }
    let (mut sum_before, mut sum_after, mut is_noticed) = (Duration::ZERO, Duration::ZERO, false);
    for client in clients {
        let latency = |leader| round_trips.strict(client, leader, voters);
        // Skip a region whose round trips are not measured yet, such as a new one.
        let Some((before, after)) = latency(from).zip(latency(to)) else { continue };
        sum_before += before;
        sum_after += after;
        is_noticed |=
            before.saturating_sub(after) >= needed.time.max(before * needed.percent / 100);
    }
    sum_before.checked_sub(sum_after).filter(|saved| is_noticed && *saved >= needed.time)
}
