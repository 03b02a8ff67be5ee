//! `latitude admin deltas`: lists the unfolded writes of each node.

use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use latitude_client::Client;
use latitude_client::wire::{HeldBack, UnfoldedDeltas};
use latitude_types::{NodeId, RangeId};
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::{print_all, table};
use crate::output::{Format, Output};
use crate::patience::while_silent;

/// The arguments of `latitude admin deltas`.
#[derive(Args, Debug)]
pub(crate) struct DeltasArgs {
    /// Show only this keyspace
    #[arg(long, short, value_name = "NAME")]
    keyspace: Option<String>,
}

/// Queries every node, because no single node knows all unfolded writes.
pub(super) async fn run(
    args: DeltasArgs,
    client: &Client,
    timeout: Duration,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let keyspace = &args.keyspace.unwrap_or_default();
    let mut rows = Vec::new();
    let mut exit = Exit::Success;
    let nodes = client.admin().nodes().await?;
    let replies = join_all(nodes.iter().map(|node| {
        // A node that the cluster considers dead gets one attempt.
        let patience = if node.live { timeout } else { Duration::ZERO };
        while_silent(patience, move || client.deltas_at(&node.address, keyspace))
    }));
    for (node, reply) in nodes.iter().zip(replies.await) {
        match reply {
            Ok(reply) => rows.extend(reply.deltas.into_iter().map(|of| (NodeId(reply.node), of))),
            Err(error) => {
                // The results of the other nodes are still useful.
                exit = Exit::Unavailable;
                output.error_line(&format!("{} cannot be queried: {error}", NodeId(node.node)))?;
            }
        }
    }
    rows.sort_by_key(|(node, of)| (of.range_id, of.origin, *node));
    if rows.is_empty() && exit == Exit::Success && output.format() == Format::Text {
        output.note("all local writes are in the Raft log")?;
        return Ok(exit);
    }
    print_all(&rows, deltas_table, deltas_json, output)?;
    Ok(exit)
}

/// Unfolded local writes, with the node that holds them, as a table.
fn deltas_table(rows: &[(NodeId, UnfoldedDeltas)]) -> String {
    let header = ["RANGE", "KEYSPACE", "ORIGIN", "HELD BY", "WRITES", "BYTES", "OLDEST", "STATE"];
    let row = |(node, of): &(NodeId, UnfoldedDeltas)| {
        [
            RangeId(of.range_id).to_string(),
            of.keyspace.clone(),
            NodeId(of.origin).to_string(),
            node.to_string(),
            of.count.to_string(),
            of.bytes.to_string(),
            format!("{:.1} s", of.oldest_ms as f64 / 1000.0),
            why_unfolded(of),
        ]
    };
    table(header, rows.iter().map(row))
}

/// What delays the writes, such as `no leader: n1, n2 unreachable`.
pub fn why_unfolded(of: &UnfoldedDeltas) -> String {
    let nodes: Vec<_> = of.held_back_by.iter().map(|node| NodeId(*node).to_string()).collect();
    let nodes = nodes.join(", ");
    match of.held_back() {
        HeldBack::BeingFolded | HeldBack::AtLeader if !of.transaction.is_empty() => {
            format!("waits for transaction {}", of.transaction)
        }
        HeldBack::Unspecified => "-".into(),
        HeldBack::ReplicaClosed => "unknown: the replica is not open".into(),
        HeldBack::BeingFolded => "being folded".into(),
        HeldBack::NoQuorum => format!("no quorum: {nodes} unreachable"),
        HeldBack::NoLeader if nodes.is_empty() => "no leader".into(),
        HeldBack::NoLeader => format!("no leader: {nodes} unreachable"),
        HeldBack::LeaderSilent => format!("the leader {nodes} is unreachable"),
        HeldBack::OnItsWay => format!("in transit to the leader {nodes}"),
        HeldBack::AtLeader => format!("at the leader {nodes}"),
    }
}

/// Unfolded local writes as JSON.
pub fn deltas_json((node, of): &(NodeId, UnfoldedDeltas)) -> Json {
    json!({
        "range": of.range_id,
        "keyspace": of.keyspace,
        "origin": of.origin,
        "node": node.0,
        "writes": of.count,
        "bytes": of.bytes,
        "oldest_ms": of.oldest_ms,
        "folded": of.folded,
        "held_back": of.held_back().as_str_name(),
        "held_back_by": of.held_back_by,
        "transaction": (!of.transaction.is_empty()).then_some(&of.transaction),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfolded_writes_are_listed_with_their_state() {
        let of = |held_back: HeldBack, held_back_by: &[u32]| UnfoldedDeltas {
            range_id: 7,
            keyspace: "carts".into(),
            origin: 3,
            count: 12,
            bytes: 2048,
            oldest_ms: 61_500,
            held_back: held_back as i32,
            held_back_by: held_back_by.to_vec(),
            ..UnfoldedDeltas::default()
        };
        let rows = [
            (NodeId(3), of(HeldBack::NoLeader, &[1, 2])),
            (NodeId(1), of(HeldBack::AtLeader, &[2])),
        ];
        let table = deltas_table(&rows);
        assert!(
            table.lines().any(|line| line.ends_with("61.5 s  no leader: n1, n2 unreachable")),
            "{table}"
        );
        assert!(table.lines().any(|line| line.ends_with("at the leader n2")), "{table}");
        assert_eq!(deltas_json(&rows[0])["held_back"], "HELD_BACK_NO_LEADER");

        let locked =
            rows.map(|(node, row)| (node, UnfoldedDeltas { transaction: "T".into(), ..row }));
        assert_eq!(why_unfolded(&locked[0].1), "no leader: n1, n2 unreachable");
        assert_eq!(why_unfolded(&locked[1].1), "waits for transaction T");
        assert_eq!(deltas_json(&locked[1])["transaction"], "T");
    }
}
