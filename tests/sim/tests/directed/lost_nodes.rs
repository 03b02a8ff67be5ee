//! A node that another member still reaches is not lost.

use anyhow::{Context, ensure};
use latitude_client::NodeId;
use latitude_client::wire::NodeState;
use latitude_sim::Layout;
use tokio::time::sleep;

use super::script::{SECOND, layout, play, split_at};

#[test]
fn a_node_behind_one_cut_link_is_neither_forgotten_nor_replaced() {
    let layout = Layout { rebalance: true, replace_after: 3 * SECOND, ..layout(63, 4) };
    play(layout, split_at(&[]), async |script| {
        let admin = script.host.client.admin();
        let ranges = admin.ranges("").await?;
        let meta =
            ranges.iter().find(|range| range.keyspace == "(meta)").context("no meta range")?;
        let planner = meta.leader;
        let mut voters = meta.replicas.iter().map(|replica| replica.node);
        let cut_off = voters.find(|node| *node != planner).context("no follower")?;
        let at_planner = script.host.client_of(planner).admin();
        let is_replaced = async || {
            let moves = at_planner.moves().await?.moves;
            anyhow::Ok(
                moves.iter().any(|entry| entry.reason == "repair" && entry.from_node == cut_off),
            )
        };
        let advises_forget = async || {
            let health = at_planner.status().await?.health.context("no health")?;
            ensure!(health.silent_nodes == [cut_off], "{health:?}");
            anyhow::Ok(health.advice.concat().contains("forget"))
        };

        script.on(move |cluster| cluster.partition(planner, cut_off)).await;
        sleep(12 * SECOND).await;
        ensure!(!is_replaced().await?);
        ensure!(!advises_forget().await?);
        let forgotten = at_planner.set_node(NodeId(cut_off), NodeState::Gone).await;
        let refusal = forgotten.err().context("a running node was forgotten")?;
        ensure!(refusal.message.contains("still reaches it"), "{refusal}");

        // The node still sends requests, but no peer gets a reply from it.
        for peer in (1..=4).filter(|peer| *peer != cut_off) {
            script.on(move |cluster| cluster.add_firewall(peer, cut_off)).await;
        }
        sleep(12 * SECOND).await;
        ensure!(is_replaced().await?);
        ensure!(advises_forget().await?);
        at_planner.set_node(NodeId(cut_off), NodeState::Gone).await?;
        Ok(())
    });
}
