//! Local writes whose id a node refuses with `ID_BEHIND`. Time is paused.

use std::sync::Arc;
use std::time::Duration;

use latitude_client::wire::command::Operation as Wire;
use latitude_client::{Client, Edit, Error, Keyspace, Level, Operation, Reason};

use crate::support::{Act, Cluster, Seen, address};

const BEHIND: Act = Act::IdBehind(300);
const SLOW: Act = Act::After(Duration::from_millis(50));

/// A causal handle whose nearest replica is n1.
async fn start(in_flight_max: usize) -> (Cluster, Keyspace) {
    let cluster = Cluster::start().await;
    cluster.place(1, "us", Duration::ZERO);
    let builder = Client::builder().seeds([address(1)]).region("us").random_seed(1);
    let client = builder.net(Arc::clone(&cluster.net) as _).max_in_flight(in_flight_max).build();
    (cluster, client.keyspace("default").with_level(Level::Causal))
}

/// The sequence number of each command, and whether it offers to replace its id.
fn attempts(cluster: &Cluster) -> Vec<(u64, bool)> {
    cluster.seen().iter().map(|seen| (seen.id().sequence, seen.command.id_replaceable)).collect()
}

fn order(seen: &Seen) -> (u64, u64) {
    (seen.id().birth, seen.id().sequence)
}

#[tokio::test(start_paused = true)]
async fn a_refused_write_is_sent_again_at_once_with_a_birth_above_the_nodes_clock() {
    let (cluster, keys) = start(8).await;
    cluster.set_leader(2);
    cluster.script(2, [BEHIND]);
    keys.put("k", "v").await.unwrap();
    assert_eq!(attempts(&cluster), [(1, true), (1, true), (2, false)]);
    let seen = cluster.seen();
    assert_eq!((seen[2].node, seen[2].at), (2, seen[1].at));
    assert!(seen[2].id().birth > cluster.now().plus_ms(300).0);
}

#[tokio::test(start_paused = true)]
async fn only_a_write_that_may_be_local_offers_its_id() {
    let (cluster, keys) = start(8).await;
    keys.get("k").await.unwrap();
    keys.put_if_absent("k", "v").await.unwrap();
    keys.client().keyspace("default").put("k", "v").await.unwrap();
    cluster.script(1, [Act::Fail(Error::new(Reason::NoQuorum, "cut off")), BEHIND]);
    keys.with_level(Level::Strict).with_accept([Level::Eventual]).put("k", "v").await.unwrap();
    let offers: Vec<_> = cluster.seen().iter().map(|seen| seen.command.id_replaceable).collect();
    assert_eq!(offers, [false, false, true, false, true, false]);
}

#[tokio::test(start_paused = true)]
async fn an_id_that_may_have_taken_effect_is_never_offered() {
    for act in [Act::ApplyAndCut, Act::ApplyOnly] {
        let (cluster, keys) = start(8).await;
        cluster.script(1, [act]);
        keys.put("k", "v").await.unwrap();
        let attempts = attempts(&cluster);
        assert!(attempts.len() > 1 && attempts[1..].iter().all(|attempt| *attempt == (1, false)));
        assert_eq!(cluster.applied(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_without_an_offer_ends_the_write() {
    let (cluster, keys) = start(8).await;
    cluster.set_default(1, BEHIND);
    assert_eq!(keys.put("k", "v").await.unwrap_err().reason, Reason::IdBehind);
    assert_eq!(attempts(&cluster), [(1, true), (2, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_clock_is_far_ahead_spoils_neither_the_births_nor_the_session() {
    let (cluster, keys) = start(8).await;
    keys.put("k", "1").await.unwrap();
    cluster.set_leader(2);
    cluster.set_default(1, Act::IdBehind(60_000));
    keys.put("k", "2").await.unwrap();
    let last = cluster.seen().pop().unwrap();
    assert!(last.node == 2 && last.command.id_replaceable && !last.command.token.is_empty());
    assert!(last.id().birth < cluster.now().plus_ms(1000).0);
}

#[tokio::test(start_paused = true)]
async fn a_new_id_never_overtakes_a_later_write_of_the_session() {
    let puts = || vec![Operation::put("k", "1"), Operation::put("k", "2")];
    let fields = || vec![Operation::map_put("k", "f", "1"), Operation::map_put("k", "f", "2")];
    let clear_and_add = || vec![Operation::delete("k"), Operation::set_add("k", "2")];
    let is_second = |seen: &&Seen| match seen.command.operation.as_ref().unwrap() {
        Wire::Put(put) => put.value == "2",
        Wire::MapPut(put) => put.value == "2",
        other => matches!(other, Wire::SetAdd(_)),
    };
    for script in [vec![BEHIND], vec![BEHIND, SLOW], vec![BEHIND, BEHIND]] {
        for (writes, in_flight_max) in [(puts(), 8), (puts(), 1), (fields(), 8)] {
            let (cluster, keys) = start(in_flight_max).await;
            cluster.script(1, script.clone());
            assert!(keys.batch(writes).await.iter().all(Result::is_ok));
            let seen = cluster.seen();
            assert!(is_second(&seen.iter().max_by_key(|seen| order(seen)).unwrap()), "{seen:?}");
        }
    }
    for in_flight_max in [8, 1] {
        let (cluster, keys) = start(in_flight_max).await;
        cluster.script(1, [BEHIND, SLOW]);
        assert!(keys.batch(clear_and_add()).await.iter().all(Result::is_ok));
        let seen = cluster.seen();
        assert!(is_second(&&seen[2]), "{seen:?}");
        assert_eq!(seen[2].at - seen[1].at, Duration::from_millis(50));
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_that_overlaps_a_refused_one_follows_it_with_a_higher_id() {
    let (cluster, keys) = start(8).await;
    let rejected = Act::Fail(Error::new(Reason::TypeMismatch, "only the ids matter"));
    cluster.script(1, [BEHIND, rejected.clone(), rejected]);
    let edit = |own| keys.edit("k", Edit::new().remove("shared").remove(own));
    drop(futures::join!(edit("first"), edit("second")));
    let seen = cluster.seen();
    assert_eq!(seen[1].command.operation, seen[0].command.operation);
    assert!(order(&seen[2]) > order(&seen[1]) && seen[2].command.id_replaceable, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn a_later_write_that_fails_or_changes_something_else_leaves_the_new_id() {
    let rejected = Act::Fail(Error::new(Reason::ValueTooLarge, "too large"));
    for (second, act) in [
        (Operation::map_put("k", "f", "2"), rejected),
        (Operation::map_put("k", "other", "2"), Act::Serve),
        (Operation::map_put("other", "f", "2"), Act::Serve),
    ] {
        let (cluster, keys) = start(8).await;
        cluster.script(1, [BEHIND, act]);
        assert!(keys.batch(vec![Operation::map_put("k", "f", "1"), second]).await[0].is_ok());
        assert_eq!(attempts(&cluster), [(1, true), (2, true), (3, false)]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_puts_of_one_key_are_in_flight_together() {
    let (cluster, keys) = start(100).await;
    keys.get("k").await.unwrap();
    cluster.set_default(1, SLOW);
    for answer in keys.batch(vec![Operation::put("k", "v"); 100]).await {
        assert_eq!(answer.unwrap().latency, Duration::from_millis(50));
    }
}
