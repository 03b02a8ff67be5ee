//! A node of release 0.6 cannot read the record of a user whose token expires.

use anyhow::{Result, ensure};
use latitude_client::wire::set_user_request::Change;
use latitude_client::{Error, Reason, wire};
use latitude_sim::Layout;
use tokio::time::sleep;

use super::script::{SECOND, layout, play, split_at};

fn ensure_needs_upgrade<T>(result: Result<T, Error>) -> Result<()> {
    let error = result.err();
    let names_level = |error: &Error| {
        error.reason == Reason::ArgumentInvalid && error.message.contains("feature level 10")
    };
    ensure!(error.as_ref().is_some_and(names_level), "{error:?}");
    Ok(())
}

#[test]
fn a_token_gets_an_expiry_only_after_the_upgrade_is_finished() {
    play(Layout { founding_level: Some(9), ..layout(132, 3) }, split_at(&[]), async |script| {
        let admin = script.host.client.admin();
        let created = wire::SetUserRequest {
            name: "ada".into(),
            change: Change::Create.into(),
            new_token_ttl_ms: Some(60_000),
            ..Default::default()
        };
        let token = wire::ExpiringToken { hash: vec![7; 32].into(), expires_at_unix_ms: 1 };
        let account = wire::Account {
            user: Some(wire::User { name: "bob".into(), ..Default::default() }),
            expiring_tokens: vec![token],
            ..Default::default()
        };
        let restored = wire::Accounts { users: vec![account], ..Default::default() };
        ensure_needs_upgrade(admin.change_user(created.clone()).await)?;
        ensure_needs_upgrade(admin.import_users(restored.clone()).await)?;
        ensure!(admin.users().await?.users.is_empty());

        admin.finish_upgrade().await?;
        sleep(3 * SECOND).await;
        admin.change_user(created).await?;
        admin.import_users(restored).await?;
        let users = admin.users().await?.users;
        let expiries: Vec<_> = users.iter().map(|user| user.token_expiries.len()).collect();
        ensure!(expiries == [1, 1], "{users:?}");
        Ok(())
    });
}
