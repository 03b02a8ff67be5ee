//! Tests with three replicas: elections, proposals, reads, leader transfers and partitions.

use std::time::Duration;

use crate::common::{Cluster, RANGE, replica, written};
use latitude_consensus::{
    DispatchError, LeaderToken, LogPosition, ProposeError, ReadError, TransferError,
};
use latitude_types::{Generation, NodeId, RangeId};

use tokio::time::Instant;

const WAIT: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn a_new_range_elects_a_leader_at_once_and_accepts_writes() {
    let begun = Instant::now();
    let (cluster, token) = Cluster::led().await;
    assert!(
        begun.elapsed() < cluster.settings.election_timeout_min,
        "no replica waits for an election timeout: {:?}",
        begun.elapsed()
    );
    assert_eq!(token, LeaderToken { term: 1, replica: replica(1) });
    let appended = cluster.put(1, token, "k", "v").await.expect("all are up");
    assert!(written(&appended), "{appended:?}");
    assert_eq!(appended.at, LogPosition { term: 1, index: 2 }, "after the birth and the election");
    let read = cluster.group(1).read_index(WAIT).await.expect("all are up");
    assert_eq!(read, 2);
    cluster.applied_everywhere(read).await;
    for node in 1..=3 {
        assert_eq!(cluster.value(node, "k").as_deref(), Some("v"), "node {node}");
        let leadership = cluster.group(node).leadership();
        assert_eq!((leadership.term, leadership.leader), (1, Some(replica(1))));
        assert_eq!(leadership.token.is_some(), node == 1);
        assert_eq!(cluster.group(node).voters(), (1..=3).map(replica).collect());
        assert_eq!(cluster.group(node).applied_position().0, appended.at);
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_campaign_at_birth_a_leader_is_elected_after_a_timeout() {
    let cluster = Cluster::new().await;
    let (leader, token) = cluster.leader().await;
    cluster.group(leader).read_index(WAIT).await.expect("all are up");
    assert!(written(&cluster.put(leader, token, "k", "v").await.expect("all are up")));
}

#[tokio::test(start_paused = true)]
async fn a_first_campaign_that_reached_no_replica_is_repeated() {
    let cluster = Cluster::new().await;
    let begun = Instant::now();
    cluster.net.isolate(1);
    cluster.group(1).campaign_at_birth().await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    cluster.net.heal();
    cluster.group(1).repeat_first_campaign().await;
    assert_eq!(cluster.leader().await.1, LeaderToken { term: 1, replica: replica(1) });
    assert!(begun.elapsed() < cluster.settings.election_timeout_min, "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_late_campaign_at_birth_does_not_depose_the_leader() {
    let cluster = Cluster::new().await;
    // Node 3 receives no messages, but the other nodes receive its messages.
    cluster.net.cut(1, 3);
    cluster.net.cut(2, 3);
    cluster.group(1).campaign_at_birth().await;
    let (_, token) = cluster.leader().await;
    cluster.group(1).read_index(WAIT).await.expect("a quorum is up");
    assert_eq!(cluster.group(3).leadership().term, 0, "it knows of no vote");
    cluster.group(3).campaign_at_birth().await;
    tokio::time::sleep(cluster.settings.heartbeat_interval).await;
    cluster.net.heal();
    tokio::time::sleep(4 * cluster.settings.election_timeout_max).await;
    assert_eq!(cluster.group(1).leadership().token, Some(token), "the leader is still the same");
    assert_eq!(cluster.group(3).leadership().leader, Some(replica(1)));
}

#[tokio::test(start_paused = true)]
async fn a_proposal_under_an_earlier_leadership_is_refused_and_never_appended() {
    let (cluster, first) = Cluster::led().await;
    cluster.put(1, first, "k", "first").await.expect("all are up");
    cluster.applied_everywhere(2).await;
    cluster.group(1).transfer_leader(NodeId(2)).await.expect("node 2 has everything");
    let (leader, second) = cluster.leader_other_than(1).await;
    assert_eq!((leader, second.replica), (2, replica(2)));
    assert!(second.term > first.term);
    let refused = cluster.put(1, first, "k", "stale").await;
    assert!(matches!(refused, Err(ProposeError::NotLeader(_))), "{refused:?}");

    // The same holds when this replica leads again.
    let read = cluster.group(2).read_index(WAIT).await.expect("all are up");
    cluster.applied_everywhere(read).await;
    transfer_when_caught_up(&cluster, 2, 1).await;
    let (leader, third) = cluster.leader_other_than(2).await;
    assert_eq!(leader, 1);
    cluster.group(1).read_index(WAIT).await.expect("all are up");
    let before = cluster.group(1).status().last_index;
    let refused = cluster.put(1, first, "k", "stale").await;
    assert_eq!(refused, Err(ProposeError::NotLeader(Some(replica(1)))));
    let appended = cluster.put(1, third, "other", "x").await.expect("all are up");
    assert_eq!(appended.at.index, before + 1, "the refused one took no place in the log");
    cluster.applied_everywhere(before + 1).await;
    for node in 1..=3 {
        assert_eq!(cluster.value(node, "k").as_deref(), Some("first"), "node {node}");
    }
}

async fn transfer_when_caught_up(cluster: &Cluster, from: u32, to: u32) {
    let group = cluster.group(from);
    cluster
        .wait("the target has caught up", || {
            group.status().caught_up.contains(&replica(to)).then_some(())
        })
        .await;
    group.transfer_leader(NodeId(to)).await.expect("it has everything");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_rejects_proposals_until_a_quorum_has_acknowledged_it() {
    let cluster = Cluster::with_delay(Duration::from_millis(100)).await;
    cluster.group(1).campaign_at_birth().await;
    let (_, token) = cluster.leader().await;
    assert_eq!(cluster.put(1, token, "k", "early").await, Err(ProposeError::NoQuorum));
    assert_eq!(cluster.group(1).status().unresponsive_voters(), [], "no voter had time to answer");
    let read = cluster.group(1).read_index(WAIT).await.expect("all are up");
    assert_eq!(read, 1, "its own first entry");
    let appended = cluster.put(1, token, "k", "v").await.expect("all are up");
    assert_eq!(appended.at.index, 2, "the refused one took no place in the log");
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_commits_nothing_and_its_successor_overwrites_its_entries() {
    let (cluster, token) = Cluster::led().await;
    cluster.put(1, token, "k", "before").await.expect("all are up");
    cluster.net.isolate(1);
    // The leader accepts the entry, because its last acknowledgements are recent. No quorum can commit it.
    let (_, entry) = cluster.entry("k", "cut off");
    let pending = cluster.group(1).propose(token, entry).await.expect("it leads");
    let mut pending = Box::pin(pending);
    assert!(futures::poll!(&mut pending).is_pending());
    let read = cluster.group(1).read_index(WAIT).await;
    assert_eq!(read, Err(ReadError::NoQuorum { replied: vec![] }));

    tokio::time::sleep(cluster.settings.election_timeout_max).await;
    let refused = cluster.put(1, token, "k", "too late").await;
    assert!(
        matches!(refused, Err(ProposeError::NoQuorum | ProposeError::NotLeader(_))),
        "{refused:?}"
    );
    let (leader, successor) = cluster.leader_other_than(1).await;
    cluster.group(leader).read_index(WAIT).await.expect("two are up");
    assert!(written(&cluster.put(leader, successor, "k", "after").await.expect("two are up")));
    assert!(futures::poll!(&mut pending).is_pending());
    assert_eq!(cluster.value(1, "k").as_deref(), Some("before"));

    cluster.net.heal();
    assert_eq!(pending.await, Err(ProposeError::Unknown));
    let read = cluster.group(leader).read_index(WAIT).await.expect("all are up");
    cluster.applied_everywhere(read).await;
    for node in 1..=3 {
        assert_eq!(cluster.value(node, "k").as_deref(), Some("after"), "node {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_rejects_proposals_at_once() {
    let (cluster, token) = Cluster::led().await;
    // No message reaches the leader, so it does not learn of any election.
    cluster.net.isolate(1);
    tokio::time::sleep(cluster.settings.election_timeout_max).await;
    assert_eq!(cluster.group(1).leadership().token, Some(token));
    let asked = Instant::now();
    assert_eq!(cluster.put(1, token, "k", "v").await, Err(ProposeError::NoQuorum));
    assert_eq!(asked.elapsed(), Duration::ZERO);
    assert_eq!(cluster.group(1).status().unresponsive_voters(), [NodeId(2), NodeId(3)]);
}

#[tokio::test(start_paused = true)]
async fn reads_and_proposals_at_a_follower_name_the_leader() {
    let (cluster, token) = Cluster::led().await;
    cluster.applied_everywhere(1).await;
    let there = Some(replica(1));
    assert_eq!(cluster.group(2).read_index(WAIT).await, Err(ReadError::NotLeader(there)));
    let stolen = LeaderToken { replica: replica(2), ..token };
    for token in [token, stolen] {
        let refused = cluster.put(2, token, "k", "v").await;
        assert_eq!(refused, Err(ProposeError::NotLeader(there)));
    }
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_only_to_a_voter_that_keeps_up() {
    let (cluster, token) = Cluster::led().await;
    let group = cluster.group(1);
    cluster.applied_everywhere(1).await;
    let follower = cluster.group(2).transfer_leader(NodeId(2)).await;
    assert_eq!(follower, Err(TransferError::NotLeader));
    let stranger = group.transfer_leader(NodeId(9)).await;
    assert_eq!(stranger, Err(TransferError::NotVoter(NodeId(9))));
    assert_eq!(group.transfer_leader(NodeId(1)).await, Ok(()), "it leads already");
    cluster.net.cut(1, 3);
    cluster.put(1, token, "k", "v").await.expect("two are up");
    assert_eq!(group.transfer_leader(NodeId(3)).await, Err(TransferError::Behind(NodeId(3))));
    assert_eq!(group.leadership().token, Some(token), "a refused transfer changes nothing");

    transfer_when_caught_up(&cluster, 1, 2).await;
    let begun = Instant::now();
    let (leader, token) = cluster.leader_other_than(1).await;
    assert_eq!(leader, 2);
    assert!(
        begun.elapsed() < cluster.settings.election_timeout_min,
        "no replica waits for an election timeout: {:?}",
        begun.elapsed()
    );
    cluster.net.heal();
    cluster.group(2).read_index(WAIT).await.expect("all are up");
    assert!(written(&cluster.put(2, token, "k", "w").await.expect("all are up")));
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_while_entries_are_always_in_flight() {
    let (cluster, token) = Cluster::with_delay(Duration::from_millis(10)).await.lead().await;
    let group = cluster.group(1);
    let writes = futures::future::join_all((0..200).map(async |at| {
        tokio::time::sleep(Duration::from_millis(2) * at).await;
        cluster.put(1, token, "k", "v").await
    }));
    let transfer = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(!group.status().caught_up.contains(&replica(2)));
        group.transfer_leader(NodeId(2)).await.expect("it keeps up");
        let begun = Instant::now();
        assert_eq!(cluster.leader_other_than(1).await.0, 2);
        assert!(begun.elapsed() < cluster.settings.election_timeout_min, "{:?}", begun.elapsed());
    };
    tokio::join!(writes, transfer);
}

/// A regression test from the simulation: a leader starts a transfer while connections break and clients keep
/// reading. Its read-index messages must not keep the other replicas from electing a new leader.
#[tokio::test(start_paused = true)]
async fn reads_do_not_block_the_election_after_a_lost_transfer() {
    let (cluster, token) = Cluster::led().await;
    let group = cluster.group(1);
    cluster.put(1, token, "k", "before").await.expect("all are up");
    cluster
        .wait("all have everything", || {
            group.status().caught_up.contains(&replica(3)).then_some(())
        })
        .await;
    cluster.net.cut(1, 3);
    group.start_transfer(replica(3)).await.expect("it was caught up at its last reply");
    let deadline = Instant::now() + 4 * cluster.settings.election_timeout_max;
    while group.leadership().leader == Some(replica(1)) {
        assert!(Instant::now() < deadline, "no other replica was elected");
        let read = group.read_index(cluster.settings.heartbeat_interval).await;
        assert!(matches!(read, Err(ReadError::NotLeader(_))), "{read:?}");
        tokio::time::sleep(cluster.settings.heartbeat_interval / 2).await;
    }
    let (leader, successor) = cluster.leader_other_than(1).await;
    cluster.group(leader).read_index(WAIT).await.expect("it reaches a quorum");
    assert!(written(&cluster.put(leader, successor, "k", "after").await.expect("two are up")));
}

#[tokio::test(start_paused = true)]
async fn leadership_is_not_transferred_to_an_unresponsive_voter() {
    let (cluster, _) = Cluster::led().await;
    let group = cluster.group(1);
    cluster.wait("all are caught up", || (group.status().caught_up.len() == 3).then_some(())).await;
    cluster.net.cut(1, 3);
    assert!(group.keeps_up(&group.status(), replica(3)), "it has answered until now");
    assert_eq!(group.transfer_leader(NodeId(3)).await, Err(TransferError::Behind(NodeId(3))));
    tokio::time::sleep(4 * cluster.settings.heartbeat_interval).await;
    let status = group.status();
    assert!(status.caught_up.contains(&replica(3)), "nothing was written since");
    assert_eq!(status.unresponsive_voters(), [NodeId(3)]);
    assert_eq!(group.transfer_leader(NodeId(3)).await, Err(TransferError::Behind(NodeId(3))));
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_never_replied_is_unresponsive_after_the_timeout() {
    let cluster = Cluster::new().await;
    cluster.net.isolate(3);
    cluster.group(1).campaign_at_birth().await;
    cluster.leader().await;
    assert_eq!(cluster.group(1).status().unresponsive_voters(), []);
    tokio::time::sleep(3 * cluster.settings.heartbeat_interval).await;
    assert_eq!(cluster.group(1).status().unresponsive_voters(), [NodeId(3)]);
    cluster.net.heal();
    tokio::time::sleep(3 * cluster.settings.heartbeat_interval).await;
    assert_eq!(cluster.group(1).status().unresponsive_voters(), []);
}

#[tokio::test(start_paused = true)]
async fn a_message_for_another_range_or_generation_is_rejected() {
    let (cluster, _) = Cluster::led().await;
    let registry = &cluster.node(2).registry;
    for (range, generation) in
        [(RANGE, Generation(0)), (RANGE, Generation(2)), (RangeId(8), Generation(1))]
    {
        let refused = registry.dispatch(NodeId(1), range, generation, b"anything").err();
        assert_eq!(refused, Some(DispatchError::NotHere(range, generation)));
    }
    let garbage = registry.dispatch(NodeId(1), RANGE, Generation(1), b"anything").err();
    assert!(matches!(garbage, Some(DispatchError::Failed(_))), "{garbage:?}");
}

#[tokio::test(start_paused = true)]
async fn a_dead_peer_costs_a_few_messages_a_second_busy_or_idle() {
    let (mut cluster, token) = Cluster::led().await;
    cluster.applied_everywhere(1).await;
    cluster.crash(3).await;
    // There is no connection: every call fails at once, so a loop without a pause would be fastest.
    cluster.net.cut(1, 3);
    let minute = Duration::from_secs(60);
    // Allow one heartbeat and one replication attempt per interval, plus 50%.
    let bound =
        3 * minute.as_millis() as usize / cluster.settings.heartbeat_interval.as_millis() as usize;
    for busy in [false, true] {
        let before = cluster.net.calls(1, 3);
        let begun = Instant::now();
        while begun.elapsed() < minute {
            if busy {
                cluster.put(1, token, "k", "v").await.expect("two are up");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let calls = cluster.net.calls(1, 3) - before;
        assert!(calls > 0, "the leader keeps trying");
        assert!(
            calls <= bound,
            "{calls} calls in a minute, busy: {busy}; at most {bound} expected"
        );
    }
    assert_eq!(cluster.group(1).leadership().token, Some(token));
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_missed_more_than_a_request_carries_catches_up() {
    let (cluster, token) = Cluster::led().await;
    cluster.net.isolate(3);
    let large = "x".repeat(300 << 10);
    for i in 0..12 {
        cluster.put(1, token, &format!("k{i}"), &large).await.expect("two are up");
    }
    cluster.net.heal();
    let read = cluster.group(1).read_index(WAIT).await.expect("all are up");
    cluster.applied_everywhere(read).await;
    for i in 0..12 {
        assert_eq!(cluster.value(3, &format!("k{i}")).as_ref(), Some(&large), "k{i}");
    }
}

#[tokio::test(start_paused = true)]
async fn reads_contact_only_a_prompt_quorum_until_it_fails() {
    let (cluster, _) = Cluster::led().await;
    cluster.net.set_delay(Duration::ZERO);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let read = async || {
        cluster.group(1).read_index(Duration::from_millis(5)).await.expect("a quorum answers")
    };
    let calls = || [2, 3].map(|node| cluster.net.calls(1, node));
    let before = calls();
    for _ in 0..100 {
        read().await;
    }
    let asked = [0, 1].map(|at| calls()[at] - before[at]);
    assert!((100..110).contains(&(asked[0] + asked[1])), "{asked:?}");
    cluster.net.cut(1, if asked[0] > asked[1] { 2 } else { 3 });
    read().await;
}

/// Three voters after a run of writes. Node 3 replies 3 ms later than node 2.
async fn with_a_spare_follower() -> (Cluster, LeaderToken) {
    let (cluster, token) = Cluster::with_delay(Duration::from_millis(1)).await.lead().await;
    cluster.net.set_detour(3, Duration::from_millis(3));
    // The followers accept their first shared heartbeat.
    tokio::time::sleep(2 * cluster.settings.heartbeat_interval).await;
    put_many(&cluster, token, 20).await;
    (cluster, token)
}

/// Writes sequentially. Returns the last index, and the number of calls to nodes 2 and 3.
async fn put_many(cluster: &Cluster, token: LeaderToken, count: usize) -> (u64, [usize; 2]) {
    let calls = || [2, 3].map(|node| cluster.net.calls(1, node));
    let (before, mut last) = (calls(), 0);
    for _ in 0..count {
        last = cluster.put(1, token, "k", "v").await.expect("a quorum answers").at.index;
    }
    (last, [0, 1].map(|at| calls()[at] - before[at]))
}

#[tokio::test(start_paused = true)]
async fn a_follower_outside_the_quorum_gets_every_entry_in_fewer_messages() {
    let (cluster, token) = with_a_spare_follower().await;
    let (last, [prompt, spare]) = put_many(&cluster, token, 100).await;
    assert!(prompt >= 100 && spare <= 12, "{prompt}, {spare}");
    tokio::time::sleep(Duration::from_millis(15)).await;
    assert_eq!(cluster.group(3).applied_position().0.index, last);

    put_many(&cluster, token, 20).await;
    cluster.group(1).pause_batching();
    let (_, [_, awaited]) = put_many(&cluster, token, 100).await;
    assert!(awaited >= 100, "{awaited}");
}

#[tokio::test(start_paused = true)]
async fn a_follower_in_the_quorum_applies_in_batches_unless_a_request_waits() {
    let (cluster, token) = with_a_spare_follower().await;
    let applied = || cluster.group(2).applied_position().0.index;
    let batches_of_100 = async || {
        let (mut positions, mut last) = (Vec::new(), 0);
        for _ in 0..100 {
            (last, _) = put_many(&cluster, token, 1).await;
            positions.push(applied());
        }
        positions.dedup();
        tokio::time::sleep(Duration::from_millis(15)).await;
        assert_eq!(applied(), last);
        positions.len()
    };
    let batches = batches_of_100().await;
    assert!((5..=12).contains(&batches), "{batches}");
    cluster.group(1).pause_batching();
    assert_eq!(batches_of_100().await, 100);
}

#[tokio::test(start_paused = true)]
async fn a_spare_follower_takes_the_place_of_one_that_fails() {
    let (cluster, token) = with_a_spare_follower().await;
    cluster.net.isolate(2);
    let began = Instant::now();
    put_many(&cluster, token, 100).await;
    // Allow one round trip per write, and one wait for a batch.
    assert!(began.elapsed() <= Duration::from_millis(100 * 5 + 20), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_busy_range_can_be_transferred_to_a_spare_follower() {
    let (cluster, token) = with_a_spare_follower().await;
    let (mut last, mut refused) = (0, 0);
    while cluster.group(1).transfer_leader(NodeId(3)).await.is_err() {
        (last, _) = put_many(&cluster, token, 1).await;
        refused += 1;
        assert!(refused < 10, "it never counts as caught up");
    }
    assert_eq!(cluster.leader_other_than(1).await.0, 3);
    assert!(cluster.group(3).read_index(WAIT).await.expect("all are up") > last);
}

#[tokio::test(start_paused = true)]
async fn a_spare_follower_lets_the_one_with_the_longer_log_succeed_a_lost_leader() {
    let (cluster, token) = with_a_spare_follower().await;
    let (last, _) = put_many(&cluster, token, 1).await;
    cluster.net.isolate(1);
    let began = Instant::now();
    assert!(cluster.group(3).status().last_index < last);
    cluster.group(3).fail_over(replica(1), true).await.expect("it runs");
    assert_eq!(cluster.leader_other_than(1).await.0, 2);
    assert!(began.elapsed() < cluster.settings.election_timeout_min, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_log_write_bounds_only_its_own_key_until_a_restart() {
    let (mut cluster, token) = Cluster::led().await;
    let (last, _) = put_many(&cluster, token, 2).await;
    cluster.applied_everywhere(last).await;
    let unwritten = latitude_types::Key::new(b"never written").unwrap();
    let is_older_than_last_entry = |cluster: &Cluster| {
        let base = cluster.group(2).summary().expect("it runs");
        base.versions.is_older(&base.meta, &unwritten, base.meta.last_commit_ts.time)
    };
    assert!(is_older_than_last_entry(&cluster));

    // The store does not record the bounds.
    cluster.shut_down(2).await;
    cluster.start(2).await.expect("its store is intact");
    assert!(!is_older_than_last_entry(&cluster));
}
