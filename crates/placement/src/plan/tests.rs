use latitude_types::{Generation, KeyspaceId, ReplicaId};

use super::*;
use crate::Desired;
use crate::load::{Kind, Rate, Traffic};

mod central;
mod gain;
mod homes;
mod load;
mod merge;
mod pieces;
mod properties;
mod repair;
mod small;

const KEYSPACE: KeyspaceId = KeyspaceId(16);

/// Builds a cluster from node ids and regions. Each node is in its own zone.
fn nodes(nodes: &[(u32, &str)]) -> Cluster {
    let node = |(id, region): &(u32, &str)| {
        let node = Node { region: (*region).into(), zone: id.to_string(), ..Node::default() };
        (NodeId(*id), node)
    };
    Cluster {
        nodes: nodes.iter().map(node).collect(),
        keyspaces: [(KEYSPACE, Keyspace::default())].into(),
        ..Cluster::default()
    }
}

fn replica(node: u32) -> ReplicaId {
    ReplicaId { node: NodeId(node), generation: Generation(1) }
}

impl Cluster {
    fn with_ranges(mut self, count: u64, voters: &[u32]) -> Self {
        for id in (self.ranges.len() as u64 + 1..).take(count as usize) {
            let voters = voters.iter().map(|node| replica(*node)).collect();
            let at_rest = Replicas { voters, learners: Vec::new() };
            let range = Range {
                keyspace: KEYSPACE,
                record: Desired { current: at_rest, ..Desired::default() },
                next_generation: Generation(2),
                ..Range::default()
            };
            self.ranges.insert(RangeId(id), range);
        }
        self
    }

    fn with_policy(mut self, voters: &str, learners: &str) -> Self {
        let learners = learners.parse().unwrap_or_default();
        let voters = voters.parse().unwrap();
        self.keyspaces.insert(KEYSPACE, Keyspace { voters, learners, ..Keyspace::default() });
        self
    }

    fn node(&mut self, id: u32) -> &mut Node {
        self.nodes.get_mut(&NodeId(id)).unwrap()
    }

    fn range(&mut self, id: u64) -> &mut Range {
        self.ranges.get_mut(&RangeId(id)).unwrap()
    }

    /// The current plan, with one line per entry.
    fn plan(&self) -> Vec<String> {
        describe_plan(&plan(self, &Limits::default()))
    }
}

/// Formats a plan as lines such as `r1 repair 1 2 4 +3`: the voters, then the learners.
fn describe_plan(plan: &Plan) -> Vec<String> {
    let next = plan.next.iter().map(|proposal| {
        let action = match &proposal.action {
            Action::Begin(next) => {
                let voters = next.voters.iter().map(|voter| voter.node.0.to_string());
                let learners = next.learners.iter().map(|learner| format!("+{}", learner.node.0));
                voters.chain(learners).collect::<Vec<_>>().join(" ")
            }
            Action::Cancel => "cancel".into(),
            Action::Prefer(node) => format!("prefer {}", node.0),
        };
        format!("{} {} {action}", proposal.range, proposal.reason)
    });
    let blocked = plan.blocked.iter();
    next.chain(blocked.map(|one| format!("{} {} {}", one.range, one.reason, one.why))).collect()
}

/// A single voter's first follower is a learner, because two voters would both have to be up.
#[test]
fn a_cluster_grows_from_one_node() {
    let one = nodes(&[(1, "eu")]).with_ranges(1, &[1]);
    assert_eq!(one.plan(), [""; 0]);
    let two = nodes(&[(1, "eu"), (2, "eu")]).with_ranges(1, &[1]);
    assert_eq!(two.plan(), [""; 0]);
    let three = nodes(&[(1, "eu"), (2, "eu"), (3, "eu")]).with_ranges(1, &[1]);
    let plan = preview(three, &Limits::default());
    assert_eq!(describe_plan(&plan), ["r1 policy 1 +2", "r1 policy 1 2 3"]);
}

/// The meta range is the most costly range to lose, and it is small.
#[test]
fn the_meta_range_has_five_replicas_where_there_are_five_nodes() {
    let all = [(1, "eu"), (2, "eu"), (3, "eu"), (4, "eu"), (5, "eu")];
    let mut four = nodes(&all[..4]).with_ranges(1, &[1, 2, 3]);
    four.keyspaces.get_mut(&KEYSPACE).unwrap().is_meta = true;
    assert_eq!(four.plan(), [""; 0]);
    let mut five = Cluster { nodes: nodes(&all).nodes, ..four };
    let grown = preview(five.clone(), &Limits::default());
    assert_eq!(describe_plan(&grown), ["r1 policy 1 2 3 +4", "r1 policy 1 2 3 4 5"]);
    grown.next.iter().for_each(|proposal| {
        five.apply(proposal);
        five.finish_changes();
    });
    five.node(5).is_leaving = true;
    assert_eq!(five.plan(), ["r1 repair 1 2 3"]);
}

#[test]
fn replicas_on_lost_nodes_are_replaced_but_not_on_briefly_unreachable_ones() {
    let mut cluster =
        nodes(&[(1, "eu"), (2, "eu"), (3, "eu"), (4, "eu")]).with_ranges(1, &[3, 1, 2]);
    cluster.node(3).health = Health::Unreachable;
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.node(3).health = Health::Dead;
    assert_eq!(cluster.plan(), ["r1 repair 1 2 4"]);
    cluster.node(3).health = Health::Reachable;
    cluster.node(3).is_leaving = true;
    assert_eq!(cluster.plan(), ["r1 repair 1 2 4"]);
    cluster.node(3).is_leaving = false;
    cluster.range(1).damaged.insert(replica(3));
    let next = &plan(&cluster, &Limits::default()).next[0];
    let renewed = ReplicaId { node: NodeId(3), generation: Generation(2) };
    let voters = vec![replica(1), replica(2), renewed];
    assert_eq!(next.action, Action::Begin(Replicas { voters, learners: Vec::new() }));
    cluster.range(1).damaged.clear();
    cluster.nodes.remove(&NodeId(3));
    assert_eq!(cluster.plan(), ["r1 repair 1 2 4"], "n3 has left permanently");
}

#[test]
fn a_change_is_cancelled_if_its_target_is_unreachable_or_the_lost_node_returns() {
    let mut cluster =
        nodes(&[(1, "eu"), (2, "eu"), (3, "eu"), (4, "eu")]).with_ranges(1, &[1, 2, 3]);
    cluster.node(3).health = Health::Dead;
    let first = plan(&cluster, &Limits::default());
    cluster.apply(&first.next[0]);
    assert_eq!(cluster.plan(), [""; 0], "the change is in progress");
    cluster.node(3).health = Health::Returned;
    assert_eq!(cluster.plan(), ["r1 repair cancel"]);
    cluster.node(3).health = Health::Dead;
    cluster.node(4).health = Health::Unreachable;
    assert_eq!(cluster.plan(), ["r1 repair cancel"]);
    (cluster.node(3).health, cluster.node(4).health) = (Health::Reachable, Health::Reachable);
    assert_eq!(cluster.plan(), [""; 0]);
    // If n2 is lost, 1 2 3 cannot become 1 2 4, and n2 must be replaced first.
    cluster.node(2).health = Health::Dead;
    assert_eq!(cluster.plan(), ["r1 repair cancel"]);
}

#[test]
fn a_blocked_change_explains_its_obstacle() {
    let all = [(1, "eu"), (2, "eu"), (3, "us"), (4, "us"), (5, "ap"), (6, "us")];
    let mut cluster = nodes(&all).with_ranges(1, &[1, 2, 3, 4, 5]);
    cluster = cluster.with_policy("eu=2,us=2,ap=1", "");
    cluster.node(5).health = Health::Dead;
    let ap = "r1 repair no node in region ap can take a replica (1 unreachable): start another one";
    assert_eq!(cluster.plan(), [ap]);
    // The blocked region does not delay a repair in another region.
    cluster.node(4).is_leaving = true;
    assert_eq!(cluster.plan(), ["r1 repair 1 2 3 5 6", ap]);
    cluster.node(5).health = Health::Unreachable;
    cluster.node(2).health = Health::Unreachable;
    let quorum =
        "r1 repair its voters cannot change safely while these nodes are unreachable: n2, n5";
    assert_eq!(cluster.plan(), [quorum]);
    let unknown = nodes(&[(1, "eu")]).with_ranges(1, &[1]).with_policy("eu=1,mars=1", "");
    assert_eq!(unknown.plan(), ["r1 policy there is no node in region mars: start one"]);
}

#[test]
fn replicas_follow_a_changed_policy_one_at_a_time() {
    let all = [(1, "eu"), (2, "eu"), (3, "eu"), (4, "us"), (5, "ap"), (6, "us")];
    let cluster = nodes(&all).with_ranges(1, &[1, 2, 3]).with_policy("eu=1,us=1,ap=1", "us=1");
    let plan = preview(cluster, &Limits::default());
    let steps = ["r1 policy 1 3 4", "r1 policy 1 4 5", "r1 policy 1 4 5 +6"];
    assert_eq!(describe_plan(&plan), steps);
}

#[test]
fn replicas_spread_over_regions_then_zones() {
    let all = [(1, "eu"), (2, "eu"), (3, "eu"), (4, "us"), (5, "us")];
    let cluster = nodes(&all).with_ranges(1, &[1, 2, 3]);
    assert_eq!(describe_plan(&preview(cluster, &Limits::default())), ["r1 spread 1 2 4"]);
    let mut cluster = nodes(&all).with_ranges(1, &[1, 2, 3]).with_policy("eu=3", "");
    cluster.nodes.insert(NodeId(6), cluster.nodes[&NodeId(1)].clone());
    cluster.node(2).zone = "1".into();
    assert_eq!(cluster.plan(), [""; 0], "n6 is in the zone of n1 too");
    cluster.node(6).zone = "6".into();
    assert_eq!(cluster.plan().len(), 1);
}

#[test]
fn replicas_leave_a_full_disk_and_fill_no_other() {
    let mut cluster = nodes(&[(1, "eu"), (2, "eu"), (3, "eu")]).with_policy("eu=1", "");
    cluster = cluster.with_ranges(3, &[1]);
    for (id, bytes) in [(1, 30), (2, 5), (3, 50)] {
        cluster.range(id).bytes = bytes;
    }
    for (id, used) in [(1, 86), (2, 71), (3, 60)] {
        (cluster.node(id).disk_size, cluster.node(id).disk_used) = (100, used);
    }
    assert_eq!(cluster.plan(), ["r2 space 3"]);
    cluster.node(3).disk_used = 71;
    assert_eq!(cluster.plan(), [""; 0]);
}

#[test]
fn load_moves_only_if_the_gap_is_wide() {
    let three = || nodes(&[(1, "eu"), (2, "eu")]).with_policy("eu=1", "").with_ranges(1, &[2]);
    assert_eq!(three().with_ranges(2, &[1]).plan(), [""; 0]);
    assert_eq!(three().with_ranges(3, &[1]).plan(), ["r2 balance 2"]);
    // A hot range would only make the next node hot.
    let mut hot = three().with_ranges(1, &[1]);
    hot.range(2).traffic.add("eu", Kind::LogWrite, Rate::constant(1e6));
    assert_eq!(hot.plan(), [""; 0]);
    // A range that has just changed, or has an unreachable node, is not moved for balance.
    let mut resting = three().with_ranges(3, &[1]);
    (2..=4).for_each(|id| resting.range(id).in_cooldown = true);
    assert_eq!(resting.plan(), [""; 0]);
}

#[test]
fn leaders_are_spread_and_move_to_the_preferred_region() {
    let all = [(1, "eu"), (2, "us"), (3, "ap")];
    let mut cluster = nodes(&all).with_ranges(4, &[1, 2, 3]);
    let plan = preview(cluster.clone(), &Limits::default());
    assert_eq!(describe_plan(&plan), ["r1 lead prefer 2", "r2 lead prefer 3"]);
    cluster = cluster.with_policy("us=1,eu=1,ap=1", "");
    assert_eq!(cluster.plan().len(), 4);
}

#[test]
fn concurrent_changes_stay_within_the_limits() {
    let mut cluster =
        nodes(&[(1, "eu"), (2, "eu"), (3, "eu"), (4, "eu")]).with_ranges(9, &[1, 2, 3]);
    cluster.node(3).is_leaving = true;
    let begun = |changes, per_node| plan(&cluster, &Limits { changes, per_node }).next.len();
    assert_eq!((begun(9, 2), begun(1, 9), begun(9, 9)), (2, 1, 9));
}
