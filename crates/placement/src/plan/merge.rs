//! Decides which neighbours merge, and moves them to the same nodes first.
//!
//! Each limit is half of the one for a split, or less. So the size or the load of a pair must double before it splits again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use latitude_types::{KeyspaceId, RangeId, ReplicaId};

use super::planner::Planner;
use super::{Cluster, Limits, Plan, Range, Reason};
use crate::controller::Replicas;
use crate::load::Kind;

/// Two ranges, of which `right` begins where `left` ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Pair {
    /// The range with the lower keys.
    pub left: RangeId,
    /// Its neighbour.
    pub right: RangeId,
    /// The purpose of the bound between them.
    pub bound: Bound,
}

/// The purpose of the bound between two ranges.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Bound {
    /// An automatic split has made it.
    Automatic,
    /// An operator has requested it.
    Kept,
    /// A home begins or ends there.
    Home,
}

/// The cause of a merge. Each ignores more obstacles than the one before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Demand {
    /// The rebalancer.
    Automatic,
    /// An operator, for a whole keyspace. Load and kept bounds do not count.
    Keyspace,
    /// An operator, for this pair. Size does not count either.
    Pair,
}

/// Why a pair does not merge.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum NoMerge {
    /// The bound belongs to a home.
    Home,
    /// An operator has requested the bound.
    Kept,
    /// No move within a region can bring them to the same nodes.
    Regions,
    /// A replica is unreachable, damaged or on a leaving node.
    Unhealthy,
    /// A size or a load is not known yet.
    Unmeasured,
    /// Together they reach this limit, in bytes.
    Large(u64),
    /// With one range less, the keyspace would get a lower size limit, which one of its ranges exceeds.
    WouldSplit,
    /// Together they have this many operations per second.
    Busy(f64),
}

impl fmt::Display for NoMerge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Home => f.write_str("a home begins or ends between them"),
            Self::Kept => f.write_str(
                "their bound comes from a manual split or from the creation of the keyspace",
            ),
            Self::Regions => f.write_str("their replicas are in different regions"),
            Self::Unhealthy => {
                f.write_str("a replica is unreachable, damaged or on a node that is leaving")
            }
            Self::Unmeasured => f.write_str("their size and load are not measured yet"),
            Self::Large(limit) if *limit < 1 << 20 => {
                write!(f, "together they have at least {limit} bytes")
            }
            Self::Large(limit) => write!(f, "together they have at least {} MiB", limit >> 20),
            Self::WouldSplit => {
                f.write_str("the keyspace needs its ranges to spread over the nodes")
            }
            Self::Busy(rate) => write!(f, "together they have {rate:.0} requests a second"),
        }
    }
}

/// Judges pairs by the totals of their keyspaces.
pub struct Judge<'a> {
    cluster: &'a Cluster,
    totals: BTreeMap<KeyspaceId, Totals>,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    ranges: usize,
    /// Of all replicas.
    bytes: u64,
    largest: u64,
}

impl<'a> Judge<'a> {
    /// Sums the ranges of each keyspace.
    pub fn new(cluster: &'a Cluster) -> Self {
        let mut totals: BTreeMap<_, Totals> = BTreeMap::new();
        for range in cluster.ranges.values() {
            let of = totals.entry(range.keyspace).or_default();
            of.ranges += 1;
            of.bytes += range.bytes * range.record.current.iter().count() as u64;
            of.largest = of.largest.max(range.bytes);
        }
        Self { cluster, totals }
    }

    /// Checks that a pair may merge, once both ranges are at rest on the same nodes.
    pub fn check(&self, pair: &Pair, demand: Demand) -> Result<(), NoMerge> {
        let halves @ [left, right] = halves(self.cluster, pair);
        let rate: f64 = halves.iter().map(|range| range.traffic.total(Kind::ALL).peak()).sum();
        match pair.bound {
            Bound::Home => return Err(NoMerge::Home),
            Bound::Kept if demand == Demand::Automatic => return Err(NoMerge::Kept),
            Bound::Kept | Bound::Automatic => {}
        }
        if self.regions(left) != self.regions(right) {
            return Err(NoMerge::Regions);
        }
        if !halves.iter().all(|range| self.is_healthy(range)) {
            return Err(NoMerge::Unhealthy);
        }
        if demand == Demand::Pair {
            return Ok(());
        }
        let is_known = |range: &&Range| {
            range.is_size_known && !(range.is_unmeasured && demand == Demand::Automatic)
        };
        if !halves.iter().all(is_known) {
            return Err(NoMerge::Unmeasured);
        }
        self.check_size(left, right)?;
        match demand == Demand::Automatic && rate >= self.cluster.thresholds.hot / 2.0 {
            true => Err(NoMerge::Busy(rate)),
            false => Ok(()),
        }
    }

    fn check_size(&self, left: &Range, right: &Range) -> Result<(), NoMerge> {
        let (thresholds, totals) = (&self.cluster.thresholds, self.totals[&left.keyspace]);
        let nodes = self.cluster.nodes.values().filter(|node| !node.is_leaving).count().max(1);
        let (bytes, limit) =
            (left.bytes + right.bytes, thresholds.merge_limit(totals.bytes / nodes as u64));
        if bytes >= limit {
            return Err(NoMerge::Large(limit));
        }
        let spread = left.record.current.iter().count().max(totals.ranges - 1);
        let size_limit = thresholds.size_limit(spread, nodes);
        let is_lowered = size_limit < thresholds.size_limit(nodes, nodes);
        match is_lowered && (totals.largest > size_limit || 2 * bytes > size_limit) {
            true => Err(NoMerge::WouldSplit),
            false => Ok(()),
        }
    }

    /// The regions of the voters and of the learners, each as often as it has one.
    fn regions(&self, range: &Range) -> [Vec<Option<&'a str>>; 2] {
        let Replicas { voters, learners } = &range.record.current;
        [voters, learners].map(|role| {
            let region =
                |replica: &ReplicaId| Some(&*self.cluster.nodes.get(&replica.node)?.region);
            let mut regions: Vec<_> = role.iter().map(region).collect();
            regions.sort_unstable();
            regions
        })
    }

    fn is_healthy(&self, range: &Range) -> bool {
        let is_fit = |replica: ReplicaId| {
            let node = self.cluster.nodes.get(&replica.node);
            node.is_some_and(|node| {
                node.health.answers() && !node.is_leaving && !node.is_quarantined
            })
        };
        range.damaged.is_empty() && range.record.current.iter().all(is_fit)
    }

    /// Chooses pairs that share no range: first those that need the fewest moves, then the smallest.
    pub fn choose(mut self, pairs: impl IntoIterator<Item = Pair>, demand: Demand) -> Vec<Pair> {
        let mut pairs = Vec::from_iter(pairs);
        pairs.sort_by_cached_key(|pair| {
            let [left, right] = halves(self.cluster, pair);
            (strays(left, right).count(), left.bytes + right.bytes)
        });
        let mut taken = BTreeSet::new();
        pairs.retain(|pair| {
            let is_free = !taken.contains(&pair.left) && !taken.contains(&pair.right);
            let is_chosen = is_free && self.check(pair, demand).is_ok();
            if is_chosen {
                taken.extend([pair.left, pair.right]);
                let keyspace = self.cluster.ranges[&pair.left].keyspace;
                self.totals.entry(keyspace).or_default().ranges -= 1;
            }
            is_chosen
        });
        pairs
    }
}

fn halves<'a>(cluster: &'a Cluster, pair: &Pair) -> [&'a Range; 2] {
    [&cluster.ranges[&pair.left], &cluster.ranges[&pair.right]]
}

/// The replicas of `range` whose node has no replica of `other` in the same role, and whether each votes.
fn strays<'a>(range: &'a Range, other: &'a Range) -> impl Iterator<Item = (ReplicaId, bool)> + 'a {
    let (own, other) = (&range.record.current, &other.record.current);
    let roles = [(&own.voters, &other.voters, true), (&own.learners, &other.learners, false)];
    roles.into_iter().flat_map(|(own, other, votes)| {
        let strays =
            own.iter().filter(move |replica| other.iter().all(|of| of.node != replica.node));
        strays.map(move |replica| (*replica, votes))
    })
}

/// Keeps the later reasons from changing the ranges of [`Cluster::due_pairs`]. Returns the pairs that may change now.
pub(super) fn hold(planner: &mut Planner<'_>) -> Vec<Pair> {
    let mut free = Vec::new();
    for pair in &planner.cluster.due_pairs {
        let ids = [pair.left, pair.right];
        let is_at_rest =
            |range: &&Range| range.record.next.is_none() && range.record.leaving.is_empty();
        if ids.iter().all(|id| planner.may_improve(*id))
            && halves(planner.cluster, pair).iter().all(is_at_rest)
        {
            free.push(*pair);
        }
        ids.into_iter().for_each(|id| planner.hold(id));
    }
    free
}

/// Merges the pairs that are on the same nodes, and moves one replica of each other pair.
pub(super) fn propose(planner: &mut Planner<'_>, pairs: Vec<Pair>) {
    for pair in pairs {
        let [left, right] = halves(planner.cluster, &pair);
        if strays(left, right).next().is_none() {
            planner.merge(pair);
            continue;
        }
        let (id, smaller, larger) = match left.bytes < right.bytes {
            true => (pair.left, left, right),
            false => (pair.right, right, left),
        };
        if let Some(next) = alignment(planner, smaller, larger).filter(|_| planner.has_capacity()) {
            planner.begin(id, next, Reason::Merge, 1.0);
        }
    }
}

/// The next replicas of `moving` on its way to the nodes of `staying`.
fn alignment(planner: &Planner<'_>, moving: &Range, staying: &Range) -> Option<Replicas> {
    let (nodes, current) = (&planner.cluster.nodes, &moving.record.current);
    let moves = strays(moving, staying).flat_map(|(from, votes)| {
        let targets = strays(staying, moving).filter(move |(_, to_votes)| *to_votes == votes);
        targets.map(move |(to, _)| (from, to.node))
    });
    let within_region = moves.filter(|(from, to)| nodes[&from.node].region == nodes[to].region);
    let has_other_role = |to| current.iter().find(|replica| replica.node == to);
    let possible = within_region.filter(|(from, to)| {
        has_other_role(*to).is_some()
            || planner.can_give(from.node) && planner.can_take(*to, moving).is_ok()
    });
    // A move within a zone keeps the spread.
    let (from, to) = possible.min_by_key(|(from, to)| nodes[&from.node].zone != nodes[to].zone)?;
    let Some(other) = has_other_role(to) else {
        return Some(moving.with_moved(from, moving.new_on(to)));
    };
    let mut next = current.clone();
    for replica in next.voters.iter_mut().chain(&mut next.learners) {
        if *replica == from || *replica == other {
            *replica = if *replica == from { other } else { from };
        }
    }
    Some(next)
}

/// Plans only the merges of [`Cluster::due_pairs`] and their moves, for an operator's command.
pub fn plan_merges(cluster: &Cluster, limits: &Limits) -> Plan {
    let mut planner = Planner::new(cluster, limits);
    let pairs = hold(&mut planner);
    propose(&mut planner, pairs);
    planner.into_plan()
}

/// Simulates the merges of an operator's command, without their moves. Returns each remaining pair with its obstacle.
pub fn preview_merges(
    mut cluster: Cluster,
    mut pairs: Vec<Pair>,
    demand: Demand,
) -> Vec<(Pair, NoMerge)> {
    loop {
        let chosen = Judge::new(&cluster).choose(pairs.iter().copied(), demand);
        if chosen.is_empty() {
            let judge = Judge::new(&cluster);
            return pairs
                .into_iter()
                .filter_map(|pair| Some((pair, judge.check(&pair, demand).err()?)))
                .collect();
        }
        // The left half stands for the merged range.
        let absorbed: BTreeMap<_, _> = chosen.iter().map(|pair| (pair.right, pair.left)).collect();
        for (right, left) in &absorbed {
            let bytes = cluster.ranges.remove(right).map_or(0, |range| range.bytes);
            cluster.ranges.entry(*left).or_default().bytes += bytes;
        }
        pairs.retain(|pair| !absorbed.contains_key(&pair.right));
        pairs
            .iter_mut()
            .for_each(|pair| pair.left = *absorbed.get(&pair.left).unwrap_or(&pair.left));
    }
}
