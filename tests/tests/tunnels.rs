//! Clients that reach a cluster at other addresses than it advertises, and jobs whose keyspace is dropped.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::BoxFuture;
use latitude_client::{Client, Error, Keyspace, Level, Rate, Reason, Scan, wire};
use latitude_rpc::net::{Connection, Incoming, Net, Tcp};
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use tempfile::TempDir;

/// The address that clients are given.
const TUNNEL: &str = "tunnel:7400";

/// The fate of a connection to an address.
#[derive(Clone)]
enum Path {
    To(String),
    Refused,
    Dropped,
}

/// A client's view of the network. Addresses without a path are refused.
#[derive(Default)]
struct View(Mutex<BTreeMap<String, Path>>);

impl View {
    fn with_tunnel(to: impl ToString) -> Arc<Self> {
        let view = Arc::new(Self::default());
        view.set(TUNNEL, Path::To(to.to_string()));
        view
    }

    fn set(&self, address: impl ToString, path: Path) {
        self.0.lock().expect("no holder panics").insert(address.to_string(), path);
    }

    fn client(self: &Arc<Self>) -> Client {
        Client::builder().seeds([TUNNEL]).net(self.clone()).timeout(TIMEOUT).build()
    }
}

impl Net for View {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        let path = self.0.lock().expect("no holder panics").get(address).cloned();
        match path.unwrap_or(Path::Refused) {
            Path::To(address) => Tcp.dial(&address),
            Path::Refused => Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) }),
            Path::Dropped => Box::pin(std::future::pending()),
        }
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        Tcp.listen(address)
    }
}

async fn single(dir: &TempDir, name: &str) -> Result<Single> {
    let node = Single::start(&dir.path().join(name), Single::free_address()?, &[])?;
    node.serves().await?;
    Ok(node)
}

async fn keys(keyspace: &Keyspace) -> Result<usize> {
    Ok(keyspace.scan(Scan::all()).await?.value.rows.len())
}

fn failure<T>(result: Result<T, Error>) -> Result<Error> {
    result.err().context("the request was served")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_never_uses_another_cluster_at_an_address_of_its_own() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (own, other) = (single(&dir, "own").await?, single(&dir, "other").await?);
    let advertised = own.address();
    let view = View::with_tunnel(advertised);
    view.set(advertised, Path::To(other.address().to_string()));
    let client = view.client();
    let keyspace = client.keyspace("default").without_session();
    for level in Level::ALL {
        keyspace.clone().with_level(level).put(level.to_string(), "v").await?;
    }
    client.admin().create_keyspace(named("orders")).await?;
    client.deltas_at(&advertised.to_string(), "orders").await?;
    let error = failure(client.status_of(&advertised.to_string()).await)?;
    ensure!(error.message.contains("another cluster"), "{error}");
    ensure!(other.client().admin().keyspaces().await?.len() == 1);
    ensure!(keys(&other.client().keyspace("default")).await? == 0);
    let direct = own.client().keyspace("default").without_session();
    eventually("all writes arrive", async || {
        ensure!(keys(&direct).await? == Level::ALL.len());
        Ok(())
    })
    .await?;

    // A reconnection is checked too: now the other cluster listens at the node's very address.
    own.stop().await?;
    other.stop().await?;
    let other = Single::start(&dir.path().join("other"), advertised, &[])?;
    other.serves().await?;
    let brief = direct.with_timeout(Duration::from_millis(500));
    eventually("the client names the cause", async || {
        let error = failure(brief.put("k", "v").await)?;
        ensure!(error.message.contains("another cluster"), "{error}");
        Ok(())
    })
    .await?;
    failure(brief.take_tokens("k", Rate::per_second(1, 1), 1).await)?;
    failure(brief.client().admin().create_keyspace(named("late")).await)?;
    ensure!(keys(&other.client().keyspace("default")).await? == 0);
    other.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_tunnel_is_enough_when_every_advertised_address_fails() -> Result<()> {
    let fixture = Fixture::start("tunnel", |builder| builder).await?;
    fixture.keyspace("spread", 3).await?;
    let nodes = fixture.client("eu").admin().nodes().await?;
    let entry = fixture.cluster().node(0).address().to_string();
    // The last path is a load balancer that every node advertises, and that picks the same node each time.
    for (round, path) in [Path::Refused, Path::Dropped, Path::To(entry.clone())].iter().enumerate()
    {
        let view = View::with_tunnel(&entry);
        for node in &nodes {
            view.set(&node.address, path.clone());
        }
        let keyspace = view.client().keyspace("spread");
        for level in Level::ALL {
            let keyspace = keyspace.clone().with_level(level);
            for key in ["0", "M", "z"] {
                let value = format!("{round} {level}");
                keyspace.put(key, value.clone()).await?;
                let found = keyspace.get(key).await?.value.context("the key is missing")?;
                ensure!(level == Level::Eventual || found.bytes == value, "{found:?}, not {value}");
            }
        }
        ensure!(keys(&keyspace).await? == 3);
        eventually("operations go straight to the tunnel", async || {
            ensure!(keyspace.put("z", "v").await?.attempts == 1);
            Ok(())
        })
        .await?;
    }
    fixture.passed();
    Ok(())
}

fn named(name: &str) -> wire::CreateKeyspaceRequest {
    wire::CreateKeyspaceRequest { name: name.into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_and_a_pinned_handle_fail_when_their_keyspace_is_replaced() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let node = single(&dir, "store").await?;
    let (admin, by_name) = (node.client().admin(), node.client().keyspace("orders"));
    admin.create_keyspace(named("orders")).await?;
    let pinned = by_name.clone().pinned();
    for key in ["a", "b"] {
        pinned.put(key, "old").await?;
    }
    let rest = by_name
        .scan(Scan::all().limit(1))
        .await?
        .value
        .next
        .context("the scan has no next page")?;
    // Another client still has the routes of the old keyspace when it pins the new one.
    let stale = node.client().keyspace("orders");
    stale.get("a").await?;

    admin.drop_keyspace("orders").await?;
    ensure!(failure(pinned.get("a").await)?.reason == Reason::KeyspaceUnknown);
    admin.create_keyspace(named("orders")).await?;
    stale.pinned().put("b", "new").await?;
    ensure!(failure(by_name.scan(rest).await)?.reason == Reason::KeyspaceChanged);
    let error = failure(pinned.put("c", "old").await)?;
    ensure!(error.reason == Reason::KeyspaceChanged && !error.may_have_applied(), "{error}");
    ensure!(keys(&by_name).await? == 1);
    node.stop().await
}

#[tokio::test]
async fn a_url_given_as_an_address_does_not_show_its_password() -> Result<()> {
    for seed in ["latitude://ada:secret@eu1:7400", "ada:secret@eu1:7400"] {
        let builder = Client::builder().seeds([seed]).net(Arc::new(View::default()));
        let client = builder.clone().build();
        let error = failure(client.keyspace("default").get("k").await)?;
        let shown = format!("{error:?} {builder:?} {client:?}");
        ensure!(error.reason == Reason::ArgumentInvalid && !shown.contains("secret"), "{shown}");
    }
    Ok(())
}
