//! Encrypted clusters: which clients are accepted, and how a running cluster switches to TLS.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::wire::set_user_request::Change;
use latitude_client::{Client, Error, Level, Reason, Scan, Tls, wire};
use latitude_rpc::error_from_status;
use latitude_rpc::net::{self, Net, Tcp};
use latitude_rpc::pb::peer::IdentifyRequest;
use latitude_rpc::pb::peer::peer_client::PeerClient;
use latitude_testbed::Certs;
use latitude_tests::cli::Cli;
use latitude_tests::fixture::{TIMEOUT, binary};
use latitude_tests::steady::Steady;
use latitude_tests::{Fixture, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const KEYSPACE: &str = "guarded";

fn tls_of(certs: &Certs, name: Option<&str>) -> Result<Tls> {
    Ok(Tls::client(certs.authority(), name.map(|name| certs.client(name)))?)
}

fn client(fixture: &Fixture, region: &str, net: impl Net) -> Client {
    let seeds = fixture.cluster().client_addresses(region);
    let seeds = seeds.into_iter().map(|address| address.to_string());
    Client::builder().seeds(seeds).region(region).timeout(TIMEOUT).net(Arc::new(net)).build()
}

/// Restarts one node after the other with these flags, under load.
async fn restart_in_turn(
    fixture: &Fixture,
    load: &mut Steady,
    observer: &Client,
    flags: &[&str],
) -> Result<()> {
    for node in fixture.cluster().nodes() {
        node.terminate(TIMEOUT).await?;
        node.restart_with(flags, TIMEOUT).await?;
        eventually("all nodes are live", async || {
            let nodes = observer.admin().nodes().await?;
            ensure!(nodes.len() == 3 && nodes.iter().all(|node| node.live), "{nodes:?}");
            Ok(())
        })
        .await?;
        load.advance(100).await.with_context(|| format!("after {} came back", node.name()))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_switches_to_tls_node_by_node_and_no_caller_sees_an_error() -> Result<()> {
    let fixture = Fixture::three("tls", Duration::from_millis(2)).await?;
    fixture.keyspace(KEYSPACE, 4).await?;
    let certs = Certs::make(&binary()?, fixture.dir(), &["ada"]).await?;
    let dir = certs.dir().to_string_lossy();

    let mut load = Steady::start(&fixture, KEYSPACE);
    let both = ["--certs", &dir, "--allow-plaintext"];
    restart_in_turn(&fixture, &mut load, &fixture.client("eu"), &both).await?;
    load.finish().await?;

    let tls = tls_of(&certs, Some("root"))?;
    let mut load = Steady::with_clients(|region| client(&fixture, region, tls.clone()), KEYSPACE);
    let observer = client(&fixture, "eu", tls.clone());
    restart_in_turn(&fixture, &mut load, &observer, &["--certs", &dir]).await?;
    load.finish().await?;

    // From now on a client without TLS is refused, and so is one without a certificate.
    for (net, reason, why) in [
        (Arc::new(Tcp) as Arc<dyn Net>, Reason::Unreachable, "speaks TLS"),
        (Arc::new(tls_of(&certs, None)?), Reason::Unauthenticated, "--cert"),
    ] {
        let address = fixture.cluster().node(0).address().to_string();
        let stranger = Client::builder().seeds([address]).net(net).timeout(TIMEOUT).build();
        let error = stranger.keyspace(KEYSPACE).with_level(Level::Strict).get("k").await;
        let error = error.err().context("a stranger was served")?;
        ensure!(error.reason == reason && error.message.contains(why), "{error:?}");
    }
    // A client's certificate does not make it a node.
    let address = fixture.cluster().node(0).address().to_string();
    let channel = net::channel(Arc::new(tls), &address, TIMEOUT)?;
    let refused = PeerClient::new(channel).identify(IdentifyRequest::default()).await;
    let refused = refused.err().context("a client was served as a node")?;
    ensure!(error_from_status(&refused).reason == Reason::PermissionDenied, "{refused:?}");
    // An unknown method is `Unimplemented`, regardless of permissions.
    for name in [None, Some("root")] {
        let channel = net::channel(Arc::new(tls_of(&certs, name)?), &address, TIMEOUT)?;
        let mut grpc = tonic::client::Grpc::new(channel);
        grpc.ready().await?;
        let request = tonic::Request::new(wire::HelloRequest::default());
        let codec = tonic_prost::ProstCodec::<wire::HelloRequest, wire::HelloReply>::default();
        let called = grpc.unary(request, "/latitude.v1.Latitude/Teleport".parse()?, codec).await;
        let code = called.map(drop).map_err(|status| status.code());
        ensure!(code == Err(tonic::Code::Unimplemented), "{name:?}: {code:?}");
    }
    let refused = metrics(&tls_of(&certs, None)?, &address).await?;
    ensure!(
        refused.starts_with("HTTP/1.1 401") && refused.contains("www-authenticate: Basic"),
        "{refused}"
    );
    let served = metrics(&tls_of(&certs, Some("root"))?, &address).await?;
    for role in ["node", "authority"] {
        let series = format!("latitude_certificate_expiry_timestamp_seconds{{role=\"{role}\"");
        ensure!(served.contains(&series), "{series} is not in {served}");
    }
    users_are_limited_by_their_roles(&fixture, &certs).await?;
    fixture.passed();
    Ok(())
}

/// The whole response to `GET /metrics`.
async fn metrics(tls: &Tls, address: &str) -> Result<String> {
    let mut connection = tls.dial(address).await?;
    let request = format!("GET /metrics HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;
    connection.flush().await?;
    let mut response = String::new();
    connection.read_to_string(&mut response).await?;
    Ok(response)
}

async fn users_are_limited_by_their_roles(fixture: &Fixture, certs: &Certs) -> Result<()> {
    let root = client(fixture, "eu", tls_of(certs, Some("root"))?).admin();
    let ada = client(fixture, "us", tls_of(certs, Some("ada"))?);
    let keyspace = ada.keyspace(KEYSPACE).with_level(Level::Causal);
    let reason = |error: Error| error.reason;
    ensure!(keyspace.get("eu/1").await.map_err(reason).err() == Some(Reason::PermissionDenied));
    ensure!(ada.admin().users().await.map_err(reason).err() == Some(Reason::PermissionDenied));

    let role = wire::RoleGrant {
        name: "app".into(),
        rights: vec!["read".into(), "write".into()],
        keyspace: KEYSPACE.into(),
        prefix: "eu/".into(),
        max_level: wire::Level::Causal as i32,
    };
    // An administrator of one keyspace could give themselves the others.
    let of_one = wire::RoleGrant { rights: vec!["admin".into()], ..role.clone() };
    let refused = root.create_role(of_one, false).await.map_err(reason);
    ensure!(refused == Err(Reason::ArgumentInvalid), "{refused:?}");
    root.create_role(role, false).await?;
    root.set_user("ada", Change::Create, &["app".into()]).await?;
    eventually("every node knows the user", async || Ok(keyspace.put("eu/1", "hello").await?))
        .await?;
    ensure!(keyspace.get("eu/1").await?.value.is_some(), "the value is lost");
    let denied = [
        keyspace.get("us/1").await.map(drop),
        keyspace.scan(Scan::all()).await.map(drop),
        keyspace.clone().with_level(Level::Strict).put("eu/1", "bye").await.map(drop),
        ada.keyspace("default").get("eu/1").await.map(drop),
        ada.admin().nodes().await.map(drop),
    ];
    for (at, denied) in denied.into_iter().enumerate() {
        ensure!(
            denied.clone().map_err(reason) == Err(Reason::PermissionDenied),
            "{at}: {denied:?}"
        );
    }

    // Open connections do not keep a revoked right.
    root.set_user("ada", Change::Remove, &[]).await?;
    eventually("every node knows that the user is gone", async || {
        ensure!(keyspace.get("eu/1").await.map_err(reason).is_err(), "it still reads");
        Ok(())
    })
    .await
}

/// The steps of docs/operating/security.md.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_changes_its_authority_without_a_restart_and_no_caller_sees_an_error()
-> Result<()> {
    let dirs = [tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?];
    let live = Certs::make(&binary()?, dirs[0].path(), &[]).await?;
    let new = Certs::make(&binary()?, dirs[1].path(), &[]).await?;
    let fixture = Fixture::start("authority", |builder| builder.certs(&live)).await?;
    let tls = tls_of(&live, Some("root"))?;
    let mut load = Steady::with_clients(|region| client(&fixture, region, tls.clone()), "default");
    load.advance(20).await?;

    // Clients that probe which authorities the nodes trust.
    let kept = |name: &str| dirs[2].path().join(name);
    let (certificate, key) = live.client("root");
    fs::copy(certificate, kept("old.crt"))?;
    fs::copy(key, kept("old.key"))?;
    let both = [fs::read(live.authority())?, fs::read(new.authority())?].concat();
    fs::write(kept("both.crt"), &both)?;
    let old_root = Tls::client(kept("both.crt"), Some((kept("old.crt"), kept("old.key"))))?;
    let new_root = Tls::client(kept("both.crt"), Some(new.client("root")))?;
    let every_node = async |tls: &Tls, serves: bool| {
        for node in fixture.cluster().nodes() {
            let address = node.address().to_string();
            eventually("the node has read its files", async || {
                let status = client(&fixture, "eu", tls.clone()).status_of(&address).await;
                ensure!(status.is_ok() == serves, "{status:?}");
                Ok(())
            })
            .await?;
        }
        anyhow::Ok(())
    };
    let trust = |authorities: &[u8]| {
        let beside = live.dir().join("ca.next");
        fs::write(&beside, authorities)?;
        fs::rename(beside, live.authority())
    };

    trust(&both)?;
    every_node(&new_root, true).await?;
    for line in ["certs node --overwrite", "certs client root --overwrite"] {
        let mut issue = Cli::standalone().command(line)?;
        let issued =
            issue.arg("--certs").arg(new.dir()).arg("--out").arg(live.dir()).output().await?;
        ensure!(issued.status.success(), "{issued:?}");
    }
    every_node(&tls_of(&new, Some("root"))?, true).await?;
    every_node(&old_root, true).await?;
    load.advance(20).await?;

    trust(&fs::read(new.authority())?)?;
    every_node(&old_root, false).await?;
    load.advance(100).await?;
    load.finish().await?;
    fixture.passed();
    Ok(())
}

#[test]
fn the_benchmark_measures_a_cluster_with_tls_beside_one_without() -> Result<()> {
    let line = "bench --with-tls --nodes 1 --workload get --clients 1 --keys 10 --rounds 1 --seconds 1 --warm-up 10ms";
    let ran = Cli::standalone().run_blocking(line, b"")?;
    let table = String::from_utf8_lossy(&ran.stdout);
    ensure!(ran.status.success() && table.contains("plain") && table.contains("TLS"), "{ran:?}");
    Ok(())
}
