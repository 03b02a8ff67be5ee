//! Users in a backup.

use anyhow::{Context, Result, ensure};
use latitude_client::{Credentials, Edit, Level, Reason};

use super::{Secured, keyspace, refused};

#[tokio::test(flavor = "multi_thread")]
async fn applications_log_in_to_a_restored_cluster_as_before() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let place = dir.path().display();
    let old = Secured::start("users-saved", &[]).await?;
    old.root("admin user create ada --role app --password", "correct horse")?;
    old.root("admin role create operator --allow admin,monitor", "")?;
    old.root("admin role create stale --allow read --max-level causal", "")?;
    old.root("admin user create bob --role operator", "")?;
    let roles = old.root("admin role list", "")?;
    let mut tokens = Vec::new();
    for name in ["shop", "fired"] {
        let created = old.root(&format!("admin user create {name} --role app --token"), "")?;
        let token = created.split_whitespace().find(|word| word.starts_with("lat_"));
        tokens.push(token.context("the token is printed")?.to_owned());
    }
    let expiring = old.root("admin user set shop --token --expires 8h", "")?;
    let expired = old.root("admin user set shop --token --expires 1ms", "")?;
    old.root("put key value", "")?;
    let (code, _, error) =
        old.run(&format!("backup create {place} --users"), &[("LATITUDE_TOKEN", &tokens[0])], "")?;
    ensure!(code == 2 && error.contains("PERMISSION_DENIED"), "{error}");
    let saved = old.root(&format!("backup create {place} --users"), "")?;
    old.root("admin user drop fired", "")?;
    old.root(&format!("backup create {place} --users"), "")?;
    old.fixture.passed();

    // The users are the newest ones, also for an earlier moment.
    let new = Secured::start("users-restored", &[]).await?;
    new.root("admin user create bob", "")?;
    let at = saved.split(' ').next().context("the line starts with the moment")?;
    let restored = new.root(&format!("restore {place} --at {at} --output json"), "")?;
    ensure!(restored.contains(r#""users":2,"kept_users":["bob"]"#), "{restored}");
    ensure!(new.root("admin role list", "")? == roles);
    let password = Credentials::Password { user: "ada".into(), password: "correct horse".into() };
    for keyspace in
        [new.with_token(1, &tokens[0])?, keyspace(new.at(2, None)?.credentials(password))]
    {
        let keyspace = keyspace.with_level(Level::Strict);
        ensure!(keyspace.get("key").await?.value.is_some());
        refused(keyspace.get("other").await, Reason::PermissionDenied, "")?;
    }
    new.with_token(0, &expiring)?.get("key").await?;
    ensure!(new.root("admin user list", "")?.contains("(expires in 8 h)"));
    refused(new.with_token(0, &expired)?.get("key").await, Reason::Unauthenticated, "has expired")?;
    refused(new.with_token(0, &tokens[1])?.get("key").await, Reason::Unauthenticated, "")?;
    // A load is exempt from the size limit, so the right to write is not enough.
    new.root("admin keyspace create maps --type map", "")?;
    let maps = new.with_token(0, &tokens[0])?.client().keyspace("maps").with_level(Level::Strict);
    let load = Edit::load(&[("field".into(), "value".into())], false);
    refused(maps.edit("key", load).await, Reason::PermissionDenied, "`admin`")?;
    new.fixture.passed();
    Ok(())
}
