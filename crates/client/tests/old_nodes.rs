//! Nodes that are older than 0.6.0.

use latitude_client::{Level, Rate, Reason};

use crate::support::{Cluster, NODES};

#[tokio::test(start_paused = true)]
async fn every_call_fails_if_all_nodes_are_old() {
    let cluster = Cluster::start().await;
    NODES.into_iter().for_each(|node| cluster.downgrade(node));
    let client = cluster.client();
    let keys = client.keyspace("default");
    for error in [
        keys.put("k", "v").await.unwrap_err(),
        keys.get("k").await.unwrap_err(),
        keys.watch("").await.unwrap_err(),
        keys.take_tokens("k", Rate::per_second(1, 1), 1).await.unwrap_err(),
        client.admin().create_keyspace(Default::default()).await.unwrap_err(),
        client.cluster().await.unwrap_err(),
    ] {
        assert_eq!(
            (error.reason, error.may_have_applied()),
            (Reason::NotEnabled, false),
            "{error}"
        );
        let cause = ":7400 runs version 0.5.0, but this SDK needs nodes of 0.6.0 or later";
        assert!(error.message.contains(cause), "{error}");
    }
    assert_eq!((cluster.seen().len(), cluster.take_admin_calls()), (0, vec![]));
}

#[tokio::test(start_paused = true)]
async fn calls_go_on_at_the_other_nodes() {
    for is_connected in [false, true] {
        let cluster = Cluster::start().await;
        let client = cluster.client();
        let keys = client.keyspace("default");
        if is_connected {
            keys.put("k", "1").await.unwrap();
        }
        cluster.downgrade(1);
        cluster.set_leader(2);
        keys.take_tokens("k", Rate::per_second(1, 1), 1).await.unwrap();
        keys.put("k", "2").await.unwrap();
        keys.with_level(Level::Causal).get("k").await.unwrap();
        client.admin().create_keyspace(Default::default()).await.unwrap();
        assert!(cluster.seen()[usize::from(is_connected)..].iter().all(|seen| seen.node != 1));
        assert!(cluster.take_admin_calls().iter().all(|(node, _)| *node != 1));
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_restart_with_an_old_version_receive_no_write() {
    let cluster = Cluster::start().await;
    let keys = cluster.client().keyspace("default");
    keys.put("k", "1").await.unwrap();
    NODES.into_iter().for_each(|node| cluster.downgrade(node));
    assert_eq!(keys.put("k", "2").await.unwrap_err().reason, Reason::NotEnabled);
    assert_eq!(cluster.applied(), 1);
}
