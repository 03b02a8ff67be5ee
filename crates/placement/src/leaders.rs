//! Chooses leadership transfers.

mod fitness;

use std::collections::BTreeMap;

use latitude_types::{NodeId, RangeId};

pub use self::fitness::{Candidate, Fitness, Flaw, TransferCause};
use crate::NodeInfo;

/// A node may take part in this many times more transfers if their ranges are urgent.
const URGENT_FACTOR: usize = 16;

/// A range, as its leader sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeInfo {
    /// The range id.
    pub id: RangeId,
    /// The replicas, with the preferred leader first.
    pub replicas: Vec<ReplicaInfo>,
    /// The leader's node, if the range has a leader.
    pub leader: Option<NodeId>,
    /// Whether the range moves or merges. It then keeps its leader.
    pub is_changing: bool,
    /// Whether clients notice a misplaced leader: the range is busy, or its keyspace has a leader preference.
    pub is_urgent: bool,
    /// The target of a leadership transfer in progress. The caller may leave an abandoned transfer here, to
    /// keep the range unchanged for a while.
    pub transferring_to: Option<NodeId>,
}

/// A replica of a range, as the range's leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaInfo {
    /// The replica's node.
    pub node: NodeId,
    /// True for a voter, false for a learner.
    pub is_voter: bool,
    /// Whether [`TransferCause::Balance`] accepts the replica.
    pub is_fit: bool,
}

/// A proposed leadership transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// The range.
    pub range: RangeId,
    /// The current leader.
    pub from: NodeId,
    /// The new leader.
    pub to: NodeId,
}

/// Returns the leadership transfers to start now. There are two kinds, each with the urgent ranges first:
///
/// 1. Transfers to the preferred leader, wherever it is able to lead.
/// 2. Transfers of ranges whose preferred leader is down. Any node may lead these. A node that leads two or
///    more ranges above its fair share gives one to the replica that leads the fewest, if that makes the two
///    nodes more even. The fair share is the number of leaders per live node, rounded up.
///
/// `ranges` are those that the calling node holds. It does not know who leads the others, so each of their voters, in
/// `other_voters`, counts as a leader. Otherwise two nodes could each see the other as idle, and pass ranges back and
/// forth for as long as the preferred leader is down.
///
/// A node is the source or target of at most `per_node_max` transfers at once, including those in progress. A
/// failed transfer leaves its range without a leader for a while, so many transfers on one node could leave
/// much of the data without a leader. The limit for urgent ranges is 16 times as high.
pub fn rebalance_leaders(
    nodes: &[NodeInfo],
    ranges: &[RangeInfo],
    other_voters: impl IntoIterator<Item = NodeId>,
    per_node_max: usize,
) -> Vec<Transfer> {
    let mut ranges: Vec<&RangeInfo> = ranges.iter().collect();
    ranges.sort_unstable_by_key(|range| (!range.is_urgent, range.id));
    let mut plan = Plan::new(nodes, &ranges, per_node_max);
    for range in &ranges {
        if let Some(preferred) = range.replicas.first() {
            plan.propose(range, preferred);
        }
    }
    ranges.retain(|range| range.replicas.first().is_some_and(|first| !plan.is_live(first.node)));
    if ranges.is_empty() {
        // The usual case, in which `other_voters` need not visit every range of the cluster.
        return plan.transfers;
    }
    for voter in other_voters {
        plan.nodes.entry(voter).and_modify(|node| node.leaders += 1);
    }
    for range in &ranges {
        let Some(leader) = range.leader else { continue };
        if plan.leaders_of(leader) < plan.fair_share + 2 {
            continue;
        }
        let fewer = range
            .replicas
            .iter()
            .filter(|replica| plan.can_lead(replica))
            .filter(|replica| plan.leaders_of(replica.node) + 2 <= plan.leaders_of(leader))
            .min_by_key(|replica| (plan.leaders_of(replica.node), replica.node));
        if let Some(target) = fewer {
            plan.propose(range, target);
        }
    }
    plan.transfers
}

/// The transfers proposed so far, and the resulting leader counts.
struct Plan {
    /// The live nodes.
    nodes: BTreeMap<NodeId, NodePlan>,
    per_node_max: usize,
    /// Leaders per live node, rounded up.
    fair_share: usize,
    transfers: Vec<Transfer>,
}

#[derive(Default)]
struct NodePlan {
    /// The number of ranges that the node leads after all running and proposed transfers.
    leaders: usize,
    /// The number of transfers from or to the node.
    transfers: usize,
}

impl Plan {
    fn new(nodes: &[NodeInfo], ranges: &[&RangeInfo], per_node_max: usize) -> Self {
        let live = nodes.iter().filter(|node| node.live);
        let mut nodes: BTreeMap<_, _> = live.map(|node| (node.id, NodePlan::default())).collect();
        let mut led = 0;
        for range in ranges {
            let Some(leader) = range.leader else { continue };
            led += 1;
            if let Some(node) = nodes.get_mut(&range.transferring_to.unwrap_or(leader)) {
                node.leaders += 1;
            }
            if range.transferring_to.is_some() {
                for end in [Some(leader), range.transferring_to].into_iter().flatten() {
                    nodes.entry(end).and_modify(|node| node.transfers += 1);
                }
            }
        }
        let fair_share = usize::div_ceil(led, nodes.len().max(1));
        Self { nodes, per_node_max, fair_share, transfers: Vec::new() }
    }

    fn is_live(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    fn leaders_of(&self, node: NodeId) -> usize {
        self.nodes.get(&node).map_or(0, |node| node.leaders)
    }

    fn can_lead(&self, replica: &ReplicaInfo) -> bool {
        self.is_live(replica.node) && replica.is_voter && replica.is_fit
    }

    fn has_room(&self, node: NodeId, range: &RangeInfo) -> bool {
        let limit = self.per_node_max * if range.is_urgent { URGENT_FACTOR } else { 1 };
        self.nodes.get(&node).is_some_and(|node| node.transfers < limit)
    }

    /// Proposes a leadership transfer to `to`, if another node leads the range and a transfer is allowed now.
    fn propose(&mut self, range: &RangeInfo, to: &ReplicaInfo) {
        let Some(from) = range.leader else { return };
        let is_held = range.is_changing || range.transferring_to.is_some();
        if is_held || from == to.node || !self.can_lead(to) {
            return;
        }
        let to = to.node;
        if !self.has_room(from, range) || !self.has_room(to, range) {
            return;
        }
        self.nodes.entry(from).and_modify(|node| {
            node.leaders = node.leaders.saturating_sub(1);
            node.transfers += 1;
        });
        self.nodes.entry(to).and_modify(|node| {
            node.leaders += 1;
            node.transfers += 1;
        });
        self.transfers.push(Transfer { range: range.id, from, to });
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NODES: u32 = 5;

    fn nodes() -> impl Strategy<Value = Vec<NodeInfo>> {
        prop::collection::vec(prop::bool::weighted(0.7), NODES as usize).prop_map(|live| {
            live.into_iter()
                .zip(1..)
                .map(|(live, id)| NodeInfo {
                    id: NodeId(id),
                    region: "r".into(),
                    zone: "z".into(),
                    live,
                    replicas: 0,
                    leaders: 0,
                })
                .collect()
        })
    }

    fn range() -> impl Strategy<Value = RangeInfo> {
        let ids: Vec<u32> = (1..=NODES).collect();
        (
            prop::sample::subsequence(ids, 3).prop_shuffle(),
            prop::collection::vec(prop::bool::weighted(0.8), 6),
            prop::option::weighted(0.9, 0usize..3),
            prop::bool::weighted(0.1),
            prop::option::weighted(0.1, 0usize..3),
        )
            .prop_map(|(ids, flags, leader, is_changing, to)| RangeInfo {
                id: RangeId(0),
                replicas: ids
                    .iter()
                    .zip(flags.chunks(2))
                    .map(|(id, flags)| ReplicaInfo {
                        node: NodeId(*id),
                        is_voter: flags[0],
                        is_fit: flags[1],
                    })
                    .collect(),
                leader: leader.map(|i| NodeId(ids[i])),
                is_changing,
                is_urgent: false,
                transferring_to: to.map(|i| NodeId(ids[i])),
            })
    }

    fn ranges() -> impl Strategy<Value = Vec<RangeInfo>> {
        prop::collection::vec(range(), 0..30).prop_map(|mut ranges| {
            ranges.iter_mut().zip(1..).for_each(|(range, id)| range.id = RangeId(id));
            ranges
        })
    }

    /// As on a real node, which counts the ranges that it holds, and can transfer those that it leads.
    fn proposed_by(own: NodeId, nodes: &[NodeInfo], ranges: &[RangeInfo]) -> Vec<Transfer> {
        let is_held = |range: &RangeInfo| range.replicas.iter().any(|replica| replica.node == own);
        let (mut held, others): (Vec<_>, Vec<_>) = ranges.iter().cloned().partition(is_held);
        for range in held.iter_mut().filter(|range| range.leader != Some(own)) {
            range.replicas.clear();
        }
        let other_voters = others.iter().flat_map(|range| &range.replicas).map(|it| it.node);
        rebalance_leaders(nodes, &held, other_voters, 1)
    }

    #[test]
    fn urgent_ranges_move_first_and_in_larger_numbers() {
        let nodes = [1, 2].map(|id| NodeInfo {
            id: NodeId(id),
            region: "r".into(),
            zone: "z".into(),
            live: true,
            replicas: 0,
            leaders: 0,
        });
        let replicas =
            [1, 2].map(|id| ReplicaInfo { node: NodeId(id), is_voter: true, is_fit: true });
        let moved = |first_urgent: u64| -> Vec<u64> {
            let range = |id| RangeInfo {
                id: RangeId(id),
                replicas: replicas.to_vec(),
                leader: Some(NodeId(2)),
                is_changing: false,
                is_urgent: id >= first_urgent,
                transferring_to: None,
            };
            let ranges: Vec<_> = (1..=100).map(range).collect();
            let transfers = rebalance_leaders(&nodes, &ranges, [], 4);
            transfers.iter().map(|transfer| transfer.range.0).collect()
        };
        assert_eq!(moved(99), [99, 100, 1, 2]);
        assert_eq!(moved(11), Vec::from_iter(11..=74));
    }

    proptest! {
        #[test]
        fn transfers_go_to_eligible_voters_within_the_limit(
            nodes in nodes(), ranges in ranges(), per_node_max in 0usize..4
        ) {
            let live = |id| nodes.iter().any(|node| node.id == id && node.live);
            let transfers = rebalance_leaders(&nodes, &ranges, [], per_node_max);
            for transfer in &transfers {
                let range = ranges.iter().find(|range| range.id == transfer.range).unwrap();
                prop_assert_eq!(range.leader, Some(transfer.from));
                prop_assert!(!range.is_changing && range.transferring_to.is_none());
                let to = range.replicas.iter().find(|replica| replica.node == transfer.to).unwrap();
                prop_assert!(to.is_voter && to.is_fit && live(to.node));
                prop_assert!(transfer.from != transfer.to && live(transfer.from));
                let others = transfers.iter().filter(|other| other.range == transfer.range);
                prop_assert_eq!(others.count(), 1);
            }
            for node in &nodes {
                let proposed = transfers.iter().filter(|t| [t.from, t.to].contains(&node.id)).count();
                if proposed > 0 {
                    let in_flight = ranges
                        .iter()
                        .filter(|range| range.leader.is_some() && range.transferring_to.is_some())
                        .filter(|range| [range.leader, range.transferring_to].contains(&Some(node.id)))
                        .count();
                    prop_assert!(proposed + in_flight <= per_node_max);
                }
            }
        }

        /// Applying the nodes' proposals repeatedly reaches a state without proposals: no leader moves back and
        /// forth.
        #[test]
        fn rebalancing_converges(nodes in nodes(), mut ranges in ranges()) {
            for range in &mut ranges {
                range.transferring_to = None;
            }
            let mut rounds = 0;
            loop {
                let transfers: Vec<_> =
                    nodes.iter().flat_map(|node| proposed_by(node.id, &nodes, &ranges)).take(1).collect();
                if transfers.is_empty() { break }
                for transfer in transfers {
                    let range = ranges.iter_mut().find(|range| range.id == transfer.range).unwrap();
                    range.leader = Some(transfer.to);
                }
                rounds += 1;
                prop_assert!(rounds <= 2 * ranges.len(), "still moving");
            }
            // A preferred leader that is live and able to lead ends up as the leader.
            for range in ranges.iter().filter(|range| !range.is_changing) {
                let first = range.replicas[0];
                let leads = |id| nodes.iter().any(|node| node.id == id && node.live);
                let can = first.is_voter && first.is_fit && leads(first.node);
                if can && range.leader.is_some_and(leads) {
                    prop_assert_eq!(range.leader, Some(first.node));
                }
            }
        }
    }
}
