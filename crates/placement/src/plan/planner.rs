//! The state of a planning round: the decisions so far, and each node's contents once they are executed.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{KeyspaceId, NodeId, RangeId, ReplicaId};

use super::slots::Slots;
use super::{
    Action, Blocked, Cluster, Health, Limits, Node, Plan, Proposal, Range, Reason, Split, central,
    heat,
};
use crate::Replicas;
use crate::load::{Kind, Thresholds};

/// A disk is nearly full above this usage, in percent.
pub(super) const DISK_FULL: u64 = 85;
/// Only a repair gives a disk a replica that would raise its usage above this, in percent.
const DISK_TARGET: u64 = 75;
/// No move may raise the usage of a disk above this at any time, in percent.
const DISK_PEAK: u64 = 95;
/// The lower limit for the mean range size. Smaller sizes are unreliable: recent writes may not be counted
/// yet, and replicas would move back and forth as the numbers change.
const MEAN_BYTES_MIN: u64 = 64 << 20;

pub(super) struct Planner<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) limits: &'a Limits,
    pub(super) nodes: BTreeMap<NodeId, NodeStats<'a>>,
    /// The regions that have nodes.
    pub(super) regions: Vec<&'a str>,
    /// The region that had the most leaders of each keyspace when the round began.
    pub(super) gathered: BTreeMap<KeyspaceId, &'a str>,
    /// The number of nodes that are not leaving.
    pub(super) staying: usize,
    bytes_mean: f64,
    /// The ranges that are changing, or are waiting for capacity to change.
    busy: BTreeSet<RangeId>,
    changes: Slots,
    /// Whether a required change is waiting for capacity.
    pub(super) has_waiting_change: bool,
    /// The ranges whose required change is blocked, but would be possible for a piece.
    pub(super) too_large: Vec<Split>,
    plan: Plan,
}

/// The contents of a node once all decisions so far are executed.
pub(super) struct NodeStats<'a> {
    pub(super) node: &'a Node,
    /// A number that identifies the region.
    pub(super) region: usize,
    /// A number that identifies the region and zone.
    pub(super) zone: usize,
    /// The weighted replica count: a nearly empty replica counts as 1, a replica of mean size as 2.
    pub(super) load: f64,
    /// The operations per second that the node handles for busy ranges.
    pub(super) heat: f64,
    /// The operations per second that it handles as the leader of all other ranges.
    pub(super) light_work: f64,
    /// The number of ranges that have this node as their preferred leader.
    pub(super) leaders: usize,
    pub(super) disk_used: u64,
    /// The further space that the moves in progress occupy until they finish.
    disk_transient: u64,
    pub(super) ranges: BTreeSet<RangeId>,
    /// The replicas that are moving to or from the node.
    moves: Slots,
}

impl NodeStats<'_> {
    /// Whether the disk stays within its target usage with this many further bytes.
    pub(super) fn is_below_target_with(&self, bytes: u64) -> bool {
        let size = self.node.disk_size;
        size == 0 || self.disk_used + bytes <= size / 100 * DISK_TARGET
    }
}

/// Why a node cannot take a replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Rejection {
    Leaving,
    Unreachable,
    HasReplica,
    Full,
    /// The disk has room for a piece of the range, but not for all of it.
    TooLarge,
    /// The node can take the replica once its other moves have finished.
    Busy,
}

impl<'a> Planner<'a> {
    pub(super) fn new(cluster: &'a Cluster, limits: &'a Limits) -> Self {
        let regions: BTreeSet<_> = cluster.nodes.values().map(|node| &node.region).collect();
        let zones: BTreeSet<_> =
            cluster.nodes.values().map(|node| (&node.region, &node.zone)).collect();
        let stats = |node: &'a Node| NodeStats {
            node,
            region: regions.iter().position(|region| **region == node.region).unwrap_or(0),
            zone: zones.iter().position(|zone| *zone == (&node.region, &node.zone)).unwrap_or(0),
            load: 0.0,
            heat: 0.0,
            light_work: 0.0,
            leaders: 0,
            disk_used: node.disk_used,
            disk_transient: 0,
            ranges: BTreeSet::new(),
            moves: Slots::default(),
        };
        let ranges = cluster.ranges.len().max(1) as f64;
        let bytes: f64 = cluster.ranges.values().map(|range| range.bytes as f64).sum();
        // Ranges split for balance down to the base of a growing limit, so such sizes must count.
        let Thresholds { bytes: base, grows, .. } = cluster.thresholds;
        let mean_min = if grows { MEAN_BYTES_MIN.min(base.div_ceil(8)) } else { MEAN_BYTES_MIN };
        let mut planner = Self {
            cluster,
            limits,
            nodes: cluster.nodes.iter().map(|(id, node)| (*id, stats(node))).collect(),
            regions: regions.iter().copied().map(String::as_str).collect(),
            gathered: BTreeMap::new(),
            staying: cluster.nodes.values().filter(|node| !node.is_leaving).count(),
            bytes_mean: (bytes / ranges).max(mean_min as f64),
            busy: BTreeSet::new(),
            changes: Slots::default(),
            has_waiting_change: false,
            too_large: Vec::new(),
            plan: Plan::default(),
        };
        planner.gathered = central::gathered(&planner);
        for (id, range) in &cluster.ranges {
            let load = planner.load(range);
            for replica in range.record.current.iter() {
                if let Some(node) = planner.nodes.get_mut(&replica.node) {
                    node.load += load;
                    node.ranges.insert(*id);
                }
            }
            planner.count(range, &range.record.current, 1);
            if let Some(next) = &range.record.next {
                planner.shift(*id, &range.record.current, next);
            }
        }
        planner
    }

    pub(super) fn into_plan(self) -> Plan {
        self.plan
    }

    /// The load that a replica of the range adds to its node.
    pub(super) fn load(&self, range: &Range) -> f64 {
        1.0 + range.bytes as f64 / self.bytes_mean
    }

    /// Counts the `replicas` that are in the region of `node`, and those that are in its zone.
    pub(super) fn neighbours(
        &self,
        node: NodeId,
        replicas: impl Iterator<Item = ReplicaId>,
    ) -> (usize, usize) {
        let here = &self.nodes[&node];
        replicas.filter_map(|other| self.nodes.get(&other.node)).fold(
            (0, 0),
            |(region, zone), other| {
                let is_in = (other.region == here.region, other.zone == here.zone);
                (region + usize::from(is_in.0), zone + usize::from(is_in.1))
            },
        )
    }

    /// Whether the limits allow another optional change to start.
    pub(super) fn has_capacity(&self) -> bool {
        self.changes.taken() < self.limits.changes
    }

    /// Whether the limits of the cluster, and of the nodes that lose a replica, allow a required change to `next`.
    pub(super) fn has_capacity_for(&self, range: &Range, next: &Replicas) -> bool {
        let departing =
            range.record.current.iter().filter(|old| next.iter().all(|new| new != *old));
        let mut sources = departing.filter_map(|old| self.source_slots(old.node));
        self.changes.has_room_for(range, self.limits.changes)
            && sources.all(|slots| slots.has_room_for(range, self.limits.per_node))
    }

    /// Whether the replicas of any range are changing.
    pub(super) fn has_changes(&self) -> bool {
        self.changes.taken() > 0
    }

    pub(super) fn is_busy(&self, id: RangeId) -> bool {
        self.busy.contains(&id)
    }

    /// Leaves the range unchanged until there is capacity for its change.
    pub(super) fn wait(&mut self, id: RangeId) {
        self.has_waiting_change = true;
        self.busy.insert(id);
    }

    /// Leaves the range unchanged for all later reasons.
    pub(super) fn hold(&mut self, id: RangeId) {
        self.busy.insert(id);
    }

    /// Whether a change has started in this round, or waits for capacity.
    pub(super) fn has_required_work(&self) -> bool {
        self.has_waiting_change || !self.plan.next.is_empty()
    }

    pub(super) fn merge(&mut self, pair: super::Pair) {
        self.plan.merges.push(pair);
    }

    pub(super) fn block(&mut self, range: RangeId, reason: Reason, why: String) {
        self.plan.blocked.push(Blocked { range, reason, why });
    }

    pub(super) fn begin(&mut self, id: RangeId, next: Replicas, reason: Reason, gain: f64) {
        let range = &self.cluster.ranges[&id];
        let before = &range.record.current;
        let only_in = |one: &Replicas, other: &Replicas| {
            one.iter().find(|replica| other.iter().all(|kept| kept != *replica))
        };
        let (from, to) = (only_in(before, &next), only_in(&next, before));
        self.shift(id, before, &next);
        self.plan.next.push(Proposal {
            range: id,
            reason,
            action: Action::Begin(next),
            from: from.map(|replica| replica.node),
            to: to.map(|replica| replica.node),
            gain,
            bytes: to.map_or(0, |_| range.bytes),
            round: 0,
        });
    }

    /// Cancels the change in progress.
    pub(super) fn cancel(&mut self, range: RangeId) {
        self.propose(range, Reason::Repair, Action::Cancel, 1.0);
    }

    pub(super) fn prefer(&mut self, id: RangeId, node: NodeId, reason: Reason, gain: f64) {
        let range = &self.cluster.ranges[&id];
        self.count(range, &range.record.current, -1);
        self.count(range, &range.led_by(node), 1);
        self.busy.insert(id);
        self.propose(id, reason, Action::Prefer(node), gain);
    }

    /// Proposes a change that moves no replica.
    fn propose(&mut self, range: RangeId, reason: Reason, action: Action, gain: f64) {
        let (from, to, bytes, round) = (None, None, 0, 0);
        self.plan.next.push(Proposal { range, reason, action, from, to, gain, bytes, round });
    }

    /// Updates the node statistics as if a change were complete, and counts it against the limits of its
    /// range and nodes.
    fn shift(&mut self, id: RangeId, before: &Replicas, after: &Replicas) {
        let range = &self.cluster.ranges[&id];
        let load = self.load(range);
        let lacks = |replicas: &Replicas, one: ReplicaId| replicas.iter().all(|other| other != one);
        for old in before.iter().filter(|old| lacks(after, *old)) {
            if let Some(node) = self.nodes.get_mut(&old.node) {
                node.load -= load;
                node.disk_used = node.disk_used.saturating_sub(range.bytes);
                node.disk_transient += range.bytes;
                node.ranges.remove(&id);
                node.moves.take(range);
            }
        }
        for new in after.iter().filter(|new| lacks(before, *new)) {
            if let Some(node) = self.nodes.get_mut(&new.node) {
                node.load += load;
                node.disk_used += range.bytes;
                node.disk_transient += range.bytes;
                node.ranges.insert(id);
                node.moves.take(range);
            }
        }
        self.count(range, before, -1);
        self.count(range, after, 1);
        self.busy.insert(id);
        self.changes.take(range);
    }

    /// Adds the heat and the leader of these replicas to their nodes if `change` is 1, or subtracts them if
    /// it is -1.
    fn count(&mut self, range: &Range, replicas: &Replicas, change: isize) {
        for (node, heat) in heat::shares(self.cluster, range, replicas) {
            self.nodes.entry(node).and_modify(|node| node.heat += heat * change as f64);
        }
        let leader = replicas.voters.first().and_then(|leader| self.nodes.get_mut(&leader.node));
        if let Some(node) = leader {
            node.leaders = node.leaders.saturating_add_signed(change);
            if !heat::is_busy(self.cluster, range) {
                node.light_work += range.traffic.total(Kind::LEADER_OPS).steady() * change as f64;
            }
        }
    }

    /// The nodes of a region.
    pub(super) fn nodes_in(&self, region: &str) -> Vec<NodeId> {
        let there = self.nodes.iter().filter(|(_, stats)| stats.node.region == region);
        there.map(|(id, _)| *id).collect()
    }

    /// Whether an optional change may move a replica off the node now.
    pub(super) fn can_give(&self, node: NodeId) -> bool {
        self.source_slots(node).is_none_or(|slots| slots.taken() < self.limits.per_node)
    }

    /// The slots that limit moves off a node. A dead node has no limit, because it does no work for a move.
    fn source_slots(&self, node: NodeId) -> Option<Slots> {
        let stats = self.nodes.get(&node)?;
        (stats.node.health != Health::Dead).then_some(stats.moves)
    }

    /// Checks that a node can take a replica of the range now. The new replica may replace a damaged one on
    /// that node.
    pub(super) fn can_take(&self, id: NodeId, range: &Range) -> Result<(), Rejection> {
        let stats = &self.nodes[&id];
        let is_there = |replica: &ReplicaId| replica.node == id;
        let at_rest = range.record.current.iter().find(is_there);
        let size = stats.node.disk_size;
        let is_repair = || !range.record.current.iter().all(|one| self.is_healthy(range, one));
        let fits = |used: u64, bytes: u64| {
            // The receiver of a snapshot demands room to compact it.
            let peak = used + 2 * bytes;
            match at_rest {
                _ if size == 0 => true,
                // A rebuild leaves the usage as it was.
                Some(_) => peak <= size,
                None => {
                    peak <= size / 100 * DISK_PEAK
                        && (stats.is_below_target_with(bytes) || is_repair())
                }
            }
        };
        if stats.node.is_leaving {
            Err(Rejection::Leaving)
        } else if !stats.node.health.answers() {
            Err(Rejection::Unreachable)
        } else if at_rest.is_some_and(|replica| !range.damaged.contains(&replica))
            || range.record.leaving.iter().any(is_there)
        {
            Err(Rejection::HasReplica)
        } else if !fits(stats.disk_used, range.bytes) {
            let piece_fits =
                at_rest.is_none() && fits(stats.disk_used, self.cluster.thresholds.bytes);
            Err(if piece_fits { Rejection::TooLarge } else { Rejection::Full })
        } else if !stats.moves.has_room_for(range, self.limits.per_node)
            || !fits(stats.disk_used + stats.disk_transient, range.bytes)
        {
            Err(Rejection::Busy)
        } else {
            Ok(())
        }
    }

    /// Whether a node could take a replica of a small piece of the range now.
    pub(super) fn can_take_piece(&self, id: NodeId, range: &Range) -> bool {
        matches!(self.can_take(id, range), Ok(()) | Err(Rejection::TooLarge))
    }

    /// Whether an optional change of the range is allowed: all its replicas are healthy, and every member is
    /// reachable.
    pub(super) fn may_improve(&self, id: RangeId) -> bool {
        let range = &self.cluster.ranges[&id];
        let record = &range.record;
        !range.in_cooldown
            && !self.is_busy(id)
            && record.leaving.iter().all(|replica| self.answers(*replica))
            && record.current.iter().all(|replica| self.is_healthy(range, replica))
            && record.current.iter().all(|replica| self.answers(replica))
    }

    /// Whether a replica is healthy, meaning that it needs no replacement.
    pub(super) fn is_healthy(&self, range: &Range, replica: ReplicaId) -> bool {
        let node = self.cluster.nodes.get(&replica.node);
        node.is_some_and(|node| !node.is_leaving && node.health != Health::Dead)
            && !range.damaged.contains(&replica)
    }

    pub(super) fn answers(&self, replica: ReplicaId) -> bool {
        self.cluster.nodes.get(&replica.node).is_some_and(|node| node.health.answers())
    }
}
