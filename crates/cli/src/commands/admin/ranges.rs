//! `latitude admin ranges`: lists the ranges with their replicas and leaders.

use std::collections::BTreeMap;

use clap::Args;
use latitude_client::Admin;
use latitude_client::wire::RangeStatus;
use latitude_types::{Epoch, Generation, NodeId, RangeId, ReplicaId};
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Output;
use crate::output::table::{print_all, table};
use crate::text::{one_line, to_base64};

/// The arguments of `latitude admin ranges`.
#[derive(Args, Debug)]
pub(crate) struct RangesArgs {
    /// Show only this keyspace
    #[arg(long, short, value_name = "NAME")]
    keyspace: Option<String>,
}

pub(super) async fn run(
    RangesArgs { keyspace }: RangesArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let ranges = admin.ranges(keyspace.as_deref().unwrap_or_default()).await?;
    print_all(&ranges, ranges_table, range_json, output)?;
    Ok(Exit::Success)
}

/// Ranges as a table.
fn ranges_table(ranges: &[RangeStatus]) -> String {
    let header = ["RANGE", "KEYSPACE", "START", "END", "REPLICAS", "LEADER", "TERM", "APPLIED"];
    let row = |range: &RangeStatus| {
        let replicas: Vec<String> = range.replicas.iter().map(replica).collect();
        [
            format!("{}{}", RangeId(range.range_id), Epoch(range.epoch)),
            range.keyspace.clone(),
            if range.start.is_empty() { "-".to_string() } else { one_line(&range.start) },
            range.end.as_ref().map_or("-".to_string(), |end| one_line(end)),
            replicas.join(" "),
            leader(range).map_or("?".to_string(), |node| node.to_string()),
            range.term.to_string(),
            // The contacted node may have no replica of this range.
            if range.applied_index == 0 { "-".into() } else { range.applied_index.to_string() },
        ]
    };
    // Sort keyspaces by their first range, and their ranges by start key.
    let first: BTreeMap<_, _> =
        ranges.iter().rev().map(|range| (&range.keyspace, range.range_id)).collect();
    let mut sorted: Vec<_> = ranges.iter().collect();
    sorted.sort_by_key(|range| (first[&range.keyspace], &range.start));
    table(header, sorted.into_iter().map(row))
}

fn replica(replica: &latitude_client::wire::ReplicaStatus) -> String {
    let (node, generation) = (NodeId(replica.node), Generation(replica.generation));
    let learner = if replica.learner { " (learner)" } else { "" };
    format!("{}{learner}", ReplicaId { node, generation })
}

fn leader(range: &RangeStatus) -> Option<NodeId> {
    (range.leader != 0).then_some(NodeId(range.leader))
}

/// A range as JSON. Its bounds can be any bytes, so they appear both as text and as base64.
pub fn range_json(range: &RangeStatus) -> Json {
    let replica = |replica: &latitude_client::wire::ReplicaStatus| {
        json!({
            "node": replica.node,
            "generation": replica.generation,
            "learner": replica.learner,
        })
    };
    json!({
        "range": range.range_id,
        "epoch": range.epoch,
        "keyspace": range.keyspace,
        "start": one_line(&range.start),
        "start_base64": to_base64(&range.start),
        "end": range.end.as_ref().map(|end| one_line(end)),
        "end_base64": range.end.as_ref().map(|end| to_base64(end)),
        "replicas": range.replicas.iter().map(replica).collect::<Vec<_>>(),
        "leader": leader(range),
        "term": range.term,
        "applied_index": range.applied_index,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use latitude_client::wire::ReplicaStatus;

    use super::*;

    #[test]
    fn a_range_shows_its_bounds_replicas_and_leader() {
        let replica =
            |node, generation| ReplicaStatus { node, generation, learner: generation == 3 };
        let range = RangeStatus {
            range_id: 7,
            epoch: 2,
            keyspace: "users".to_string(),
            start: Bytes::new(),
            end: Some(Bytes::from_static(b"m\xff")),
            replicas: vec![replica(1, 1), replica(2, 3)],
            leader: 0,
            term: 4,
            applied_index: 99,
        };
        assert_eq!(
            ranges_table(std::slice::from_ref(&range)),
            "\
RANGE  KEYSPACE  START  END    REPLICAS             LEADER  TERM  APPLIED
r7e2   users     -      m\\xff  n1g1 n2g3 (learner)  ?       4     99"
        );
        let json = range_json(&range);
        assert_eq!((&json["leader"], &json["end_base64"]), (&Json::Null, &json!("bf8=")));
    }
}
