//! Previews the planner's moves, and pauses or resumes the rebalancer.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_directory::{Directory, key as directory_key};
use latitude_placement::plan;
use latitude_placement::plan::{Action, Blocked, Cluster, Health, Limits, Node, Proposal, preview};
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId, RangeId};

use crate::admin::{invalid, name_of_keyspace};
use crate::control::Control;
use crate::control::loads::Loads;
use crate::control::planner::PLAN_INTERVAL;
use crate::control::planner::view::cluster;
use crate::kv::{Kv, meta};

/// The fixed cost of a move: elections, admissions and the removal of the old replica.
const MOVE_OVERHEAD: Duration = Duration::from_secs(5);
/// The maximum number of hypothetical nodes in one preview.
const JOIN_MAX: u32 = 1_000;

/// Previews the moves for the current cluster, or after the requested joins and decommissions.
pub(crate) async fn plan_moves(
    control: &Control,
    request: &v1::PlanRequest,
) -> Result<v1::PlanReply, Error> {
    let directory = control.cluster.catalog.current();
    let mut cluster = cluster(control, &directory, &Loads::collect(&control.kv).await);
    let new_nodes = join(&mut cluster, &directory, &request.join)?;
    for node in request.decommission.iter().map(|node| NodeId(*node)) {
        let leaving = cluster.nodes.get_mut(&node);
        let unknown = || invalid(format!("there is no node {node}"));
        leaving.ok_or_else(unknown)?.is_leaving = true;
    }
    // Ignore cooldowns: they only delay a move.
    cluster.ranges.values_mut().for_each(|range| range.in_cooldown = false);
    let mut stuck = stuck_removals(control, &cluster, &directory);
    let plan = preview(cluster, &Limits::default());
    stuck.extend(plan.split.map(|split| Blocked {
        range: split.range,
        reason: split.reason,
        why: "it is too large for the move, so it splits first: this plan omits the moves of its halves".into(),
    }));
    let rate = control.replicas.snapshots.rate();
    let keyspace = |range: RangeId| name_of_keyspace(&directory, range);
    let blocked = plan.blocked.iter().chain(&stuck).map(|one| v1::BlockedMove {
        range_id: one.range.0,
        keyspace: keyspace(one.range),
        reason: one.reason.to_string(),
        why: one.why.clone(),
    });
    Ok(v1::PlanReply {
        takes_ms: estimate_duration(&plan.next, rate).as_millis() as u64,
        blocked: blocked.collect(),
        moves: plan.next.iter().filter_map(|one| to_wire(one, keyspace(one.range))).collect(),
        new_nodes,
    })
}

/// The removals of replicas that wait for a node which is down. The old replica must seal itself, and every member
/// must confirm that.
fn stuck_removals(control: &Control, cluster: &Cluster, directory: &Directory) -> Vec<Blocked> {
    if plan::meta_lacks_quorum(cluster) {
        return Vec::new();
    }
    let is_down = |node: &Node| matches!(node.health, Health::Unreachable | Health::Dead);
    let mut stuck = Vec::new();
    for (id, node) in &cluster.nodes {
        let why = match (control.cluster.why_refused(*id), control.cluster.witness_of(*id)) {
            (Some(refused), _) => format!("the old replica cannot be removed while {refused}"),
            _ if !is_down(node) => continue,
            (None, Some(witness)) => format!(
                "the removal of the old replica may wait for {id}, which {witness} reaches but this node does not: \
                 check the links of {id}"
            ),
            (None, None) => format!(
                "the old replica cannot be removed while {id} is down: restart it with its store. Only if that is lost, \
                 run `latitude admin node forget {id}`"
            ),
        };
        let waiting = directory.replicas_on(*id).filter(|(_, record)| {
            !record.log_only && (node.is_leaving || !record.leaving().is_empty())
        });
        stuck.extend(waiting.map(|(_, record)| Blocked {
            range: record.id,
            reason: plan::Reason::Repair,
            why: why.clone(),
        }));
    }
    stuck
}

/// Adds nodes that do not exist yet, each in a zone of its own.
fn join(
    cluster: &mut Cluster,
    directory: &Directory,
    regions: &[v1::RegionReplicas],
) -> Result<Vec<v1::NewNode>, Error> {
    let count = regions.iter().fold(0, |sum: u32, of| sum.saturating_add(of.replicas));
    if count > JOIN_MAX {
        return Err(invalid(format!("too many new nodes ({count}): the limit is {JOIN_MAX}")));
    }
    let mut last = directory.last_node().unwrap_or_default();
    let mut new = Vec::new();
    for region in regions.iter().flat_map(|of| (0..of.replicas).map(|_| &of.region)) {
        last.0 += 1;
        let node = Node {
            region: region.clone(),
            zone: format!("new {last}"),
            health: Health::Reachable,
            ..Node::default()
        };
        cluster.nodes.insert(last, node);
        new.push(v1::NewNode { node: last.0, region: region.clone() });
    }
    Ok(new)
}

/// Estimates the duration of the moves. Those of one round share one node's snapshot rate.
fn estimate_duration(moves: &[Proposal], bytes_per_second: u64) -> Duration {
    let mut rounds: BTreeMap<usize, u64> = BTreeMap::new();
    for one in moves.iter().filter(|one| matches!(one.action, Action::Begin(_))) {
        *rounds.entry(one.round).or_default() += one.bytes;
    }
    let sent = |bytes: &u64| Duration::from_secs_f64(*bytes as f64 / bytes_per_second as f64);
    rounds.values().map(|bytes| PLAN_INTERVAL + MOVE_OVERHEAD + sent(bytes)).sum()
}

fn to_wire(proposal: &Proposal, keyspace: String) -> Option<v1::PlannedMove> {
    let leader = match proposal.action {
        Action::Cancel => return None,
        Action::Prefer(node) => Some(node),
        Action::Begin(_) => None,
    };
    Some(v1::PlannedMove {
        range_id: proposal.range.0,
        keyspace,
        reason: proposal.reason.to_string(),
        from_node: proposal.from.unwrap_or_default().0,
        to_node: leader.or(proposal.to).unwrap_or_default().0,
        bytes: proposal.bytes,
        leader: leader.is_some(),
    })
}

/// Pauses or resumes the rebalancer.
pub(crate) async fn set_rebalancer(
    kv: &Kv,
    request: &v1::SetRebalancerRequest,
) -> Result<v1::SetRebalancerReply, Error> {
    let paused = request.paused.to_string();
    meta::put(kv, &directory_key::paused(), paused.into()).await?;
    Ok(v1::SetRebalancerReply {})
}
