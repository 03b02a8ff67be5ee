//! Shared heartbeats: they replace Raft's heartbeats, read probes and commit notices, and prove no more than they may.

use std::collections::BTreeSet;
use std::time::Duration;

use latitude_consensus::{LeaderToken, ProposeError};
use latitude_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::common::{Cluster, Kind, replica};

const WAIT: Duration = Duration::from_secs(10);
/// Twice the delay of the links.
const ROUND_TRIP: Duration = Duration::from_millis(10);
/// Much longer than Raft's lease and its election timeouts.
const LONG: Duration = Duration::from_secs(5);
/// All messages but shared heartbeats.
const OF_RANGE: &[Kind] = &[Kind::Heartbeat, Kind::Log];

/// A cluster whose leader, node 1, has sent only shared heartbeats for so long that Raft's leases have expired.
async fn sharing() -> (Cluster, LeaderToken) {
    let (cluster, token) = Cluster::led().await;
    cluster.put(1, token, "k", "old").await.expect("all are up");
    sleep(LONG).await;
    (cluster, token)
}

fn calls_of_range(cluster: &Cluster) -> usize {
    OF_RANGE.iter().map(|kind| cluster.net.calls_of(*kind)).sum()
}

#[tokio::test(start_paused = true)]
async fn a_range_keeps_its_leader_and_serves_reads_without_a_message_of_its_own() {
    let (cluster, token) = sharing().await;
    let before = calls_of_range(&cluster);
    sleep(LONG).await;
    let leader = cluster.group(1);
    assert_eq!(leader.idle_read_index().await, Some(2));
    assert_eq!(leader.read_index(WAIT).await, Ok(2));
    assert_eq!(calls_of_range(&cluster), before);
    assert_eq!(leader.leadership().token, Some(token));
    assert!(leader.status().unresponsive.is_empty() && !leader.leads_without_quorum());
    assert_eq!(cluster.group(2).idle_read_index().await, None, "a follower");
}

#[tokio::test(start_paused = true)]
async fn concurrent_reads_share_one_message() {
    let (cluster, _) = sharing().await;
    cluster.net.set_delay(Duration::from_millis(1));
    let before = cluster.net.calls_of(Kind::Shared);
    let reads = (0..100).map(|_| cluster.group(1).idle_read_index());
    assert_eq!(futures::future::join_all(reads).await, [Some(2); 100]);
    assert_eq!(cluster.net.calls_of(Kind::Shared) - before, 1);
}

#[tokio::test(start_paused = true)]
async fn a_write_takes_one_round_trip_and_one_message_for_each_follower() {
    let (cluster, token) = sharing().await;
    let (before, began) = (calls_of_range(&cluster), Instant::now());
    cluster.put(1, token, "k", "new").await.expect("openraft's lease is renewed");
    assert_eq!(began.elapsed(), ROUND_TRIP);
    sleep(ROUND_TRIP).await;
    assert_eq!([2, 3].map(|node| cluster.value(node, "k").unwrap()), ["new", "new"]);
    assert_eq!(calls_of_range(&cluster) - before, 2);
}

#[tokio::test(start_paused = true)]
async fn a_commit_index_is_held_back_for_at_most_30_ms_and_not_while_a_request_waits() {
    for (is_awaited, lag) in [(false, 30), (true, 6)] {
        let (cluster, token) = sharing().await;
        cluster.put(1, token, "k", "first").await.expect("all are up");
        cluster.put(1, token, "k", "second").await.expect("all are up");
        sleep(Duration::from_millis(1)).await;
        if is_awaited {
            cluster.group(1).pause_batching();
        }
        sleep(Duration::from_millis(lag)).await;
        assert_eq!(cluster.value(2, "k").unwrap(), "second", "{is_awaited}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_is_not_confirmed_by_a_voter_that_has_voted_again() {
    let (cluster, token) = sharing().await;
    // Node 1 learns nothing of the election.
    (1..=3).for_each(|node| cluster.net.block(node, &[Kind::Heartbeat]));
    cluster.net.block(1, OF_RANGE);
    cluster.group(2).fail_over(replica(1), false).await.expect("it runs");
    let (_, successor) = cluster.leader_other_than(1).await;
    sleep(2 * ROUND_TRIP).await;
    cluster.put(2, successor, "k", "new").await.expect("two are up");
    assert_eq!(cluster.group(1).leadership().token, Some(token));
    assert_eq!(cluster.group(1).idle_read_index().await, None);
    assert!(cluster.group(1).read_index(LONG).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_reply_with_a_higher_vote_confirms_no_read() {
    let (cluster, token) = sharing().await;
    cluster.net.isolate(1);
    let (node, successor) = cluster.leader_other_than(1).await;
    cluster.group(node).read_index(WAIT).await.expect("two are up");
    cluster.put(node, successor, "k", "new").await.expect("two are up");
    // Node 1 learns of the election only from the replies to its own appends.
    cluster.net.heal();
    cluster.net.block(1, OF_RANGE);
    // A leader with leases confirms a read with appends instead of shared heartbeats.
    cluster.net.promise_lease(1);
    assert_eq!(cluster.group(1).leadership().token, Some(token));
    assert!(cluster.group(1).read_index(WAIT).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_voted_for_another_is_not_confirmed_by_its_last_follower() {
    let (cluster, token) = sharing().await;
    cluster.net.cut(2, 3);
    cluster.group(2).fail_over(replica(1), false).await.expect("it runs");
    // Node 1 grants its vote, and receives no entry of the new leader.
    while cluster.group(1).leadership().term == token.term {
        sleep(Duration::from_millis(1)).await;
    }
    cluster.net.block(1, OF_RANGE);
    assert_eq!(cluster.group(3).leadership().leader, Some(replica(1)));
    assert_eq!(cluster.group(1).idle_read_index().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_read_is_not_confirmed_by_a_heartbeat_that_left_before_it_arrived() {
    let (cluster, _) = sharing().await;
    let late = async {
        sleep(ROUND_TRIP * 7 / 10).await;
        let began = Instant::now();
        assert_eq!(cluster.group(1).idle_read_index().await, Some(2));
        began.elapsed()
    };
    let (_, took) = tokio::join!(cluster.group(1).idle_read_index(), late);
    assert_eq!(took, ROUND_TRIP);
}

#[tokio::test(start_paused = true)]
async fn a_read_needs_a_quorum_of_a_configuration_that_is_not_applied_yet() {
    let (cluster, token) = sharing().await;
    let leader = cluster.group(1);
    let seen = leader.configuration().borrow().clone();
    // Nodes 4 and 5 do not exist, so the entry cannot commit.
    let voters = [[1, 2, 3], [1, 4, 5]].map(|set| BTreeSet::from(set.map(replica))).to_vec();
    let learners = BTreeSet::new();
    let change = leader.change_members(token, &seen, voters, &learners);
    assert!(timeout(5 * ROUND_TRIP, change).await.is_err());
    assert!(leader.status().joint);
    assert_eq!(leader.idle_read_index().await, None);
    assert!(leader.read_index(Duration::from_secs(1)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn shared_heartbeats_never_count_for_a_lease() {
    let (cluster, token) = sharing().await;
    [2, 3].into_iter().for_each(|node| cluster.net.block(node, OF_RANGE));
    // The proposal renews openraft's own lease.
    let (_, entry) = cluster.entry("k", "new");
    drop(cluster.group(1).propose(token, entry).await.expect("it is the leader"));
    let lease = cluster.settings.election_timeout_max;
    assert_eq!(cluster.group(1).lease_index(lease).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_serves_lease_reads_keeps_its_lease_while_it_is_idle() {
    let (cluster, _) = sharing().await;
    (1..=3).for_each(|node| cluster.net.promise_lease(node));
    sleep(LONG).await;
    let age = 2 * cluster.settings.heartbeat_interval;
    assert_eq!(cluster.group(1).lease_index(age).await, Ok(Some(2)));
}

#[tokio::test(start_paused = true)]
async fn a_commit_index_does_not_commit_an_entry_of_a_former_leader() {
    let (cluster, token) = sharing().await;
    cluster.net.isolate(1);
    let (_, entry) = cluster.entry("k", "never committed");
    drop(cluster.group(1).propose(token, entry).await.expect("its lease still lasts"));
    let (leader, successor) = cluster.leader_other_than(1).await;
    assert_eq!(cluster.group(1).status().last_index, 3);
    sleep(2 * ROUND_TRIP).await;
    cluster.put(leader, successor, "other", "new").await.expect("two are up");
    // Node 1 follows the new leader and learns its commit index, but receives no entries.
    cluster.net.heal();
    cluster.net.block(1, &[Kind::Log]);
    sleep(LONG).await;
    assert_eq!(cluster.group(1).leadership().leader, Some(successor.replica));
    assert_eq!(cluster.value(1, "k").unwrap(), "old");
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_misses_heartbeats_cannot_depose_the_leader() {
    let (cluster, token) = sharing().await;
    // Node 3 campaigns, and reaches both others.
    cluster.net.block(3, &[Kind::Shared, Kind::Heartbeat, Kind::Log]);
    sleep(LONG).await;
    assert!(cluster.net.calls(3, 1) > 0 && cluster.net.calls(3, 2) > 0);
    assert_eq!(cluster.group(1).leadership().token, Some(token));
    assert_eq!(cluster.group(1).status().unresponsive_voters(), [NodeId(3)]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_pauses_its_heartbeats_and_rejects_writes() {
    let (cluster, token) = sharing().await;
    cluster.net.isolate(1);
    let lease = cluster.settings.election_timeout_max;
    sleep(lease * 5 / 4).await;
    let before = cluster.net.calls(1, 2);
    assert!(cluster.group(1).leads_without_quorum());
    assert_eq!(cluster.put(1, token, "k", "new").await, Err(ProposeError::NoQuorum));
    sleep(lease).await;
    assert_eq!(cluster.net.calls(1, 2), before);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_begun_a_transfer_sends_no_shared_heartbeat() {
    let (cluster, _) = sharing().await;
    [2, 3].into_iter().for_each(|node| cluster.net.block(node, &[Kind::Log]));
    cluster.group(1).start_transfer(replica(2)).await.expect("it keeps up");
    let before = cluster.net.calls_of(Kind::Shared);
    assert_eq!(cluster.group(1).idle_read_index().await, None);
    sleep(cluster.settings.election_timeout_min).await;
    assert_eq!(cluster.net.calls_of(Kind::Shared), before);
    cluster.net.heal();
    let term = cluster.group(1).leadership().term;
    let is_elected = |node| cluster.group(node).leadership().token.filter(|it| it.term > term);
    cluster.wait("an election follows", || (1..=3).find_map(is_elected)).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_answers_only_from_memory_is_unresponsive() {
    let (cluster, token) = sharing().await;
    cluster.net.block(3, OF_RANGE);
    cluster.put(1, token, "k", "new").await.expect("two are up");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.group(1).status().unresponsive_voters(), [NodeId(3)]);
    cluster.net.heal();
    sleep(Duration::from_secs(1)).await;
    assert!(cluster.group(1).status().unresponsive.is_empty());
}

#[tokio::test(start_paused = true)]
async fn followers_of_an_older_version_get_heartbeats_probes_and_commit_notices_of_their_range() {
    for older in [&[3][..], &[2, 3]] {
        let (cluster, token) = sharing().await;
        older.iter().for_each(|node| cluster.net.block(*node, &[Kind::Shared]));
        sleep(LONG).await;
        let written = cluster.put(1, token, "k", "new").await.expect("all are up");
        sleep(ROUND_TRIP).await;
        assert_eq!([2, 3].map(|node| cluster.value(node, "k").unwrap()), ["new", "new"]);
        let began = Instant::now();
        assert_eq!(cluster.group(1).read_index(WAIT).await, Ok(written.at.index));
        assert_eq!(began.elapsed(), ROUND_TRIP);
        assert!(cluster.group(1).status().unresponsive.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_follower_accepts_shared_heartbeats_again() {
    let (mut cluster, _) = sharing().await;
    cluster.crash(3).await;
    cluster.start(3).await.expect("its store is intact");
    sleep(LONG).await;
    let before = calls_of_range(&cluster);
    sleep(LONG).await;
    assert_eq!(calls_of_range(&cluster), before);
    assert_eq!(cluster.value(3, "k").unwrap(), "old");
}
