//! Guards, waiting clients and observers, when replies are late or lost.

use std::time::Duration;

use latitude_client::wire::EventKind;
use latitude_client::{Error, Keyspace, Reason};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{Act, Cluster, NODES, Seen, event, frame, heartbeat, put};

const TTL: Duration = Duration::from_secs(10);
/// The TTL less twice the maximum clock offset.
const VALID: Duration = Duration::from_secs(9);
const HOUR: Duration = Duration::from_secs(3600);

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// A cluster and a handle whose routes and connections are ready.
async fn start() -> (Cluster, Keyspace) {
    let cluster = Cluster::start().await;
    let locks = cluster.client().keyspace("jobs");
    locks.get("job").await.unwrap();
    (cluster, locks)
}

fn all_nodes(cluster: &Cluster, act: &Act) {
    NODES.into_iter().for_each(|node| cluster.set_default(node, act.clone()));
}

fn seen(cluster: &Cluster, name: &str) -> Vec<Seen> {
    let is_named = |seen: &Seen| seen.command.operation.as_ref().unwrap().traits().name == name;
    cluster.seen().into_iter().filter(is_named).collect()
}

async fn is_taken(locks: &Keyspace) -> bool {
    locks.get("job").await.unwrap().value.is_some()
}

fn no_quorum() -> Act {
    Act::Fail(Error::new(Reason::NoQuorum, "two voters are down"))
}

#[tokio::test(start_paused = true)]
async fn a_guard_renews_at_each_third_of_its_time_until_it_is_dropped() {
    let (cluster, locks) = start().await;
    let began = Instant::now();
    let guard = locks.lock("job", TTL).await.unwrap();
    assert!(locks.try_lock("job", TTL).await.unwrap().is_none());
    assert!(timeout(secs(10), guard.lost()).await.is_err());
    let renewed: Vec<_> = seen(&cluster, "renew_lock").iter().map(|seen| seen.at - began).collect();
    assert_eq!(renewed, [secs(3), secs(6), secs(9)]);
    assert_eq!(guard.remaining(), secs(8));

    drop(guard);
    sleep(TTL).await;
    assert!(!is_taken(&locks).await);
    assert_eq!(seen(&cluster, "renew_lock").len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_guard_counts_from_the_first_sending_of_its_request() {
    let (cluster, locks) = start().await;
    // The first attempt takes the lock. Only a retry gets the reply.
    cluster.script(1, [Act::ApplyOnly]);
    let began = Instant::now();
    let guard = locks.lock("job", TTL).await.unwrap();
    assert!(began.elapsed() >= secs(1));
    assert_eq!(guard.remaining(), VALID - began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_is_too_late_gives_no_guard_and_the_lock_is_taken_again() {
    let (cluster, locks) = start().await;
    cluster.script(1, [Act::ApplyOnly]);
    all_nodes(&cluster, &no_quorum());
    let (guard, late) = tokio::join!(locks.try_lock("job", secs(3)), async {
        sleep(secs(6)).await;
        all_nodes(&cluster, &Act::Serve);
        cluster.now()
    });
    let guard = guard.unwrap().unwrap();
    assert!(guard.fence() >= late.0);
    assert_eq!(guard.remaining(), secs(2));
    assert!(!seen(&cluster, "unlock").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_guard_survives_an_outage_that_ends_before_its_deadline() {
    let (cluster, locks) = start().await;
    let guard = locks.lock("job", TTL).await.unwrap();
    all_nodes(&cluster, &no_quorum());
    sleep(secs(8)).await;
    all_nodes(&cluster, &Act::Serve);
    assert!(timeout(secs(30), guard.lost()).await.is_err());
    guard.release().await.unwrap();
    assert!(!is_taken(&locks).await);
}

#[tokio::test(start_paused = true)]
async fn a_guard_is_lost_at_its_deadline_and_stays_lost() {
    let (cluster, locks) = start().await;
    let began = Instant::now();
    let guard = locks.lock("job", TTL).await.unwrap();
    all_nodes(&cluster, &Act::Silent);
    assert_eq!(guard.lost().await.reason, Reason::LockLost);
    assert_eq!(began.elapsed(), VALID);

    all_nodes(&cluster, &Act::Serve);
    sleep(TTL).await;
    assert!(!guard.is_held() && guard.remaining().is_zero());
    assert_eq!(guard.release().await.unwrap_err().reason, Reason::LockLost);
    sleep(TTL).await;
    assert!(!is_taken(&locks).await);
}

#[tokio::test(start_paused = true)]
async fn a_guard_is_lost_on_time_even_if_its_task_does_not_run() {
    let (cluster, locks) = start().await;
    let guard = locks.lock("job", TTL).await.unwrap();
    // The clock jumps, as for a process that was paused.
    tokio::time::advance(VALID).await;
    assert!(!guard.is_held());
    sleep(TTL).await;
    assert!(!guard.is_held() && seen(&cluster, "renew_lock").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_guard_whose_key_was_deleted_is_lost_at_its_next_renewal() {
    let (_cluster, locks) = start().await;
    let began = Instant::now();
    let guard = locks.lock("job", TTL).await.unwrap();
    locks.delete("job").await.unwrap();
    assert_eq!(guard.lost().await.reason, Reason::LockLost);
    assert_eq!(began.elapsed(), VALID / 3);

    let guard = locks.lock("job", TTL).await.unwrap();
    locks.delete("job").await.unwrap();
    assert_eq!(guard.release().await.unwrap_err().reason, Reason::LockLost);
}

#[tokio::test(start_paused = true)]
async fn a_lock_with_an_unknown_outcome_is_released_when_the_cluster_replies_again() {
    let (cluster, locks) = start().await;
    cluster.script(1, [Act::ApplyOnly]);
    all_nodes(&cluster, &no_quorum());
    assert!(locks.try_lock("job", HOUR).await.unwrap_err().may_have_applied());
    sleep(secs(30)).await;
    all_nodes(&cluster, &Act::Serve);
    sleep(secs(2)).await;
    assert!(!is_taken(&locks).await);
    let sent = seen(&cluster, "lock");
    assert!(sent.iter().all(|one| one.id().sequence == sent[0].id().sequence));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_is_not_blocked_by_its_own_uncertain_lock() {
    let (cluster, locks) = start().await;
    cluster.script(1, [Act::ApplyOnly]);
    all_nodes(&cluster, &no_quorum());
    let (guard, ()) = tokio::join!(timeout(secs(63), locks.lock("job", HOUR)), async {
        sleep(secs(60)).await;
        all_nodes(&cluster, &Act::Serve);
    });
    assert!(guard.unwrap().unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_is_granted_to_a_cancelled_call_is_released() {
    let (cluster, locks) = start().await;
    cluster.script(1, [Act::After(Duration::from_millis(500))]);
    assert!(timeout(Duration::from_millis(100), locks.lock("job", HOUR)).await.is_err());
    sleep(secs(1)).await;
    assert_eq!((cluster.applied(), is_taken(&locks).await), (2, false));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_sends_its_next_request_when_the_watch_reports_the_release() {
    let (cluster, locks) = start().await;
    let first = locks.lock("job", HOUR).await.unwrap();
    let fence = first.fence();
    let (second, released) = tokio::join!(locks.lock("job", HOUR), async {
        let call = cluster.next_watch().await;
        assert!(call.request.initial && call.request.start == "job");
        call.send(frame("a", vec![put("job", fence)])).await;
        call.repeat(heartbeat());
        sleep(secs(20)).await;
        assert_eq!(seen(&cluster, "lock").len(), 2);
        first.release().await.unwrap();
        call.send(frame("b", vec![event(EventKind::Delete, "job", fence)])).await;
        Instant::now()
    });
    assert!(second.unwrap().fence() > fence);
    assert!(released.elapsed() < Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn a_release_before_the_watch_begins_is_not_missed() {
    let (cluster, locks) = start().await;
    let first = locks.lock("job", HOUR).await.unwrap();
    let (second, _call) = tokio::join!(timeout(secs(1), locks.lock("job", HOUR)), async {
        let call = cluster.next_watch().await;
        first.release().await.unwrap();
        call.send(frame("a", vec![])).await;
        call
    });
    assert!(second.unwrap().unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_tries_again_when_the_lock_should_have_expired() {
    let (cluster, locks) = start().await;
    locks.put("job", "a holder that died").await.unwrap();
    let began = Instant::now();
    let (guard, ()) = tokio::join!(locks.lock("job", HOUR), async {
        let call = cluster.next_watch().await;
        let mut held = put("job", 1);
        held.expiry = Some(latitude_client::wire::Expiry { at_unix_ms: 1, remaining_ms: 5000 });
        call.send(frame("a", vec![held])).await;
        call.repeat(heartbeat());
        locks.delete("job").await.unwrap();
    });
    assert!(guard.unwrap().is_held());
    assert_eq!(began.elapsed(), secs(5));
}

#[tokio::test(start_paused = true)]
async fn the_first_lock_goes_unrouted_to_a_seed_and_keeps_its_id_when_the_keyspace_appears() {
    let cluster = Cluster::start().await;
    let locks = cluster.client().locks();
    assert_eq!(locks.get("job").await.unwrap_err().reason, Reason::KeyspaceUnknown);
    NODES.into_iter().for_each(|node| cluster.script(node, [Act::ApplyOnly]));
    assert!(locks.try_lock("job", HOUR).await.unwrap().is_some());
    let sent = seen(&cluster, "lock");
    let (first, last) = (&sent[0].command, &sent[sent.len() - 1].command);
    assert_eq!((first.keyspace_id, first.range_id, first.no_forward), (0, 0, false));
    assert_eq!((last.keyspace_id, cluster.applied()), (16, 1));

    let error = cluster.client().keyspace("nowhere").lock("job", TTL).await.unwrap_err();
    assert_eq!(error.reason, Reason::KeyspaceUnknown);
}

#[tokio::test(start_paused = true)]
async fn an_observer_reports_no_leader_until_the_first_lock_creates_the_keyspace() {
    let cluster = Cluster::start().await;
    let locks = cluster.client().locks();
    let mut observer = locks.observe("job").await.unwrap();
    assert_eq!(observer.next().await.unwrap(), None);
    assert!(timeout(secs(5), observer.next()).await.is_err());

    let guard = locks.campaign("job", "v", TTL).await.unwrap();
    let (leader, call) = tokio::join!(observer.next(), async {
        let call = cluster.next_watch().await;
        call.send(frame("a", vec![put("job", guard.fence())])).await;
        call
    });
    let leader = leader.unwrap().unwrap();
    assert_eq!((&leader.value[..], leader.fence), (&b"v"[..], guard.fence()));

    // A reset that is followed by the same holder is no change.
    call.send(frame("b", vec![event(EventKind::Reset, "job", 0), put("job", guard.fence())])).await;
    call.send(frame("c", vec![event(EventKind::Expire, "job", guard.fence())])).await;
    assert_eq!(observer.next().await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn guards_watches_and_their_futures_move_between_tasks() {
    let (cluster, locks) = start().await;
    let task = tokio::spawn(async move {
        let guard = locks.lock("job", TTL).await?;
        locks.get_many(["a", "b"]).await?;
        locks.transact(latitude_client::Transaction::new().delete("a")).await?;
        locks.observe("job").await?.next().await?;
        let mut watch = locks.watch("").await?;
        tokio::select! {
            error = guard.lost() => return Err(error),
            events = watch.barrier() => events?,
        };
        guard.release().await
    });
    for _ in ["observer", "watch", "barrier"] {
        cluster.next_watch().await.repeat(heartbeat());
    }
    task.await.unwrap().unwrap();
}
