//! A simulated cluster for the planner, in which nodes join and die and hot spots move. Every move takes one
//! round.

use std::collections::BTreeMap;

use latitude_placement::load::{Kind, Rate, Traffic};
use latitude_placement::plan::{Cluster, Health, Keyspace, Limits, Node, Range};
use latitude_placement::{Desired, Replicas, plan};
use latitude_types::{Generation, KeyspaceId, NodeId, RangeId, ReplicaId};

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
const KEYSPACE: KeyspaceId = KeyspaceId(16);
/// Sixteen times the limits that a node uses, so one simulated round represents sixteen real ones.
const LIMITS: Limits = Limits { changes: 256, per_node: 32 };
/// The number of ranges in a hot spot. They are on one node, as they would be after splits.
pub(crate) const SPOT_RANGES: usize = 8;
/// The strict reads per second of each hot range, give or take 15 %.
pub(crate) const SPOT_RATE: f64 = 2000.0;

pub(crate) struct World {
    cluster: Cluster,
    hot: Vec<RangeId>,
    random: u64,
}

/// The work that the cluster needed to become stable.
#[derive(Default, Debug)]
pub(crate) struct Cost {
    pub(crate) rounds: usize,
    pub(crate) copies: usize,
    pub(crate) transfers: usize,
}

impl World {
    /// Creates a cluster with ranges of 256 to 512 MiB, each with a voter in each of three regions.
    pub(crate) fn new(nodes: u32, ranges: u64) -> Self {
        let mut world = Self { cluster: Cluster::default(), hot: Vec::new(), random: 1 };
        world.cluster.keyspaces.insert(KEYSPACE, Keyspace::default());
        world.join(nodes);
        let in_region = u64::from(nodes / 3);
        for id in 0..ranges {
            // Each pass over the nodes pairs them differently.
            let mut voters = [0, 1, 2].map(|region| ReplicaId {
                node: NodeId(((id + id / in_region * region) % in_region * 3 + region) as u32),
                generation: Generation(1),
            });
            voters.rotate_left((id / in_region % 3) as usize);
            let at_rest = Replicas { voters: voters.into(), learners: Vec::new() };
            let range = Range {
                keyspace: KEYSPACE,
                record: Desired { current: at_rest, ..Desired::default() },
                next_generation: Generation(2),
                bytes: (256 + world.below(256)) << 20,
                ..Range::default()
            };
            world.cluster.ranges.insert(RangeId(id), range);
        }
        world
    }

    pub(crate) fn join(&mut self, nodes: u32) {
        for id in (self.cluster.nodes.len()..).take(nodes as usize) {
            let node = Node { region: REGIONS[id % 3].into(), ..Node::default() };
            self.cluster.nodes.insert(NodeId(id as u32), node);
        }
    }

    /// Kills nodes of one region, so every range keeps its quorum. Returns how many replicas are lost.
    pub(crate) fn kill(&mut self, nodes: usize) -> usize {
        let before: usize = self.replicas().values().sum();
        let dying = self.cluster.nodes.values_mut().step_by(3).take(nodes);
        dying.for_each(|node| node.health = Health::Dead);
        before - self.replicas().values().sum::<usize>()
    }

    /// Replaces the hot spots with new ones.
    pub(crate) fn move_hot_spots(&mut self, spots: usize) {
        for id in std::mem::take(&mut self.hot) {
            self.cluster.ranges.entry(id).and_modify(|range| range.traffic = Traffic::default());
        }
        for _ in 0..spots {
            let first = RangeId(self.below(self.cluster.ranges.len() as u64 / 2));
            let node = leader(&self.cluster.ranges[&first]);
            let led = self.cluster.ranges.range(first..).filter(|(_, range)| leader(range) == node);
            self.hot.extend(led.map(|(id, _)| *id).take(SPOT_RANGES));
        }
        self.measure();
    }

    /// Plans until nothing is left to do. Each round measures the load again, and ranges have no cooldown.
    pub(crate) fn settle(&mut self) -> Cost {
        let mut cost = Cost::default();
        loop {
            self.measure();
            let plan = plan(&self.cluster, &LIMITS);
            cost.rounds += 1;
            assert!(plan.blocked.is_empty() && cost.rounds < 1000, "not converging: {plan:?}");
            if plan.next.is_empty() {
                return cost;
            }
            for proposal in &plan.next {
                self.cluster.apply(proposal);
                cost.copies += usize::from(proposal.to.is_some());
                cost.transfers += usize::from(proposal.to.is_none());
            }
            self.cluster.finish_changes();
        }
    }

    /// The number of replicas on each live node.
    pub(crate) fn replicas(&self) -> BTreeMap<NodeId, usize> {
        let live = self.cluster.nodes.iter().filter(|(_, node)| node.health != Health::Dead);
        let mut held: BTreeMap<_, _> = live.map(|(id, _)| (*id, 0)).collect();
        for voter in self.cluster.ranges.values().flat_map(|range| &range.record.current.voters) {
            held.entry(voter.node).and_modify(|held| *held += 1);
        }
        held
    }

    /// The operations per second on the hottest node.
    pub(crate) fn hottest(&self) -> f64 {
        let mut heat: BTreeMap<NodeId, f64> = BTreeMap::new();
        for range in self.cluster.ranges.values() {
            *heat.entry(leader(range)).or_default() += range.traffic.total(Kind::ALL).mean;
        }
        heat.into_values().fold(0.0, f64::max)
    }

    fn measure(&mut self) {
        for id in self.hot.clone() {
            let mut traffic = Traffic::default();
            let rate = SPOT_RATE * (85 + self.below(31)) as f64 / 100.0;
            traffic.add("eu", Kind::StrictRead, Rate::constant(rate));
            self.cluster.ranges.entry(id).and_modify(|range| range.traffic = traffic);
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % bound
    }
}

fn leader(range: &Range) -> NodeId {
    range.record.current.voters[0].node
}
