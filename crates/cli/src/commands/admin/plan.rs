//! `latitude admin plan`: previews the moves of the rebalancer.

use clap::Args;
use latitude_client::Admin;
use latitude_client::wire::{
    BlockedMove, NodeStatus, PlanReply, PlanRequest, PlannedMove, RegionReplicas,
};
use latitude_types::{NodeId, RangeId};
use serde_json::{Value as Json, json};

use super::keyspace::PlaceArg;
use crate::address::by_region;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::human::{count, node, size, span};
use crate::output::table::table;
use crate::output::{Format, Output};
use crate::text::parse_node;

/// The arguments of `latitude admin plan`.
#[derive(Args, Debug)]
pub(crate) struct PlanArgs {
    /// Assume that N nodes join in a region; comma-separated or repeated
    #[arg(long, value_name = "REGION:N", value_delimiter = ',', value_parser = joining)]
    join: Vec<PlaceArg>,
    /// Assume that this node is decommissioned; repeatable
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    decommission: Vec<NodeId>,
}

fn joining(text: &str) -> Result<PlaceArg, String> {
    by_region(&text.replacen(':', "=", 1))
        .map_err(|error| error.replace("REGION=VALUE", "REGION:N"))
}

pub(super) async fn run(
    args: PlanArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let join = args.join.into_iter();
    let plan = admin.plan(PlanRequest {
        join: join.map(|(of, replicas)| RegionReplicas { region: of.into(), replicas }).collect(),
        decommission: args.decommission.into_iter().map(|node| node.0).collect(),
    });
    let plan = plan.await?;
    match output.format() {
        Format::Text => {
            let nodes = admin.nodes().await?;
            output.line(&plan_text(&plan, &nodes))?;
        }
        Format::Json => output.json(&plan_json(&plan))?,
    }
    Ok(Exit::Success)
}

/// A plan as text: a table of moves, their total, the blocked moves, and the nodes whose repair may be still to come.
fn plan_text(plan: &PlanReply, nodes: &[NodeStatus]) -> String {
    let is_new = |id: u32| plan.new_nodes.iter().find(|new| new.node == id);
    let to = |of: &PlannedMove| match is_new(of.to_node) {
        Some(new) => format!("{} (new, {})", node(of.to_node), new.region),
        None => node(of.to_node),
    };
    let row = |of: &PlannedMove| {
        let kind = if of.leader { "preferred leader" } else { "replica" };
        [
            RangeId(of.range_id).to_string(),
            of.keyspace.clone(),
            of.reason.clone(),
            kind.into(),
            node(of.from_node),
            to(of),
            size(of.bytes),
        ]
    };
    let header = ["RANGE", "KEYSPACE", "REASON", "KIND", "FROM", "TO", "SIZE"];
    let replicas = plan.moves.iter().filter(|of| !of.leader);
    let bytes: u64 = replicas.clone().map(|of| of.bytes).sum();
    let is_replaced = |id: u32| replicas.clone().any(|of| of.from_node == id);
    let down: Vec<_> =
        nodes.iter().filter(|of| !of.live && of.replicas > 0 && !is_replaced(of.node)).collect();
    let mut text = match plan.moves.len() {
        0 if down.is_empty() => "Nothing would move.".to_string(),
        0 => "Nothing would move now.".to_string(),
        _ => format!("{}\n\n", table(header, plan.moves.iter().map(row))),
    };
    let replicas = replicas.count() as u64;
    if replicas > 0 {
        let sum = count(replicas, "replica");
        let data = if bytes == 0 { String::new() } else { format!("{}, ", size(bytes)) };
        text += &format!("{sum} would move ({data}about {}).", span(plan.takes_ms));
    }
    for blocked in blocked_lines(&plan.blocked) {
        text += &format!("\ncannot move: {blocked}");
    }
    for of in down {
        text += &format!(
            "\n{} has not replied for {}, and has {}. A repair starts after --replace-after, if other nodes can take them.",
            node(of.node),
            span(of.silent_ms),
            count(of.replicas.into(), "replica")
        );
    }
    text.trim_end().into()
}

/// One line for each reason that blocks moves, with the affected ranges.
pub(super) fn blocked_lines(all: &[BlockedMove]) -> Vec<String> {
    let mut reasons: Vec<(&BlockedMove, Vec<String>)> = Vec::new();
    for of in all {
        let range = format!("{} of {}", RangeId(of.range_id), of.keyspace);
        let same =
            reasons.iter_mut().find(|(one, _)| (&one.reason, &one.why) == (&of.reason, &of.why));
        match same {
            Some((_, ranges)) => ranges.push(range),
            None => reasons.push((of, vec![range])),
        }
    }
    let line = |(of, ranges): (&BlockedMove, Vec<String>)| {
        let which = match &ranges[..] {
            [one] => one.clone(),
            [first, others @ ..] => {
                format!("{first} and {}", count(others.len() as u64, "other range"))
            }
            [] => String::new(),
        };
        format!("{which} ({}): {}", of.reason, of.why)
    };
    reasons.into_iter().map(line).collect()
}

/// A plan as JSON.
pub fn plan_json(plan: &PlanReply) -> Json {
    let known = |number: u64| (number != 0).then_some(number);
    let one = |of: &PlannedMove| {
        json!({
            "range": of.range_id,
            "keyspace": of.keyspace,
            "reason": of.reason,
            "from_node": known(of.from_node.into()),
            "to_node": known(of.to_node.into()),
            "bytes": of.bytes,
            "leader": of.leader,
        })
    };
    let blocked = |of: &BlockedMove| {
        json!({
            "range": of.range_id,
            "keyspace": of.keyspace,
            "reason": of.reason,
            "why": of.why,
        })
    };
    let new = plan.new_nodes.iter().map(|of| json!({ "node": of.node, "region": of.region }));
    json!({
        "moves": plan.moves.iter().map(one).collect::<Vec<_>>(),
        "blocked": plan.blocked.iter().map(blocked).collect::<Vec<_>>(),
        "new_nodes": new.collect::<Vec<_>>(),
        "takes_ms": plan.takes_ms,
    })
}

#[cfg(test)]
mod tests {
    use latitude_client::wire::NewNode;

    use super::*;

    #[test]
    fn nodes_that_join_are_named_by_region_with_a_colon_or_an_equals_sign() {
        let eu = ("eu".parse().unwrap(), 2);
        assert_eq!((joining("eu:2"), joining("eu=2")), (Ok(eu.clone()), Ok(eu)));
        assert!(joining("eu").unwrap_err().contains("REGION:N"));
    }

    #[test]
    fn a_plan_names_a_node_that_is_down_until_its_repair_is_planned() {
        let up = NodeStatus { node: 1, live: true, replicas: 3, ..NodeStatus::default() };
        let down = NodeStatus { node: 2, live: false, silent_ms: 10_100, ..up.clone() };
        let nodes = [up, down];
        assert_eq!(
            plan_text(&PlanReply::default(), &nodes),
            "\
Nothing would move now.
n2 has not replied for 10 s, and has 3 replicas. A repair starts after --replace-after, if other nodes can take them."
        );
        let repair = PlannedMove { from_node: 2, to_node: 4, ..PlannedMove::default() };
        let plan = PlanReply { moves: vec![repair], ..PlanReply::default() };
        assert!(!plan_text(&plan, &nodes).contains("has not replied"));
    }

    #[test]
    fn a_plan_shows_new_nodes_and_blocked_moves() {
        assert_eq!(plan_text(&PlanReply::default(), &[]), "Nothing would move.");
        let one = PlannedMove {
            range_id: 7,
            keyspace: "users".into(),
            reason: "balance".into(),
            from_node: 1,
            to_node: 4,
            bytes: 3 << 20,
            leader: false,
        };
        let blocked = BlockedMove {
            range_id: 8,
            keyspace: "orders".into(),
            reason: "policy".into(),
            why: "there is no node in region mars: start one".into(),
        };
        let reply = PlanReply {
            moves: vec![one],
            blocked: vec![blocked],
            new_nodes: vec![NewNode { node: 4, region: "eu".into() }],
            takes_ms: 10_100,
        };
        assert_eq!(
            plan_text(&reply, &[]),
            "\
RANGE  KEYSPACE  REASON   KIND     FROM  TO            SIZE
r7     users     balance  replica  n1    n4 (new, eu)  3 MiB

1 replica would move (3 MiB, about 10 s).
cannot move: r8 of orders (policy): there is no node in region mars: start one"
        );
    }
}
