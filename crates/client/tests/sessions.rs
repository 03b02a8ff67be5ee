//! Tests the default session of a client against a scripted cluster. Time is paused.

use std::time::Duration;

use latitude_client::{
    Client, Error, Keyspace, Level, NodeId, Operation, Reason, ReceiptDetail, Reduce, Scan,
    Session, Timestamp, Tx, View, wire,
};
use latitude_consistency::Token;
use tokio::time::Instant;

use crate::support::{Act, CLUSTER, Cluster, NODES, address, frame, put, token_from_future};

fn client(cluster: &Cluster) -> Client {
    let net = std::sync::Arc::clone(&cluster.net) as _;
    Client::builder().seeds([address(1)]).region("eu").net(net).random_seed(1).build()
}

/// The token of the last command, in the base64 form of `Session::token`.
fn last_token(cluster: &Cluster) -> Option<String> {
    use base64::Engine;
    let token = cluster.seen().pop().unwrap().command.token;
    (!token.is_empty()).then(|| base64::engine::general_purpose::STANDARD.encode(token))
}

#[tokio::test(start_paused = true)]
async fn a_client_with_its_clones_and_keyspaces_is_one_session() {
    let cluster = Cluster::start().await;
    let client = client(&cluster);
    let zones = client.keyspace("zones").with_receipt(ReceiptDetail::None);
    zones.put("a", "1").await.unwrap();
    assert_eq!(last_token(&cluster), None, "nothing had been seen");
    let clone = client.clone();
    let task = tokio::spawn(async move {
        clone.keyspace("zones").with_level(Level::Causal).get("a").await.unwrap();
    });
    let known = client.session().unwrap().token();
    task.await.unwrap();
    assert!(known.is_some());
    assert_eq!(last_token(&cluster), known);
}

#[tokio::test(start_paused = true)]
async fn a_client_or_a_keyspace_can_use_another_session_or_none() {
    let cluster = Cluster::start().await;
    let client = client(&cluster);
    client.keyspace("zones").put("a", "1").await.unwrap();
    let before = client.session().unwrap().token();
    let user = Session::new();
    let of_user = client.with_session(user.clone());
    for zones in [
        client.without_session().keyspace("zones"),
        client.keyspace("zones").without_session(),
        of_user.keyspace("zones"),
    ] {
        zones.put("a", "2").await.unwrap();
        assert_eq!(last_token(&cluster), None);
    }
    assert!(client.without_session().session().is_none());
    assert_eq!(client.session().unwrap().token(), before);
    let of_user_before = user.token();
    client.keyspace("zones").with_session(user).get("a").await.unwrap();
    assert_eq!(last_token(&cluster), of_user_before);
}

/// A rejected token, for example from a node whose clock was briefly wrong, must not break a program that
/// does not manage sessions.
#[tokio::test(start_paused = true)]
async fn a_rejected_token_fails_its_call_and_resets_the_default_session() {
    let refusals = [
        vec![(1, Error::new(Reason::TokenForeign, "of another cluster"))],
        vec![(1, Error::new(Reason::TokenInvalid, "names a node that there never was"))],
        NODES.map(|node| (node, token_from_future())).to_vec(),
    ];
    for refusals in refusals {
        let cluster = Cluster::start().await;
        let client = client(&cluster);
        let zones = client.keyspace("zones");
        zones.put("a", "1").await.unwrap();
        for (node, error) in refusals {
            cluster.script(node, [Act::Fail(error)]);
        }
        assert_reset(zones.put("a", "2").await, false);
        zones.put("a", "2").await.unwrap();
        assert_eq!((last_token(&cluster), cluster.applied()), (None, 2));
        zones.get("a").await.unwrap();
        assert!(last_token(&cluster).is_some(), "it is a session again");
    }
}

#[track_caller]
fn assert_reset<T: std::fmt::Debug>(result: Result<T, Error>, may_have_applied: bool) {
    let error = result.unwrap_err();
    assert_eq!(
        (error.reason, error.may_have_applied()),
        (Reason::SessionReset, may_have_applied),
        "{error}"
    );
}

fn foreign() -> Act {
    Act::Fail(Error::new(Reason::TokenForeign, "of another cluster"))
}

/// A cluster, and a handle whose session is not empty.
async fn start() -> (Cluster, Keyspace) {
    let cluster = Cluster::start().await;
    let keys = client(&cluster).keyspace("default");
    keys.put("a", "1").await.unwrap();
    (cluster, keys)
}

async fn reset(cluster: &Cluster, keys: &Keyspace) {
    cluster.script(1, [foreign()]);
    assert_reset(keys.get("a").await, false);
}

#[tokio::test(start_paused = true)]
async fn a_blocked_session_ends_with_an_error_after_30_s() {
    for is_aggregate in [false, true] {
        let (cluster, keys) = start().await;
        let blocked = Act::Fail(Error::new(Reason::NotFolded, "a dead node has the write"));
        NODES.into_iter().for_each(|node| cluster.set_default(node, blocked.clone()));
        let call = async || match is_aggregate {
            true => keys.count(Scan::all()).await.map(drop),
            false => keys.get("a").await.map(drop),
        };
        let began = Instant::now();
        for _ in 0..2 {
            assert_eq!(call().await.unwrap_err().reason, Reason::NotFolded);
        }
        assert_reset(call().await, false);
        assert_eq!(began.elapsed().as_secs(), 30);
        assert!(cluster.seen()[1..].iter().all(|seen| !seen.command.token.is_empty()));
        assert_eq!(keys.client().session().unwrap().token(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_call_reports_the_reset_that_it_causes() {
    let (cluster, keys) = start().await;
    let keys = &keys;
    for kind in 0..8 {
        keys.get("a").await.unwrap();
        cluster.script(1, [foreign()]);
        let sent = cluster.seen().len();
        let result = match kind {
            0 => keys.scan(Scan::all()).await.map(drop),
            1 => keys.aggregate_partial(Scan::all(), Reduce::count()).await.map(drop),
            2 => keys.update("a", |_| None).await.map(drop),
            3 => keys.transaction(|tx: Tx| async move { tx.get(keys, "a").await }).await.map(drop),
            4 => keys.read(|view: View| async move { view.get(keys, "a").await }).await.map(drop),
            5 => keys.lock("job", Duration::from_secs(9)).await.map(drop),
            6 => keys.delete_prefix("a").await.map(drop),
            _ => keys.clone().with_accept([Level::Causal]).put("a", "2").await.map(drop),
        };
        assert_reset(result, false);
        assert_eq!(cluster.seen().len(), sent + 1, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_in_flight_are_not_repeated_and_keep_their_outcomes() {
    let (cluster, keys) = start().await;
    let busy = Act::Fail(Error::new(Reason::NotFolded, "not yet"));
    let unknown = Act::Fail(Error::unknown(Reason::NoQuorum, "it may be in the log"));
    cluster.script(1, [busy, unknown, Act::After(Duration::from_millis(100)), foreign()]);
    let mut results = keys.batch(vec![Operation::put("a", "2"); 4]).await.into_iter();
    assert_reset(results.next().unwrap(), false);
    assert_reset(results.next().unwrap(), true);
    assert_reset(results.next().unwrap(), true);
    assert_reset(results.next().unwrap(), false);
    assert_eq!(cluster.seen().len(), 5);
    assert_eq!(
        keys.client().session().unwrap().token(),
        None,
        "a late reply repeats the old token"
    );
}

#[tokio::test(start_paused = true)]
async fn a_function_does_not_continue_in_the_new_session() {
    let (cluster, keys) = start().await;
    let (cluster, keys) = (&cluster, &keys);
    let transaction = keys.transaction(|tx: Tx| async move {
        tx.get(keys, "a").await?;
        reset(cluster, keys).await;
        tx.put(keys, "a", "2");
        Ok(())
    });
    assert_reset(transaction.await, false);
    let update = keys.try_update("a", |_| async move {
        reset(cluster, keys).await;
        Ok::<_, Error>(None)
    });
    assert_reset(update.await, false);
    assert_eq!(cluster.applied(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_release_outlives_a_reset_and_causes_none() {
    let (cluster, keys) = start().await;
    let guard = keys.lock("job", Duration::from_secs(9)).await.unwrap();
    reset(&cluster, &keys).await;
    keys.get("a").await.unwrap();
    cluster.script(1, [foreign()]);
    guard.release().await.unwrap();
    assert!(keys.client().session().unwrap().token().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_watch_outlives_a_reset_unless_it_repeats_a_write_of_the_old_session() {
    fn with_write() -> Token {
        let mut token = Token::new(CLUSTER);
        token.observe_own_write(NodeId(3), Timestamp::from_ms(900_000));
        token
    }
    for repeats in [false, true] {
        let (cluster, keys) = start().await;
        cluster.script(1, [Act::Change(|reply| reply.token = with_write().encode().into())]);
        keys.put("a", "2").await.unwrap();
        let node = async {
            let call = cluster.next_watch().await;
            call.send(frame("1", vec![])).await;
            call
        };
        let (watch, call) = tokio::join!(keys.watch("").into_future(), node);
        reset(&cluster, &keys).await;
        let token = if repeats { with_write() } else { Token::new(CLUSTER) }.encode().into();
        call.send(wire::WatchFrame { token, ..frame("2", vec![put("a", 3)]) }).await;
        let next = watch.unwrap().next().await;
        assert_eq!(next.err().map(|error| error.reason), repeats.then_some(Reason::SessionReset));
        assert_eq!(keys.client().session().unwrap().token().is_none(), repeats);
    }
}
