//! How clients authenticate, and when credentials stop working.

use anyhow::{Context, Result, ensure};
use latitude_client::Reason::{ArgumentInvalid, NoQuorum, PermissionDenied, Unauthenticated};
use latitude_client::{Client, Credentials, Rate, Url};
use latitude_tests::eventually;
use latitude_tests::fixture::TIMEOUT;

use crate::users::{Secured, keyspace, refused};

const PASSWORD: &str = "correct/horse";

#[tokio::test(flavor = "multi_thread")]
async fn credentials_work_until_they_are_taken_away_also_on_open_streams() -> Result<()> {
    let it = Secured::start("logins", &[]).await?;
    let token =
        it.root("admin user create ada --role app --password --token", &format!("{PASSWORD}\r\n"))?;
    let login = |user: &str, password: &str| Credentials::Password {
        user: user.into(),
        password: password.into(),
    };
    let by_password = keyspace(it.at(1, None)?.credentials(login("ada", PASSWORD)));
    let (by_token, by_cert) = (it.with_token(2, &token)?, keyspace(it.at(0, Some("ada"))?));
    for keyspace in [&by_password, &by_token, &by_cert] {
        eventually("ada writes", async || Ok(keyspace.put("k", "v").await?)).await?;
        refused(keyspace.get("other").await, PermissionDenied, "\"ada\" may not read")?;
        refused(keyspace.client().admin().users().await, PermissionDenied, "`admin`")?;
        let limit = keyspace.take_tokens("other", Rate::per_second(1, 1), 1).await;
        refused(limit, PermissionDenied, "may not write")?;
    }
    for (user, password) in
        [("ada", "wrong"), ("ada", ""), ("eve", PASSWORD), ("root", ""), ("node", "")]
    {
        let wrong = keyspace(it.at(0, None)?.credentials(login(user, password)));
        refused(wrong.get("k").await, Unauthenticated, "the user or the password is wrong")?;
    }
    refused(it.with_token(0, "lat_00")?.get("k").await, Unauthenticated, "token is wrong")?;
    let plain = Client::builder().seeds([it.address(0)]).credentials(login("ada", PASSWORD));
    refused(keyspace(plain).get("k").await, ArgumentInvalid, "only over TLS")?;

    let (address, ca) = (it.address(0), it.certs.authority());
    let url = format!(
        "latitude://ada:correct%2Fhorse@{address}/default?level=strict&ca={}",
        ca.display()
    );
    url.parse::<Url>()?.open()?.put("k2", "v").await?;
    for (line, env, stdin) in [
        ("get k2", ("LATITUDE_TOKEN", token.as_str()), ""),
        ("get k2 --user ada", ("LATITUDE_PASSWORD", PASSWORD), ""),
        ("get k2", ("LATITUDE_URL", &url), ""),
        ("shell", ("LATITUDE_URL", &url), "get k2\n"),
    ] {
        let (code, out, err) = it.run(line, &[env], stdin)?;
        ensure!(code == 0 && out == "v", "{line} with {}: {out} {err}", env.0);
    }

    let listed: serde_json::Value =
        serde_json::from_str(&it.root("admin user list --output json", "")?)?;
    let id = listed["token_ids"][0].as_str().context("ada has no token")?;
    let change = format!(
        "admin user set ada --password --token --revoke-token {id} --cert-subject shop.example.com"
    );
    let by_new_token = it.with_token(2, &it.root(&change, "another one")?)?;
    eventually("the old credentials are rejected", async || {
        refused(by_password.get("k").await, Unauthenticated, "password")?;
        refused(by_token.get("k").await, Unauthenticated, "revoked")?;
        refused(by_cert.get("k").await, PermissionDenied, "belongs to no user")
    })
    .await?;
    keyspace(it.at(0, Some("shop.example.com"))?).get("k").await?;
    by_new_token.get("k").await?;

    // A new user of the same name does not inherit the streams of the old one.
    it.root("admin user drop ada", "")?;
    eventually("ada is gone", async || refused(by_new_token.get("k").await, Unauthenticated, ""))
        .await?;
    it.root("admin user create ada --role app", "")?;
    refused(by_new_token.get("k").await, Unauthenticated, "")?;

    for line in ["admin user create node", "admin user set ada --cert-subject node"] {
        let error = it.root(line, "").err().context("a user has the nodes' name")?;
        ensure!(error.to_string().contains("node certificates"), "{error}");
    }
    ensure!(it.root("admin user revoke ada ap", "").is_err(), "a mistyped role is revoked");

    let log = std::fs::read_to_string(it.fixture.cluster().node(0).log())?;
    let has =
        |words: [&str; 3]| log.lines().any(|line| words.iter().all(|word| line.contains(word)));
    ensure!(
        has(["root", "SetUserRequest", "shop.example.com"])
            && has(["eve", "127.", "UNAUTHENTICATED"]),
        "{log}"
    );
    ensure!(
        has(["root", "SetUser", "ARGUMENT_INVALID"]) && has(["ada", "may not read", "DENIED"]),
        "{log}"
    );
    ensure!(!log.contains(PASSWORD) && !log.contains(&token), "a secret is in the log");
    it.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_node_serves_users_for_a_limited_time_and_root_forever() -> Result<()> {
    let it = Secured::start("expiry", &["--permissions-max-age", "10s"]).await?;
    let ada =
        it.with_token(2, &it.root("admin user create ada --role app --token --rate 1000/s", "")?)?;
    let root = keyspace(it.at(2, Some("root"))?);
    root.get("k").await?;
    eventually("ada writes", async || Ok(ada.put("k", "before").await?)).await?;
    let wan = it.fixture.cluster().wan().context("the cluster has no WAN links")?;
    wan.isolate(it.fixture.cluster().node(2).region());
    ada.put("k", "cut off").await?;
    eventually("the permissions expire", async || {
        refused(ada.client().status_of(&it.address(2)).await, NoQuorum, "--permissions-max-age")
    })
    .await?;
    let brief = ada.clone().with_timeout(std::time::Duration::from_secs(1));
    ensure!(brief.get("k").await.is_err(), "an open stream outlives its permissions");
    root.get("k").await?;
    wan.heal_all();
    eventually("the node knows ada again", async || {
        refused(ada.client().status_of(&it.address(2)).await, PermissionDenied, "`monitor`")
    })
    .await?;
    it.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_user_stays_dropped_on_a_node_that_is_killed_and_cut_off() -> Result<()> {
    let it = Secured::start("dropped", &[]).await?;
    let token = it.root("admin user create ada --role app --token", "")?;
    it.root(&format!("admin user drop ada --to {}", it.address(2)), "")?;
    let node = it.fixture.cluster().node(2);
    node.kill9().await?;
    it.fixture.cluster().wan().context("the cluster has no WAN links")?.isolate(node.region());
    node.restart(TIMEOUT).await?;
    let ada = it.with_token(2, &token)?;
    eventually("the node refuses ada", async || {
        refused(ada.client().status_of(&it.address(2)).await, Unauthenticated, "revoked")
    })
    .await?;
    it.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_does_not_renew_the_permissions_of_a_node_that_missed_a_drop() -> Result<()> {
    let it = Secured::start("stored-age", &["--permissions-max-age", "20s"]).await?;
    let token = it.root("admin user create ada --role app --token", "")?;
    it.root("admin user create bob", "")?;
    let dropped = it.root("admin user drop bob --output json", "")?;
    ensure!(dropped.contains(r#""unconfirmed_nodes":[]"#), "{dropped}");
    let node = it.fixture.cluster().node(2);
    let id = it.at(0, Some("root"))?.build().status_of(&it.address(2)).await?.node;
    it.fixture.cluster().wan().context("the cluster has no WAN links")?.isolate(node.region());
    // Ada may not monitor, so a node that serves her denies this call.
    let call = async || {
        let ada = it.with_token(2, &token)?;
        anyhow::Ok(ada.client().status_of(&it.address(2)).await)
    };
    node.kill9().await?;
    node.restart(TIMEOUT).await?;
    eventually("a restart in a short cut serves ada", async || {
        refused(call().await?, PermissionDenied, "`monitor`")
    })
    .await?;

    let cert = it.certs.client("root").0.display().to_string();
    let root = [("LATITUDE_CERT", cert.as_str())];
    eventually("the others have a leader", async || it.root("admin user set ada --rate 9/s", ""))
        .await?;
    for line in ["user drop ada", "role create app --replace --allow read", "role drop app"] {
        let (code, _, note) = it.run(&format!("admin {line}"), &root, "")?;
        let nodes = note.split_once("not confirmed by").map_or("", |(_, nodes)| nodes);
        ensure!(code == 1 && nodes.contains(&format!("n{id}")), "{line}: {note}");
    }
    let is_expired = async || refused(call().await?, NoQuorum, "--permissions-max-age");
    eventually("the permissions expire", async || is_expired().await).await?;
    for _ in 0..2 {
        node.kill9().await?;
        node.restart(TIMEOUT).await?;
        let first = eventually("the node has loaded its users", async || {
            let error = call().await?.err().context("ada may monitor")?;
            ensure!([NoQuorum, PermissionDenied].contains(&error.reason), "{error}");
            Ok(error)
        });
        refused(Err::<(), _>(first.await?), NoQuorum, "--permissions-max-age")?;
    }
    it.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_the_meta_range_knows_its_users_after_a_restart_without_a_quorum()
-> Result<()> {
    let regions = ["eu", "us", "ap", "eu"];
    let secured = Secured::start_in("stored-users", &regions, &["--rebalance", "false"]).await?;
    let token = secured.root("admin user create ada --role app --token", "")?;
    // Of the two nodes in one region, the one with the lower id has the replica.
    let root = secured.at(0, Some("root"))?.build();
    let id = async |index| root.status_of(&secured.address(index)).await.map(|status| status.node);
    let outsider = if id(0).await? > id(3).await? { 0 } else { 3 };
    let admin = |token: &str| {
        anyhow::Ok(
            secured
                .at(outsider, None)?
                .credentials(Credentials::Token(token.into()))
                .build()
                .admin(),
        )
    };
    eventually("the node knows ada", async || Ok(admin(&token)?.keyspaces().await?)).await?;
    let nodes = secured.fixture.cluster().nodes();
    nodes[outsider].terminate(TIMEOUT).await?;
    for other in (0..nodes.len()).filter(|index| *index != outsider) {
        nodes[other].kill9().await?;
    }
    nodes[outsider].restart(TIMEOUT).await?;
    eventually("it still knows ada", async || Ok(admin(&token)?.keyspaces().await?)).await?;
    refused(admin("wrong")?.keyspaces().await, Unauthenticated, "token")?;
    secured.fixture.passed();
    Ok(())
}
