//! TTLs, locks, watches, transactions and keyspace options work during an upgrade, and their data outlasts a rollback.

use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Client, Commit, Event, Transaction};
use latitude_testbed::Node;
use latitude_tests::Fixture;
use latitude_tests::fixture::TIMEOUT;
use tokio::time::timeout;

const TTL: Duration = Duration::from_secs(3600);
const TTL_MS: u64 = TTL.as_millis() as u64;

/// A client that sends to this node whatever any replica can serve.
pub(super) fn client_at(node: &Node) -> Client {
    let seeds = [node.address().to_string()];
    Client::builder().seeds(seeds).region(node.region()).timeout(TIMEOUT).build()
}

/// Uses each feature once.
pub(super) async fn work(fixture: &Fixture) -> Result<()> {
    let client = fixture.client("eu");
    let keys = client.keyspace("default");
    keys.clone().with_ttl(TTL).put("cart", "milk").await?;
    client.commit(Commit::new().on(&keys, Transaction::new().put("a", "1").put("z", "1"))).await?;
    let handle = &keys;
    let read = Box::pin(client.read(|view| async move { view.get(handle, "a").await })).await?;
    ensure!(read.is_some_and(|value| value == "1"), "a read at a moment is wrong");
    keys.touch("a", TTL).await?;

    let options = CreateKeyspaceRequest {
        name: "shows".into(),
        group_separator: "/".into(),
        default_ttl_ms: TTL_MS,
        ..Default::default()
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
