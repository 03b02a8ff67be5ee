//! The features that need support from every node: TTLs, locks, watches, several keys and keyspace options.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use latitude_client::wire::{AlterKeyspaceRequest, CreateKeyspaceRequest, ValueType};
use latitude_client::{Client, Commit, Edit, Event, Level, Reason, Scan, Transaction};
use latitude_testbed::Node;
use latitude_tests::cli::Cli;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{Fixture, eventually};
use tokio::time::timeout;

use crate::calls;

const TTL: Duration = Duration::from_secs(3600);
const TTL_MS: u64 = TTL.as_millis() as u64;

/// A client that sends to this node whatever any replica can serve.
pub(super) fn client_at(node: &Node) -> Client {
    let seeds = [node.address().to_string()];
    Client::builder().seeds(seeds).region(node.region()).timeout(TIMEOUT).build()
}

fn named(name: &str) -> CreateKeyspaceRequest {
    CreateKeyspaceRequest { name: name.into(), ..Default::default() }
}

pub(super) fn ensure_not_enabled<T>(
    feature: &str,
    result: latitude_client::Result<T>,
) -> Result<()> {
    match result {
        Err(error) if error.reason == Reason::NotEnabled && !error.may_have_applied() => Ok(()),
        Err(error) => bail!("{feature}: {error:?}"),
        Ok(_) => bail!("{feature} was accepted"),
    }
}

/// Checks that each feature is rejected at each node, old or new, and that nothing has changed.
pub(super) async fn are_not_enabled(fixture: &Fixture) -> Result<()> {
    let admin = fixture.client("eu").admin();
    let before = admin.keyspaces().await?;
    for (index, node) in fixture.cluster().nodes().iter().enumerate() {
        // Log writes go to the leader, so each node leads in turn.
        let number = fixture.number(index).await?;
        for other in (1..=3).filter(|other| *other != number) {
            fixture.hand_over("default", other, number).await?;
        }
        let rejected = are_rejected(&client_at(node)).await;
        rejected.with_context(|| format!("at {}", node.name()))?;
    }
    let after = admin.keyspaces().await?;
    ensure!(after == before, "the keyspaces have changed from {before:?} to {after:?}");
    for node in fixture.cluster().nodes() {
        for level in [Level::Strict, Level::Eventual] {
            let keys = client_at(node).keyspace("default").with_level(level);
            let rows = keys.scan(Scan::all()).await?.value.rows;
            ensure!(rows.is_empty(), "a rejected write was applied: {rows:?}");
        }
    }
    Ok(())
}

async fn are_rejected(client: &Client) -> Result<()> {
    let keys = client.keyspace("default");
    for level in [Level::Strict, Level::Causal] {
        let keys = keys.clone().with_level(level);
        ensure_not_enabled("a TTL", keys.clone().with_ttl(TTL).put("cart", "milk").await)?;
        ensure_not_enabled("a read of several keys", keys.get_many(["a", "b"]).await)?;
        ensure_not_enabled("a watch", keys.watch("").await)?;
    }
    ensure_not_enabled("a transaction", keys.transact(Transaction::new().put("a", "1")).await)?;
    ensure_not_enabled("a lock", client.locks().lock("job", TTL).await)?;
    ensure_not_enabled("an observer", client.locks().observe("job").await)?;

    let admin = client.admin();
    for (option, request) in [
        ("a group", CreateKeyspaceRequest { group_separator: "/".into(), ..named("new") }),
        ("a default TTL", CreateKeyspaceRequest { default_ttl_ms: TTL_MS, ..named("new") }),
        ("kept deletes", CreateKeyspaceRequest { keep_deletes_ms: TTL_MS, ..named("new") }),
    ] {
        ensure_not_enabled(option, admin.create_keyspace(request).await)?;
    }
    let (name, default_ttl_ms) = ("default".into(), Some(TTL_MS));
    let alter = AlterKeyspaceRequest { name, default_ttl_ms, ..Default::default() };
    ensure_not_enabled("a new default TTL", admin.alter_keyspace(alter).await)
}

/// Checks that new operations are rejected until the upgrade is finished, and that `import` and `set add` work without edits.
pub(super) async fn wait_for_level_6(fixture: &Fixture) -> Result<()> {
    let client = fixture.client("eu");
    ensure_not_enabled("a touch", client.keyspace("default").touch("cart", TTL).await)?;
    let commit = Commit::new().on(&client.keyspace("default"), Transaction::new().put("a", "1"));
    ensure_not_enabled("a transaction on any keys", client.commit(commit).await)?;
    let sets = CreateKeyspaceRequest { r#type: ValueType::Set as i32, ..named("sets") };
    client.admin().create_keyspace(sets).await?;
    let sets = client.keyspace("sets");
    ensure_not_enabled("an edit", sets.edit("k", Edit::new().set_add("x")).await)?;
    let file = fixture.dir().join("sets.jsonl");
    std::fs::write(&file, "{\"key\":\"k\",\"type\":\"set\",\"value\":[\"a\",\"b\"]}\n")?;
    let cli = Cli::new(&[fixture.cluster().node(0).address()], fixture.dir());
    cli.ok("import sets.jsonl -k sets").await?;
    cli.ok("set add k c d -k sets").await?;
    ensure!(sets.members("k").await?.value == ["a", "b", "c", "d"]);
    Ok(())
}

/// Checks that the operations of level 6 do not wait for a later level.
pub(super) async fn level_6_works(
    fixture: &Fixture,
    has_level_7: bool,
    has_level_8: bool,
) -> Result<()> {
    let client = fixture.client("eu");
    let keys = client.keyspace("default");
    client.commit(Commit::new().on(&keys, Transaction::new().put("a", "1").put("z", "1"))).await?;
    let address = fixture.cluster().node(0).address();
    let node = calls::Node::new(latitude_tests::raw::Raw::to(address)?.channel());
    if !has_level_7 {
        ensure_not_enabled("a span", calls::execute(&node, "", calls::check_span("a", "b")).await)?;
    }
    let handle = &keys;
    let read = client.read(|view| async move { view.get(handle, "a").await });
    match has_level_8 {
        true => ensure!(
            Box::pin(read).await?.is_some_and(|value| value == "1"),
            "a read at a moment is wrong"
        ),
        false => ensure_not_enabled("a read at a moment", Box::pin(read).await)?,
    }
    keys.touch("a", TTL).await?;
    Ok(())
}

/// Uses each feature once.
pub(super) async fn work(fixture: &Fixture) -> Result<()> {
    let client = fixture.client("eu");
    let carts = client.keyspace("default").with_ttl(TTL);
    // The nodes need a moment to learn that the last one is upgraded.
    eventually("a TTL is accepted", async || Ok(carts.put("cart", "milk").await?)).await?;

    let options = CreateKeyspaceRequest {
        group_separator: "/".into(),
        default_ttl_ms: TTL_MS,
        ..named("shows")
    };
    client.admin().create_keyspace(options).await?;
    let shows = client.keyspace("shows");
    let mut watch = shows.watch("7/").await?;
    let booking =
        Transaction::new().if_absent("7/seat").put("7/seat", "anna").put("7/last", "seat");
    ensure!(shows.transact(booking).await?.value.is_applied(), "the seat is taken");
    let events = watch.barrier().await?;
    ensure!(matches!(events[..], [Event::Put { .. }, Event::Put { .. }]), "{events:?}");

    timeout(TIMEOUT, client.locks().lock("job", TTL)).await??.release().await?;
    are_stored(fixture).await
}

/// Checks the keys that [`work`] has written.
pub(super) async fn are_stored(fixture: &Fixture) -> Result<()> {
    let client = fixture.client("us");
    let mut entries = client.keyspace("shows").get_many(["7/seat", "7/last"]).await?.value;
    entries.push(client.keyspace("default").get_entry("cart").await?.value);
    let expire = entries.iter().all(|entry| entry.as_ref().is_some_and(|e| e.expiry.is_some()));
    ensure!(expire, "a key or its expiry is missing: {entries:?}");
    Ok(())
}
