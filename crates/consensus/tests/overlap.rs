//! A follower receives only the entries that it lacks.

use std::time::Duration;

use latitude_consensus::LeaderToken;
use tokio::time::sleep;

use crate::common::{Cluster, replica, written};

const VALUE_LEN: usize = 50_000;
const SETTLE: Duration = Duration::from_secs(3);

async fn write(cluster: &Cluster, token: LeaderToken, key: &str, count: usize) {
    for number in 1..=count {
        let appended =
            cluster.put(1, token, &format!("{key}{number}"), &"v".repeat(VALUE_LEN)).await;
        assert!(written(&appended.expect("the leader has a quorum")));
    }
    sleep(SETTLE).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_sends_no_old_entry_to_its_voter_or_to_the_former_leader() {
    let (mut cluster, token) = Cluster::led().await;
    write(&cluster, token, "held", 50).await;
    let total = |cluster: &Cluster| (1..=3).map(|node| cluster.net.log_bytes(node)).sum::<usize>();
    let before = total(&cluster);
    cluster.shut_down(1).await;
    let (leader, token) = cluster.leader().await;
    sleep(SETTLE).await;
    cluster.start(1).await.unwrap();
    cluster.put(leader, token, "new", "v").await.unwrap();
    cluster.wait("n1 catches up", || cluster.value(1, "new")).await;
    let sent = total(&cluster) - before;
    assert!(sent < VALUE_LEN, "{sent}");
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_returns_to_a_new_leader_receives_each_missed_entry_once() {
    let (mut cluster, token) = Cluster::led().await;
    write(&cluster, token, "held", 35).await;
    cluster.shut_down(3).await;
    write(&cluster, token, "missed", 70).await;
    cluster.shut_down(1).await;
    let before = cluster.net.log_bytes(3);
    cluster.start(3).await.unwrap();
    cluster.wait("n3 catches up", || cluster.value(3, "missed70")).await;
    assert_eq!((cluster.net.log_bytes(3) - before) / VALUE_LEN, 70);
}

#[tokio::test(start_paused = true)]
async fn retries_carry_no_entries_until_the_follower_replies_and_then_only_new_ones() {
    let (cluster, token) = Cluster::led().await;
    sleep(SETTLE).await;
    // n3 receives the first entry, but its reply is lost.
    cluster.net.cut(3, 1);
    write(&cluster, token, "held", 1).await;
    let before = cluster.net.log_bytes(3);
    write(&cluster, token, "missed", 5).await;
    cluster.net.heal();
    cluster.wait("n3 catches up", || cluster.value(3, "missed5")).await;
    assert_eq!((cluster.net.log_bytes(3) - before) / VALUE_LEN, 5);
}

#[tokio::test(start_paused = true)]
async fn a_probe_acknowledges_an_entry_only_after_the_follower_has_synced_it() {
    let (cluster, token) = Cluster::led().await;
    sleep(SETTLE).await;
    let matched = |node| cluster.group(1).matched(replica(node));
    let (synced, before) = (matched(3), cluster.net.log_bytes(3));
    cluster.hold_syncs(Some(3));
    write(&cluster, token, "unsynced", 1).await;
    assert!(cluster.group(3).log_bytes() > VALUE_LEN as u64, "n3 has appended the entry");

    // The append has timed out. Probes and heartbeats continue.
    let sent = cluster.net.log_bytes(3);
    sleep(3 * SETTLE).await;
    assert!(cluster.net.log_bytes(3) > sent, "the leader sends probes");
    assert!(matched(2) > synced);
    assert_eq!(matched(3), synced);
    for _ in 0..20 {
        assert!(cluster.group(1).status().unresponsive.contains(&replica(3)));
        sleep(cluster.settings.heartbeat_interval).await;
    }

    cluster.hold_syncs(None);
    cluster.wait("n3 acknowledges", || (matched(3) == matched(2)).then_some(())).await;
    assert_eq!((cluster.net.log_bytes(3) - before) / VALUE_LEN, 1, "the entry is not sent again");
}
