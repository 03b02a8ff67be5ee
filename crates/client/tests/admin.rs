//! How long admin calls wait, and which are repeated. The client's timeout is 10 s.

use std::time::Duration;

use latitude_client::{Error, Reason};
use latitude_rpc::status_from_error;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::support::{Cluster, address};

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_silent_nodes_until_its_timeout() {
    let cluster = Cluster::start().await;
    (1..=3).for_each(|node| cluster.net.hold(&address(node)));
    let (admin, began) = (cluster.client().admin(), Instant::now());
    let error = admin.drop_keyspace("zones").await.unwrap_err();
    assert!(error.reason == Reason::Unreachable && !error.may_have_applied(), "{error}");
    assert!((10..12).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());

    let (status, ()) = tokio::join!(admin.status(), async {
        sleep(Duration::from_secs(6)).await;
        cluster.net.release(&address(2));
    });
    assert_eq!(status.unwrap().node, 2);
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_delays_neither_a_reply_nor_a_refusal() {
    let cluster = Cluster::start().await;
    cluster.net.hold(&address(1));
    let (admin, began) = (cluster.client().admin(), Instant::now());
    assert_eq!(admin.status().await.unwrap().node, 2);
    let refusal = Error::new(Reason::NoQuorum, "the meta range has no quorum");
    (2..=3).for_each(|node| cluster.fail_admin(node, status_from_error(&refusal)));
    assert_eq!(admin.drop_keyspace("zones").await.unwrap_err().reason, Reason::NoQuorum);
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_read_backs_off_until_its_timeout_under_overload_or_without_a_quorum() {
    for reason in [Reason::TooManyRequests, Reason::NoQuorum] {
        let cluster = Cluster::start().await;
        let refusal = Error::new(reason, "not now").retry_after(Duration::from_millis(500));
        (1..=3).for_each(|node| cluster.fail_admin(node, status_from_error(&refusal)));
        let began = Instant::now();
        assert_eq!(cluster.client().admin().keyspaces().await.unwrap_err().reason, reason);
        assert!((8..11).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        assert!(cluster.take_admin_calls().len() <= 3 * 14);
    }
}

#[tokio::test(start_paused = true)]
async fn after_the_error_of_a_proxy_only_safe_calls_are_repeated() {
    for code in
        [Code::Internal, Code::PermissionDenied, Code::Unimplemented, Code::DeadlineExceeded]
    {
        let cluster = Cluster::start().await;
        let admin = cluster.client().admin();
        cluster.fail_admin(1, Status::new(code, "from a proxy"));
        let error = admin.drop_keyspace("zones").await.unwrap_err();
        assert!(error.reason == Reason::Unreachable && error.may_have_applied(), "{error}");
        assert_eq!(cluster.take_admin_calls(), [(1, "drop_keyspace")]);
        assert_eq!(admin.status().await.unwrap().node, 2);
        admin.pause_rebalancer(true).await.unwrap();
    }
}
