//! Tests the default session of a client against a scripted cluster. Time is paused.

use crate::support::{Act, Cluster, NODES, address, token_from_future};
#[allow(dead_code, reason = "each test binary uses its part of it")]
use latitude_client::{Client, Error, Level, Reason, ReceiptDetail, Session};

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
async fn a_rejected_token_resets_the_default_session() {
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
        let attempts = refusals.len() as u32 + 1;
        for (node, error) in refusals {
            cluster.script(node, [Act::Fail(error)]);
        }
        assert_eq!(zones.put("a", "2").await.unwrap().attempts, attempts);
        assert_eq!((last_token(&cluster), cluster.applied()), (None, 2));
        zones.get("a").await.unwrap();
        assert!(last_token(&cluster).is_some(), "it is a session again");
    }
}
