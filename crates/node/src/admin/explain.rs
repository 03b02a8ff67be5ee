//! Explains the placement of a range and suggests improvements.

use latitude_placement::plan;
use latitude_placement::plan::{Explanation, split_gain};
use latitude_rpc::pb::v1::{self, Heat};
use latitude_types::{Error, NodeId, RangeId, Reason};

use crate::admin::load::range_load;
use crate::control::loads::Loads;
use crate::control::loads::limits::{is_large, why_no_split, why_no_split_to_move};
use crate::control::planner::view::cluster;
use crate::control::{Control, groups};

pub(crate) async fn explain(
    control: &Control,
    id: RangeId,
) -> Result<v1::ExplainRangeReply, Error> {
    let directory = control.cluster.catalog.current();
    let unknown = || Error::new(Reason::ArgumentInvalid, format!("there is no range {id}"));
    let record = directory.range(id).ok_or_else(unknown)?;
    let loads = Loads::collect(&control.kv).await;
    let range = range_load(&directory, record, &loads);
    let cluster = cluster(control, &directory, &loads);
    let Explanation { mut reasons, mut improvements } =
        plan::explain(&cluster, id, &range.keyspace).ok_or_else(unknown)?;
    if let Some(preferred) = record.voters.first().filter(|first| first.node.0 != range.leader) {
        reasons.push(why_not_leading(control, preferred.node));
    }
    if !control.host.config.rebalance || directory.is_paused() {
        reasons.push("The rebalancer is off or paused, so nothing moves automatically.".into());
    }
    reasons.extend(super::merges::explain(control, &directory, &cluster, record));
    let (host, leader) = (&*control.host, NodeId(range.leader));
    let obstacle = why_no_split(host, &directory, record);
    let has_groups = groups::of(&directory, record).is_some();
    if id != RangeId::META && is_large(host, &directory, record, range.bytes) {
        improvements.push(split("large", obstacle.map(String::from)));
        improvements.extend(has_groups.then(|| LARGE_GROUP.into()));
    }
    improvements.extend(match range.heat() {
        Heat::Unspecified => None,
        Heat::Divisible => {
            let obstacle = obstacle.or(why_no_split_to_move(host, &directory)).map(String::from);
            let gain =
                split_gain(&cluster, &cluster.ranges[&id], leader, loads.applying(leader, id));
            Some(split("hot", obstacle.or(gain.err().map(|why| why.to_string()))))
        }
        Heat::OneKey if has_groups => Some(ONE_GROUP.into()),
        Heat::OneKey => Some(ONE_KEY.into()),
        Heat::Moving => Some(MOVING.into()),
    });
    let is_silent = |node: &NodeId| !loads.nodes.contains_key(node);
    let silent: Vec<_> = record
        .voters
        .iter()
        .map(|voter| voter.node)
        .filter(is_silent)
        .map(|node| node.to_string())
        .collect();
    if silent.len() * 2 >= record.voters.len() {
        improvements.insert(
            0,
            format!(
                "It has NO QUORUM without {}: it serves no strict requests.",
                silent.join(", ")
            ),
        );
    } else if range.leader == 0 {
        improvements
            .insert(0, "It has no leader at the moment: see `latitude admin status`.".into());
    }
    if range.regions.iter().any(|sender| sender.region.is_empty()) {
        improvements.push(
            "Some clients set no region, so placement ignores their load: run them with --region."
                .into(),
        );
    }
    let replicas = record.voters.iter().chain(&record.learners).filter_map(|replica| {
        let node = directory.node(replica.node)?;
        Some(v1::ReplicaPlace {
            node: node.id.0,
            region: node.region.clone(),
            zone: node.zone.clone(),
            learner: record.learners.contains(replica),
        })
    });
    Ok(v1::ExplainRangeReply {
        range: Some(range),
        replicas: replicas.collect(),
        reasons,
        improvements,
    })
}

fn why_not_leading(control: &Control, preferred: NodeId) -> String {
    match control.cluster.keeps_failing(preferred) {
        true => format!(
            "{preferred} has crashed, paused or been cut off repeatedly, so it gets no leaders for up to 8 minutes."
        ),
        // A node does not count its own failures.
        false => format!(
            "{preferred} will lead once it is reachable and has caught up, unless it is slow or keeps failing."
        ),
    }
}

fn split(state: &str, obstacle: Option<String>) -> String {
    match obstacle {
        Some(why) => format!("It is {state}, and does not split: {why}."),
        None => format!("It is {state}: its leader splits it if it finds a split key."),
    }
}

const ONE_KEY: &str =
    "One key has most of its load (`latitude admin hot`): use several keys, or a weaker level.";
const ONE_GROUP: &str =
    "One group has most of its load (`latitude admin hot`), and cannot split: use smaller groups.";
const LARGE_GROUP: &str = "If it stays large, the group at its start has most of its bytes, and cannot split: use smaller groups.";
const MOVING: &str = "Its load moves through the keys, so no split helps: begin keys with a hash.";
