//! Clients that outlive all the machines that they began with.

use std::time::Duration;

use latitude_client::{Client, Rate, Reason};
use tokio::time::sleep;

use crate::support::{Cluster, address};

/// A little more than the interval at which a client polls the list of nodes.
pub(crate) const OVERLAP: Duration = Duration::from_secs(11);

async fn connected() -> (Cluster, Client) {
    let cluster = Cluster::start().await;
    let client = cluster.client();
    client.keyspace("zones").put("a", "1").await.unwrap();
    (cluster, client)
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_follows_two_replacements_although_its_nearest_node_is_silent() {
    let (cluster, client) = connected().await;
    cluster.net.hold(&address(1));
    cluster.replace_nodes("us", OVERLAP).await;
    cluster.replace_nodes("ap", OVERLAP).await;
    assert_eq!(client.known_regions(), ["ap"]);
    assert_eq!(client.keyspace("zones").put("a", "2").await.unwrap().attempts, 1);
    assert!(client.admin().status().await.unwrap().node > 6);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_only_takes_tokens_follows_a_replacement() {
    let cluster = Cluster::start().await;
    cluster.fail_locates("default", Reason::KeyspaceUnknown);
    let (limits, rate) = (cluster.client().keyspace("limits"), Rate::per_second(1, 1));
    limits.take_tokens("a", rate, 1).await.unwrap();
    cluster.replace_nodes("us", OVERLAP).await;
    limits.take_tokens("a", rate, 1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_whose_keyspace_was_dropped_follows_a_replacement() {
    let (cluster, client) = connected().await;
    cluster.fail_locates("zones", Reason::KeyspaceUnknown);
    cluster.replace_nodes("us", 2 * OVERLAP).await;
    client.keyspace("other").put("a", "2").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn polls_slow_down_after_a_rejection_and_end_with_the_client() {
    let (cluster, client) = connected().await;
    cluster.fail_locates("zones", Reason::TooManyRequests);
    let locates_within = async |time: Duration| {
        let before = cluster.locates();
        sleep(time).await;
        cluster.locates() - before
    };
    assert_eq!(locates_within(6 * OVERLAP).await, 3);
    assert_eq!(locates_within(OVERLAP).await, 3);
    drop(client);
    assert_eq!(locates_within(20 * OVERLAP).await, 0);
}
