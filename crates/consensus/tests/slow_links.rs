//! A large append on a slow connection is sent once, and the leader keeps its quorum meanwhile.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::common::{Cluster, Kind, written};

/// Much longer than every timeout of Raft.
const CROSSING: Duration = Duration::from_secs(20);

#[tokio::test(start_paused = true)]
async fn a_slow_append_is_sent_once_and_the_leader_keeps_its_quorum() {
    let (cluster, token) = Cluster::led().await;
    sleep(Duration::from_secs(1)).await;
    cluster.net.set_large_crossing(CROSSING);
    // Raft's own heartbeats have the shortest timeout, so a congested link loses them first.
    cluster.net.block(2, &[Kind::Heartbeat]);
    cluster.net.block(3, &[Kind::Heartbeat]);
    let (calls, began) = (cluster.net.calls_of(Kind::Log), Instant::now());
    let put_after = async |delay_ms: u64, len: usize| {
        sleep(Duration::from_millis(delay_ms)).await;
        let appended = cluster.put(1, token, "k", &"v".repeat(len)).await;
        assert!(written(&appended.expect("the leader has a quorum")));
        began.elapsed()
    };

    // The second put arrives while the first is in flight on the other connection.
    let puts = [put_after(0, 1), put_after(2, 100_000), put_after(10_000, 1)];
    let took = timeout(2 * CROSSING, futures::future::join_all(puts)).await.expect("they commit");

    assert!(took[0] < CROSSING && took[1] > CROSSING, "{took:?}");
    assert_eq!(cluster.net.calls_of(Kind::Log) - calls, 6, "three appends to two followers");
    assert_eq!(cluster.group(1).leadership().token, Some(token));
}
