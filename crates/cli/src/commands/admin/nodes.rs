//! `latitude admin nodes`: lists the nodes.

use latitude_client::Admin;
use latitude_client::wire::{NodeState, NodeStatus};
use latitude_types::NodeId;
use serde_json::{Value as Json, json};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Output;
use crate::output::table::{print_all, table, yes};

pub(super) async fn run(admin: &Admin, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let nodes = admin.nodes().await?;
    print_all(&nodes, nodes_table, node_json, output)?;
    Ok(Exit::Success)
}

/// Nodes as a table.
pub(crate) fn nodes_table(nodes: &[NodeStatus]) -> String {
    let header = [
        "NODE",
        "ADDRESS",
        "REGION",
        "ZONE",
        "LIVE",
        "REPLICAS",
        "ROUND TRIP",
        "CLOCK OFFSET",
        "VERSION",
    ];
    let row = |node: &NodeStatus| {
        let round_trip = match node.round_trip_us {
            0 => "-".to_string(),
            us => format!("{:.1} ms", us as f64 / 1000.0),
        };
        [
            NodeId(node.node).to_string(),
            node.address.clone(),
            node.region.clone(),
            node.zone.clone(),
            match (node.state(), node.live) {
                (NodeState::Gone, _) => "gone".into(),
                (NodeState::Leaving, true) => "leaving".into(),
                (_, live) => yes(live),
            },
            node.replicas.to_string(),
            round_trip,
            format!("{:+} ms", node.clock_offset_ms),
            if node.version.is_empty() { "-".into() } else { node.version.clone() },
        ]
    };
    table(header, nodes.iter().map(row))
}

/// A node as JSON.
pub(crate) fn node_json(node: &NodeStatus) -> Json {
    json!({
        "node": node.node,
        "address": node.address,
        "region": node.region,
        "zone": node.zone,
        "live": node.live,
        "silent_ms": (node.silent_ms != 0).then_some(node.silent_ms),
        "state": match node.state() {
            NodeState::Leaving => "leaving",
            NodeState::Gone => "gone",
            NodeState::Up | NodeState::Unspecified => "up",
        },
        "replicas": node.replicas,
        "round_trip_us": (node.round_trip_us != 0).then_some(node.round_trip_us),
        "clock_offset_ms": node.clock_offset_ms,
        "store": hex::encode(&node.store_id),
        "version": (!node.version.is_empty()).then_some(&node.version),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;

    use super::*;

    pub(crate) fn two_nodes() -> Vec<NodeStatus> {
        let node = |node, region: &str, round_trip_us, clock_offset_ms| NodeStatus {
            node,
            address: format!("10.0.0.{node}:7400"),
            region: region.to_string(),
            zone: "a".to_string(),
            live: true,
            silent_ms: 0,
            round_trip_us,
            clock_offset_ms,
            store_id: Bytes::from_static(&[0xab; 16]),
            state: if node == 2 { NodeState::Leaving } else { NodeState::Up } as i32,
            replicas: node * 3,
            version: if node == 1 { "0.2.0" } else { "" }.to_string(),
        };
        vec![node(1, "eu", 0, 0), node(2, "us", 81_250, -3)]
    }

    #[test]
    fn nodes_are_a_table_without_borders() {
        assert_eq!(
            nodes_table(&two_nodes()),
            "\
NODE  ADDRESS        REGION  ZONE  LIVE     REPLICAS  ROUND TRIP  CLOCK OFFSET  VERSION
n1    10.0.0.1:7400  eu      a     yes      3         -           +0 ms         0.2.0
n2    10.0.0.2:7400  us      a     leaving  6         81.2 ms     -3 ms         -"
        );
    }

    #[test]
    fn an_unmeasured_round_trip_is_null_and_not_zero() {
        let [one, two] = &two_nodes()[..] else { panic!("two nodes") };
        assert_eq!(node_json(one)["round_trip_us"], Json::Null);
        assert_eq!(node_json(two)["round_trip_us"], 81_250);
        assert_eq!(node_json(two)["store"], "ab".repeat(16));
    }
}
