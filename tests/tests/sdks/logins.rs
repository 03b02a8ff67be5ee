//! The sliding login of `docs/guide/expiry.md`.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use latitude_client::{Keyspace, Level, Session};
use latitude_testbed::{AP, EU};
use latitude_tests::Fixture;
use serde_json::{Value, json};

use super::{Adapter, Sdk, install_all, url};

#[tokio::test(flavor = "multi_thread")]
async fn a_touch_in_a_copy_of_the_session_locks_no_user_out_when_its_node_dies() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let fixture = Fixture::three("sdk-logins", Duration::from_millis(10)).await?;
    fixture.keyspace("logins", 1).await?;
    let (cluster, user) = (fixture.cluster(), Session::new());
    let logins = fixture.client(EU).keyspace("logins");
    logins.clone().with_session(user.clone()).put("login", "ada").await?;
    let url = format!("{}?region={AP}", url(&[cluster.node(2).address()]));
    let adapters = try_join_all(Sdk::ALL.map(|sdk| sdk.connect(&url))).await?;
    let cookie = json!(user.token());
    try_join_all(adapters.iter().map(|adapter| visit(adapter, &cookie))).await?;

    cluster.wan().expect("the regions have links").isolate(AP);
    let visits = try_join_all(adapters.iter().map(|adapter| visit(adapter, &cookie))).await?;
    cluster.node(2).kill9().await?;
    try_join_all(visits.iter().map(|tokens| only_the_copy_is_blocked(&logins, tokens))).await?;
    fixture.passed();
    Ok(())
}

/// Checks the login, and reads the user's data. Returns the tokens of the user's session and of its copy.
async fn visit(adapter: &Adapter, cookie: &Value) -> Result<[Value; 2]> {
    for name in ["user", "copy"] {
        adapter
            .expect(json!({"op": "session", "session": name, "args": [cookie]}), json!(null))
            .await?;
    }
    let touch = json!({"op": "touch", "session": "copy", "keyspace": "logins", "args": ["login", 1800], "level": "causal"});
    adapter.expect(touch, json!(true)).await?;
    let read = json!({"op": "get", "session": "user", "args": ["cart"], "level": "causal"});
    adapter.expect(read, json!({"value": null})).await?;
    let token = |name: &str| adapter.call(json!({"op": "token", "session": name}));
    Ok([token("user").await?, token("copy").await?])
}

async fn only_the_copy_is_blocked(logins: &Keyspace, [user, copy]: &[Value; 2]) -> Result<()> {
    let continued = |token: &Value| {
        let session = Session::from_token(token.as_str().unwrap_or_default())?;
        anyhow::Ok(logins.clone().with_level(Level::Causal).with_session(session))
    };
    ensure!(continued(user)?.touch("login", Duration::from_secs(1800)).await?.value);
    let blocked = continued(copy)?.with_timeout(Duration::from_secs(2)).get("login").await;
    ensure!(blocked.is_err(), "the touch has left its node");
    Ok(())
}
