//! `latitude admin explain-range`: shows where a range is placed, why, and how to improve that.

use clap::Args;
use latitude_client::Admin;
use latitude_client::wire::{ExplainRangeReply, ReplicaPlace};
use latitude_types::RangeId;
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::grid::Column::Text;
use crate::output::grid::{Grid, terminal_width};
use crate::output::human::node;
use crate::output::load::{range_json, ranges, regions};
use crate::output::{Format, Output};
use crate::text::parse_range;

/// The arguments of `latitude admin explain-range`.
#[derive(Args, Debug)]
pub(crate) struct ExplainRangeArgs {
    /// The range ID, such as r7; see `latitude admin ranges`
    #[arg(value_name = "RANGE", value_parser = parse_range)]
    range: RangeId,
}

pub(super) async fn run(
    ExplainRangeArgs { range }: ExplainRangeArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let reply = admin.explain_range(range).await?;
    match output.format() {
        Format::Text => output.line(&explanation(&reply))?,
        Format::Json => output.json(&explanation_json(&reply))?,
    }
    Ok(Exit::Success)
}

/// The placement of a range as text, with its reasons and possible improvements.
fn explanation(reply: &ExplainRangeReply) -> String {
    let leader = reply.range.as_ref().map(|range| range.leader);
    let replica = |of: &ReplicaPlace| {
        let follower = if of.learner { "learner" } else { "voter" };
        let role = if Some(of.node) == leader { "leader" } else { follower };
        [node(of.node), of.region.clone(), of.zone.clone(), role.into()]
    };
    let replicas =
        Grid::new(["NODE", "REGION", "ZONE", "ROLE"].map(Text), reply.replicas.iter().map(replica));
    let senders = regions(reply.range.as_ref().map_or(&[], |range| &range.regions));
    let tables = [ranges(reply.range.as_slice()), replicas, senders];
    let mut parts = tables.map(|grid| grid.lines(terminal_width()).join("\n")).to_vec();
    parts.retain(|part| !part.is_empty());
    parts.push(format!("Reasons for this placement:\n  {}", reply.reasons.join("\n  ")));
    parts.push(match &reply.improvements[..] {
        [] => "No improvement is known.".into(),
        all => format!("Possible improvements:\n  {}", all.join("\n  ")),
    });
    parts.join("\n\n")
}

/// The placement of a range as JSON.
pub fn explanation_json(reply: &ExplainRangeReply) -> Json {
    let replica = |of: &ReplicaPlace| {
        json!({
            "node": of.node,
            "region": of.region,
            "zone": of.zone,
            "learner": of.learner,
        })
    };
    let mut all = reply.range.as_ref().map(range_json).unwrap_or_default();
    all["replicas"] = reply.replicas.iter().map(replica).collect();
    all["reasons"] = json!(reply.reasons);
    all["improvements"] = json!(reply.improvements);
    all
}
