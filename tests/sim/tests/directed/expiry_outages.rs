//! The expiry of counters while a replica is unreachable.

use anyhow::ensure;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, wire};
use latitude_sim::{Cluster, Layout};
use tokio::time::sleep;

use super::script::{SECOND, layout, play, split_at};

fn counters(log_only: bool) -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest {
        r#type: wire::ValueType::Counter as i32,
        log_only,
        ..split_at(&[])
    }
}

#[test]
fn a_counter_of_a_log_only_keyspace_expires_on_time_without_one_replica() {
    play(layout(61, 3), counters(true), async |script| {
        let [leader, _, cut_off] = script.nodes_of("k").await?;
        script.strict().with_ttl(8 * SECOND).add("k", 5).await?;
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        sleep(10 * SECOND).await;
        ensure!(script.rows(leader).await.values == 0);
        script.on(Cluster::heal).await;
        Ok(())
    });
}

#[test]
fn before_the_upgrade_status_names_the_node_that_delays_an_expiry_until_its_replica_is_replaced() {
    play(
        Layout {
            rebalance: true,
            replace_after: 15 * SECOND,
            founding_level: Some(9),
            ..layout(62, 4)
        },
        counters(false),
        async |script| {
            let [leader, _, cut_off] = script.nodes_of("k").await?;
            let is_named = async || {
                let status = script.host.client.status_of(&format!("node-{leader}:7400")).await?;
                anyhow::Ok(
                    status
                        .warnings
                        .concat()
                        .contains(&format!("wait for the writes of n{cut_off}")),
                )
            };
            script.strict().with_ttl(4 * SECOND).add("k", 5).await?;
            sleep(2 * SECOND).await;
            script.on(move |cluster| cluster.isolate(cut_off)).await;
            let add = wire::CounterAdd { key: "k".into(), amount: 1, ..Default::default() };
            script.send(cut_off, Level::Eventual, Operation::CounterAdd(add)).await?;
            sleep(10 * SECOND).await;
            ensure!(script.rows(leader).await.values == 1 && is_named().await?);

            let values = move |cluster: &mut Cluster| cluster.rows(leader).unwrap().values;
            script.until("the key expires", move |cluster| values(cluster) == 0).await?;
            sleep(3 * SECOND).await;
            ensure!(!is_named().await?);
            script.on(Cluster::heal).await;
            script.until("the late add is folded", move |cluster| values(cluster) == 1).await?;
            ensure!(script.strict().counter("k").await?.value == 1);
            Ok(())
        },
    );
}

#[test]
fn hidden_content_causes_no_warning_and_is_dropped_once_the_replica_is_replaced() {
    let layout = Layout { rebalance: true, replace_after: 80 * SECOND, ..layout(63, 4) };
    play(layout, counters(false), async |script| {
        let [leader, follower, cut_off] = script.nodes_of("k").await?;
        script.strict().with_ttl(4 * SECOND).add("k", 5).await?;
        script.on(move |cluster| cluster.isolate(cut_off)).await;
        sleep(70 * SECOND).await;
        for node in [leader, follower] {
            let status = script.host.client.status_of(&format!("node-{node}:7400")).await?;
            ensure!(!status.warnings.concat().contains("expir"), "{:?}", status.warnings);
            ensure!(script.on(move |cluster| cluster.rows_with_hidden_lives(node)).await == 1);
        }
        let is_dropped = move |cluster: &mut Cluster| cluster.rows_with_hidden_lives(leader) == 0;
        script.until("the hidden content is dropped", is_dropped).await?;
        script.on(Cluster::heal).await;
        Ok(())
    });
}
