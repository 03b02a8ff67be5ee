//! Slow, stuck and overloaded nodes: the queue, the retry budget, and attempts that stay open.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use latitude_client::{Client, Error, Keyspace, Reason};
use tokio::time::{Instant, sleep};

use crate::support::{Act, Cluster, NODES, Seen, address};

const SECOND: Duration = Duration::from_secs(1);

/// A cluster that reports progress, and a handle that is connected to its leader n1.
async fn start(in_flight: usize) -> (Cluster, Keyspace) {
    let cluster = Cluster::start().await;
    cluster.report_progress();
    let builder = Client::builder().seeds([address(1)]).net(Arc::clone(&cluster.net) as _);
    let keys = builder.random_seed(7).max_in_flight(in_flight).build().keyspace("default");
    keys.get("key").await.unwrap();
    (cluster, keys)
}

fn writes(cluster: &Cluster) -> Vec<Seen> {
    cluster.seen().into_iter().filter(|seen| seen.command.id.is_some()).collect()
}

/// Starts all puts at once, and returns the errors.
async fn burst(keys: &Keyspace, puts: usize) -> Vec<Error> {
    let results = join_all((0..puts).map(|_| keys.put("key", "value"))).await;
    results.into_iter().filter_map(Result::err).collect()
}

fn is_refusal(error: &Error) -> bool {
    error.reason == Reason::TooManyRequests && !error.may_have_applied()
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_gets_a_write_once_and_followers_get_no_large_one() {
    for (bytes, reaches_followers) in [(1, true), (3 << 10, false)] {
        let (cluster, keys) = start(8).await;
        cluster.set_default(1, Act::After(7 * SECOND));
        assert_eq!(keys.put("key", vec![0; bytes]).await.unwrap().latency, 7 * SECOND);
        let writes = writes(&cluster);
        assert_eq!(writes.iter().filter(|seen| seen.node == 1).count(), 1);
        assert_eq!(writes.len() > 1, reaches_followers);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stuck_leader_is_left_for_its_successor() {
    for bytes in [1, 3 << 10] {
        let (cluster, keys) = start(8).await;
        cluster.set_default(1, Act::Silent);
        cluster.set_leader(2);
        assert!(keys.put("key", vec![0; bytes]).await.unwrap().latency < 2 * SECOND);
        assert_eq!(keys.put("key", "next").await.unwrap().attempts, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_is_retried_with_its_id_if_the_timeout_of_the_node_invites_that() {
    let (cluster, keys) = start(8).await;
    let dropped = Error::unknown(Reason::DeadlineExceeded, "dropped").retry_after(SECOND / 1000);
    cluster.script(1, [Act::Fail(dropped)]);
    assert_eq!(keys.put("key", "value").await.unwrap().attempts, 2);
    let seen = cluster.seen();
    assert_eq!(seen[seen.len() - 2].command.id, seen[seen.len() - 1].command.id);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_live_node_never_answers_is_unknown() {
    let (cluster, keys) = start(8).await;
    cluster.set_default(1, Act::ApplyOnly);
    let error = keys.put("key", "value").await.unwrap_err();
    assert_eq!((error.reason, error.may_have_applied()), (Reason::DeadlineExceeded, true));
}

#[tokio::test(start_paused = true)]
async fn a_whole_queue_leaves_a_paused_node_after_one_timeout() {
    let (cluster, keys) = start(8).await;
    cluster.net.hold(&address(1));
    cluster.set_leader(2);
    let began = Instant::now();
    assert_eq!(burst(&keys, 2000).await, []);
    assert!(began.elapsed() < SECOND * 11 / 10, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_standing_queue_sends_only_writes_that_can_finish() {
    let (cluster, keys) = start(64).await;
    cluster.set_default(1, Act::After(SECOND * 3 / 10));
    let errors = burst(&keys, 3000).await;
    assert!(errors.iter().all(is_refusal));
    let writes = writes(&cluster);
    assert_eq!(writes.len() + errors.len(), 3000);
    assert!((30 * 64..=33 * 64).contains(&writes.len()), "{}", writes.len());
    assert!(writes.last().unwrap().command.timeout_ms < 1500);
}

#[tokio::test(start_paused = true)]
async fn lock_renewals_bypass_the_queue() {
    let (cluster, keys) = start(1).await;
    let guard = keys.lock("job", 6 * SECOND).await.unwrap();
    cluster.set_default(1, Act::After(SECOND / 10));
    assert!(!burst(&keys, 200).await.is_empty());
    assert!(guard.is_held());
}

#[tokio::test(start_paused = true)]
async fn retries_after_overload_have_a_budget_and_resume_after_it() {
    let (cluster, keys) = start(1024).await;
    let overload = Error::new(Reason::TooManyRequests, "overloaded").retry_after(SECOND / 20);
    cluster.set_default(1, Act::Fail(overload));
    let errors = burst(&keys, 500).await;
    assert!(errors.len() == 500 && errors.iter().all(is_refusal));
    let writes = writes(&cluster);
    assert!((1500..=1600).contains(&writes.len()), "{}", writes.len());
    let first_retries: BTreeSet<_> = writes[500..1000].iter().map(|seen| seen.at).collect();
    assert!(first_retries.len() > 5, "the retries have no jitter");

    let recover = async {
        sleep(SECOND).await;
        cluster.set_default(1, Act::Serve);
    };
    assert_eq!(tokio::join!(burst(&keys, 500), recover).0, []);
}

#[tokio::test(start_paused = true)]
async fn a_new_client_finds_its_range_although_all_nodes_are_slow() {
    let cluster = Cluster::start().await;
    NODES.into_iter().for_each(|node| cluster.place(node, "eu", SECOND * 3 / 2));
    cluster.client().cluster().await.unwrap();
    cluster.client().keyspace("default").put("key", "value").await.unwrap();
}
