//! The time until a new leader is elected, and until it commits.

use std::time::Duration;

use latitude_consensus::LeaderToken;
use tokio::time::{Instant, sleep};

use crate::common::{Cluster, replica};

const ROUND_TRIP: Duration = Duration::from_millis(80);

async fn distant() -> (Cluster, LeaderToken) {
    Cluster::with_delay(ROUND_TRIP / 2).await.lead().await
}

/// Writes at node 1, and returns the last index.
async fn write(cluster: &Cluster, token: LeaderToken, count: usize) -> u64 {
    for _ in 0..count {
        cluster.put(1, token, "k", "v").await.expect("a quorum is up");
    }
    cluster.group(1).status().last_index
}

/// The round trips until a node has applied an entry.
async fn rounds_until_applied(cluster: &Cluster, node: u32, index: u64) -> u128 {
    let began = Instant::now();
    let is_applied = || (cluster.group(node).applied_position().0.index >= index).then_some(());
    cluster.wait("the entry is applied", is_applied).await;
    began.elapsed().as_millis() / ROUND_TRIP.as_millis()
}

#[tokio::test(start_paused = true)]
async fn a_restarted_follower_renews_its_lease_but_joins_an_early_election() {
    for is_early in [false, true] {
        let (mut cluster, token) = distant().await;
        let last = write(&cluster, token, 1).await;
        cluster.crash(1).await;
        for node in [2, 3] {
            cluster.crash(node).await;
            cluster.start(node).await.expect("its disk is intact");
        }
        if is_early {
            cluster.group(2).fail_over(replica(1), false).await.expect("it runs");
            assert_eq!(rounds_until_applied(&cluster, 2, last + 1).await, 2);
        } else {
            let before = cluster.net.log_bytes(1);
            sleep(cluster.settings.election_timeout_max).await;
            assert_eq!(cluster.net.log_bytes(1), before, "no replica has campaigned");
            cluster.leader().await;
        }
    }
}

/// Node 1 is dead, and the follower `behind` lacks its last entry. Returns that entry's index.
async fn without_leader(behind: Option<u32>) -> (Cluster, LeaderToken, u64) {
    let (mut cluster, token) = distant().await;
    cluster.applied_everywhere(write(&cluster, token, 1).await).await;
    behind.into_iter().for_each(|node| cluster.net.isolate(node));
    let last = write(&cluster, token, 1).await;
    sleep(2 * ROUND_TRIP).await;
    cluster.crash(1).await;
    cluster.net.heal();
    (cluster, token, last)
}

#[tokio::test(start_paused = true)]
async fn the_longer_log_wins_without_a_comparison_whoever_campaigns() {
    // The voter that is behind, the early candidates, the winner, its terms, and the half round trips that it needs.
    for (behind, candidates, winner, terms, halves) in [
        (None, &[2][..], 2, 1, 2),
        (None, &[3], 3, 1, 2),
        (None, &[2, 3], 3, 1, 2),
        (Some(2), &[2], 3, 2, 3),
        (Some(2), &[3], 3, 1, 2),
        (Some(2), &[2, 3], 3, 1, 2),
        (Some(3), &[2], 2, 1, 2),
        (Some(3), &[3], 2, 2, 3),
        (Some(3), &[2, 3], 2, 2, 3),
    ] {
        let (cluster, token, last) = without_leader(behind).await;
        let began = Instant::now();
        for node in candidates {
            cluster.group(*node).fail_over(replica(1), false).await.expect("it runs");
        }
        let (leader, won) = cluster.leader().await;
        let took = 2 * began.elapsed().as_millis() / ROUND_TRIP.as_millis();
        let found = (leader, won.term - token.term, took);
        assert_eq!(found, (winner, terms, halves), "{behind:?}, {candidates:?}");
        assert!(rounds_until_applied(&cluster, winner, last + 1).await <= 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_promises_a_lease_does_not_outbid() {
    let (cluster, token, _) = without_leader(Some(3)).await;
    cluster.net.promise_lease(2);
    cluster.group(3).fail_over(replica(1), false).await.expect("it runs");
    sleep(cluster.settings.heartbeat_interval + 2 * ROUND_TRIP).await;
    assert_eq!(cluster.group(2).leadership().term, token.term);
}

#[tokio::test(start_paused = true)]
async fn a_vote_request_that_arrives_after_the_election_deposes_nobody() {
    let (cluster, token, last) = without_leader(Some(2)).await;
    cluster.net.set_detour(3, 4 * ROUND_TRIP);
    cluster.group(2).fail_over(replica(1), false).await.expect("it runs");
    sleep(ROUND_TRIP / 8).await;
    cluster.net.set_detour(3, Duration::ZERO);
    cluster.group(3).fail_over(replica(1), false).await.expect("it runs");
    let (leader, won) = cluster.leader().await;
    assert_eq!((leader, won.term), (3, token.term + 1));
    sleep(8 * ROUND_TRIP).await;
    assert_eq!(cluster.group(3).leadership().token, Some(won));
    assert_eq!(cluster.group(2).status().last_index, last + 1);
}

/// The lease before the restart may have been longer.
#[tokio::test(start_paused = true)]
async fn a_silent_replica_does_not_campaign_after_its_renewed_lease() {
    let (mut cluster, _) = distant().await;
    let silence = 5 * cluster.settings.election_timeout_max;
    cluster.silence = Some(silence);
    cluster.crash(1).await;
    cluster.crash(2).await;
    cluster.start(2).await.expect("its disk is intact");
    sleep(silence - ROUND_TRIP).await;
    assert_eq!(cluster.net.calls(2, 3), 0);
    assert_eq!(cluster.group(3).leadership().token, None, "it does not vote either");
    cluster.leader().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_search_for_the_end_of_a_voters_log() {
    // openraft's first append has at most 8 entries.
    for (missed, rounds) in [(0, 2), (5, 2), (50, 3)] {
        let (mut cluster, token) = distant().await;
        write(&cluster, token, 100).await;
        cluster.net.isolate(3);
        let last = write(&cluster, token, missed).await;
        cluster.crash(1).await;
        cluster.net.heal();
        cluster.net.isolate(1);
        cluster.group(2).fail_over(replica(1), false).await.expect("it runs");
        assert_eq!(rounds_until_applied(&cluster, 2, last + 1).await, rounds, "{missed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_missed_the_election_reports_the_end_of_its_log_with_its_conflict() {
    let (cluster, token) = distant().await;
    write(&cluster, token, 300).await;
    cluster.net.isolate(3);
    let last = write(&cluster, token, 3).await;
    cluster.group(1).start_transfer(replica(2)).await.expect("it keeps up");
    // Node 2 has sent its vote requests, and wins half a round trip later.
    sleep(ROUND_TRIP).await;
    cluster.net.heal();
    cluster.net.cut(1, 3);
    sleep(ROUND_TRIP * 5 / 2).await;
    assert_eq!(cluster.group(3).status().last_index, last + 1);
}

/// The backlog exceeds the bytes that a replica reads ahead.
#[tokio::test(start_paused = true)]
async fn a_new_leader_applies_a_large_backlog_that_commits_at_once() {
    let (mut cluster, token) = Cluster::led().await;
    write(&cluster, token, 1).await;
    cluster.net.isolate(1);
    let value = |number: usize| format!("{number:02}").repeat(150_000);
    for number in 0..30 {
        let (_, entry) = cluster.entry(&number.to_string(), &value(number));
        drop(cluster.group(1).propose(token, entry).await.expect("its lease still lasts"));
    }
    sleep(ROUND_TRIP).await;
    cluster.crash(3).await;
    cluster.crash(1).await;
    cluster.start(1).await.expect("its disk is intact");
    cluster.net.heal();
    cluster.wait("n1 applies", || cluster.value(1, "29")).await;
    assert!((0..30).all(|number| cluster.value(1, &number.to_string()) == Some(value(number))));
}
