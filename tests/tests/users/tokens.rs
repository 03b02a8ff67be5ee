//! Login tokens with an expiry.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use latitude_client::Reason::{ArgumentInvalid, Unauthenticated};
use latitude_client::wire::SetUserRequest;
use latitude_client::wire::set_user_request::Change;
use latitude_tests::fixture::TIMEOUT;
use serde_json::Value;
use tokio::time::timeout;

use crate::users::{Secured, refused};

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "a token expires by the wall clock")]
async fn a_token_expires_on_open_streams_and_watches_also_in_a_partition() -> Result<()> {
    let it = Secured::start("token-expiry", &[]).await?;
    let lasting = it.root("admin user create ada --role app --token", "")?;
    let long = it.root("admin user set ada --token --expires 8h", "")?;
    let earliest = SystemTime::now() + Duration::from_secs(10);
    let short = it.root("admin user set ada --token --expires 10s", "")?;
    let (connected, cut_off) = (it.with_token(0, &short)?, it.with_token(2, &short)?);
    let mut watches = Vec::new();
    for keys in [&connected, &cut_off] {
        keys.put("k", "v").await?;
        watches.push(keys.watch("k").await?);
    }
    let wan = it.fixture.cluster().wan().context("the cluster has no WAN links")?;
    wan.isolate(it.fixture.cluster().node(2).region());

    for mut watch in watches {
        let ended = async {
            loop {
                if let failed @ Err(_) = watch.next().await {
                    return failed.map(drop);
                }
            }
        };
        refused(timeout(TIMEOUT, ended).await?, Unauthenticated, "has expired")?;
        ensure!(SystemTime::now() >= earliest, "the token has expired early");
    }
    for keys in [connected, cut_off, it.with_token(1, &short)?] {
        refused(keys.put("k", "late").await, Unauthenticated, "has expired")?;
    }
    wan.heal_all();
    for token in [&lasting, &long] {
        it.with_token(0, token)?.get("k").await?;
    }
    let listed = it.root("admin user list", "")?;
    ensure!(listed.contains("(expires in 8 h)") && listed.contains("(expired)"), "{listed}");

    // A new token removes the expired one, which stays invalid.
    it.root("admin user set ada --token", "")?;
    let user: Value = serde_json::from_str(&it.root("admin user list --output json", "")?)?;
    let count = |field: &str| user[field].as_array().map(Vec::len);
    ensure!((count("token_ids"), count("token_expiries")) == (Some(3), Some(1)), "{user}");
    refused(it.with_token(0, &short)?.get("k").await, Unauthenticated, "has expired")?;
    let id = user["token_expiries"][0]["id"].as_str().context("the expiry has no id")?;
    it.root(&format!("admin user set ada --revoke-token {id}"), "")?;
    refused(it.with_token(0, &long)?.get("k").await, Unauthenticated, "revoked")?;
    it.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_expiry_changes_nothing() -> Result<()> {
    let it = Secured::start_in("token-limits", &["eu"], &[]).await?;
    it.root("admin user create ada", "")?;
    it.root("admin user create anonymous", "")?;
    for line in ["ada --expires 1h", "ada --token --expires 0s", "anonymous --token --expires 1h"] {
        ensure!(it.root(&format!("admin user set {line}"), "").is_err(), "{line}");
    }
    let admin = it.at(0, Some("root"))?.build().admin();
    let add = |ms: u64| SetUserRequest {
        name: "ada".into(),
        change: Change::Alter.into(),
        new_token_ttl_ms: Some(ms),
        ..Default::default()
    };
    for ms in [0, 3650 * 86_400_000 + 1, u64::MAX] {
        refused(admin.change_user(add(ms)).await, ArgumentInvalid, "3650 days")?;
    }
    for _ in 0..16 {
        admin.change_user(add(3650 * 86_400_000)).await?;
    }
    refused(admin.change_user(add(1000)).await, ArgumentInvalid, "limit of 16 tokens")?;
    it.fixture.passed();
    Ok(())
}
