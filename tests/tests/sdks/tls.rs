//! Certificates that are wrong, revoked, expired or renewed.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::{join_all, try_join_all};
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;
use time::OffsetDateTime;
use tokio::net::{TcpListener, TcpStream};

use super::{Adapter, Sdk, all_passed, install_all, url};

const ROOT: &str = "certs/client.root.crt";
const REVOKED: &str = "its certificate is revoked";
/// The time within which a changed revocation list applies to open connections.
const REVOCATION_DELAY: Duration = Duration::from_millis(2100);

/// A working directory. `certs` has a CA that may sign intermediates, and the certificate of `root`.
struct Site {
    dir: RunDir,
    cli: Cli,
    issuer: Issuer<'static, KeyPair>,
}

impl Site {
    async fn new(name: &str) -> Result<Self> {
        let dir = RunDir::new(name)?;
        let (params, key) = (authority("the root"), KeyPair::generate()?);
        fs::create_dir(dir.path().join("certs"))?;
        fs::write(dir.path().join("certs/ca.crt"), params.self_signed(&key)?.pem())?;
        fs::write(dir.path().join("certs/ca.key"), key.serialize_pem())?;
        let site = Self { cli: Cli::new(&[], dir.path()), dir, issuer: Issuer::new(params, key) };
        site.certs(&["client root"]).await?;
        Ok(site)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn certs(&self, lines: &[&str]) -> Result<()> {
        for line in lines {
            self.cli.ok(&format!("certs {line}")).await?;
        }
        Ok(())
    }

    /// Writes a certificate of `root` that expires at `end`, as `NAME.crt` and `NAME.key`.
    fn client_until(&self, name: &str, end: OffsetDateTime) -> Result<()> {
        let mut params = named("root", &[])?;
        params.not_after = end;
        self.write(name, &params, &self.issuer, "")
    }

    /// Gives the node in `dir` a certificate for `host` from an intermediate, which is also in `DIR/intermediate.crt`.
    fn node_below_intermediate(&self, dir: &str, host: &str) -> Result<()> {
        // OpenSSL takes a certificate for self-signed if its issuer has the same name.
        let (params, key) = (authority(&format!("{dir} authority")), KeyPair::generate()?);
        let intermediate = params.signed_by(&key, &self.issuer)?.pem();
        fs::create_dir_all(self.path(dir))?;
        fs::copy(self.path("certs/ca.crt"), self.path(dir).join("ca.crt"))?;
        fs::write(self.path(dir).join("intermediate.crt"), &intermediate)?;
        let (node, issuer) = (named("node", &[host])?, Issuer::new(params, key));
        self.write(&format!("{dir}/node"), &node, &issuer, &intermediate)
    }

    fn write(
        &self,
        name: &str,
        params: &CertificateParams,
        issuer: &Issuer<'_, KeyPair>,
        chain: &str,
    ) -> Result<()> {
        let key = KeyPair::generate()?;
        fs::write(self.path(&format!("{name}.key")), key.serialize_pem())?;
        let certificate = params.signed_by(&key, issuer)?.pem();
        Ok(fs::write(self.path(&format!("{name}.crt")), certificate + chain)?)
    }

    /// Starts a cluster of one node with the certificates in `dir`, and waits until it listens.
    async fn start(&self, dir: &str, address: SocketAddr) -> Result<Single> {
        let certs = format!("--certs={}", self.path(dir).display());
        let node = Single::start(&self.path(&format!("{dir}-store")), address, &[&certs])?;
        eventually("the node listens", async || Ok(TcpStream::connect(address).await?)).await?;
        Ok(node)
    }

    fn url(&self, address: SocketAddr, ca: &str, cert: &str) -> String {
        let (ca, cert) = (self.path(ca), self.path(cert));
        format!("{}?ca={}&cert={}", url(&[address]), ca.display(), cert.display())
    }

    /// Runs a command as `root`, without a revocation list, until it succeeds.
    async fn ask(&self, node: &Single, line: &str) -> Result<String> {
        fs::copy(self.path("certs/ca.crt"), self.path("unlisted.crt"))?;
        let line = format!("{line} --to {} --ca unlisted.crt --cert {ROOT}", node.address());
        eventually("the node serves", async || self.cli.ok(&line).await).await
    }
}

fn named(name: &str, hosts: &[&str]) -> Result<CertificateParams> {
    let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// A new client of each SDK must fail with this cause.
async fn all_refuse(url: &str, cause: &str) -> Result<()> {
    let refuses = async |sdk: Sdk| {
        let adapter = match sdk.start(url, None).await {
            // The Rust SDK reads its files at once.
            Err(error) if error.to_string().contains(cause) => return Ok(()),
            started => started?,
        };
        // On a busy machine, the time may be up before the handshake has ended.
        eventually(cause, async || {
            let result = adapter.call(json!({"op": "connect", "timeout": 1})).await?;
            ensure!(
                result["message"].as_str().is_some_and(|text| text.contains(cause)),
                "{result}"
            );
            Ok(())
        })
        .await
    };
    all_passed(join_all(Sdk::ALL.map(refuses)).await)
}

async fn connect_all(url: &str) -> Result<Vec<Adapter>> {
    try_join_all(Sdk::ALL.map(|sdk| sdk.connect(url))).await
}

async fn all_write(adapters: &[Adapter], value: &str) -> Result<()> {
    let puts = std::iter::zip(Sdk::ALL, adapters).map(async |(sdk, adapter)| {
        let put = json!({"op": "put", "args": [sdk.own("key"), value], "timeout": 60});
        adapter.expect(put, json!({"applied": true})).await.map(drop)
    });
    all_passed(join_all(puts).await)
}

async fn none_writes(adapters: &[Adapter]) -> Result<()> {
    let puts = adapters.iter().map(async |adapter| {
        let result =
            adapter.call(json!({"op": "put", "args": ["leak", "v"], "timeout": 3})).await?;
        ensure!(result["error"].is_string(), "{result}");
        Ok(())
    });
    all_passed(join_all(puts).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_sdk_names_the_cause_of_a_failed_handshake() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, site) = (turn().await, Site::new("sdk-tls-causes").await?);
    site.certs(&["client old", "revoke old", "node --out node"]).await?;
    site.certs(&["init --certs other", "client root --certs other"]).await?;
    site.client_until("expired", OffsetDateTime::now_utc() - Duration::from_secs(60))?;
    site.node_below_intermediate("misnamed", "elsewhere.test")?;
    fs::copy(site.path("certs/ca.crt"), site.path("unlisted.crt"))?;
    let nodes = [
        site.start("node", Single::free_address()?).await?,
        site.start("misnamed", Single::free_address()?).await?,
        Single::start(&site.path("plain"), Single::free_address()?, &[])?,
    ];
    let [node, misnamed, plain] = nodes.each_ref().map(Single::address);

    all_refuse(&url(&[node]), "the node speaks TLS").await?;
    all_refuse(&site.url(node, "other/ca.crt", ROOT), "signed by another authority").await?;
    // Python connects in another way if there is a list.
    for ca in ["unlisted.crt", "certs/ca.crt"] {
        for (address, cert, cause) in [
            (plain, ROOT, "it does not speak TLS"),
            (misnamed, ROOT, "its certificate is not for 127.0.0.1"),
            (node, "certs/client.old.crt", "our certificate is revoked"),
            (node, "expired.crt", "our certificate has expired"),
        ] {
            all_refuse(&site.url(address, ca, cert), cause).await.context(ca)?;
        }
    }
    drop(nodes);
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_sdk_refuses_a_revoked_node_until_it_has_a_new_certificate() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, site) = (turn().await, Site::new("sdk-tls-revoked").await?);
    site.certs(&["node --out node", "init --certs other"]).await?;
    site.certs(&["revoke --serial 01 --certs other"]).await?;
    let (address, list) = (Single::free_address()?, site.path("certs/ca.crl"));
    let (node, url) = (site.start("node", address).await?, site.url(address, "certs/ca.crt", ROOT));
    let running = connect_all(&url).await?;
    all_write(&running, "without a list").await?;

    node.stop().await?;
    site.certs(&["revoke node/node.crt"]).await?;
    let pem = fs::read_to_string(&list)?;
    let der =
        STANDARD.decode(pem.lines().filter(|line| !line.starts_with('-')).collect::<String>())?;
    let two_lists = fs::read_to_string(site.path("other/ca.crl"))? + &pem;
    let node = site.start("node", address).await?;
    for form in [&der, two_lists.as_bytes()] {
        fs::write(&list, form)?;
        all_refuse(&url, REVOKED).await?;
    }
    none_writes(&running).await?;

    // A damaged list stops a new client, and a running one keeps the previous list.
    for damaged in [&der[..der.len() - 1], &pem.as_bytes()[..pem.len() / 2], b""] {
        fs::write(&list, damaged)?;
        all_refuse(&url, "is not a revocation list").await?;
    }
    none_writes(&running).await?;
    fs::write(&list, &pem)?;

    node.stop().await?;
    site.node_below_intermediate("node", "127.0.0.1")?;
    let node = site.start("node", address).await?;
    all_write(&running, "with a list").await?;
    site.certs(&["revoke node/intermediate.crt"]).await?;
    all_refuse(&url, REVOKED).await?;
    drop((running, node));
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_ends_the_open_connections_to_that_node_only() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, site) = (turn().await, Site::new("sdk-tls-open").await?);
    site.certs(&["node --out node", "node --out spare"]).await?;
    let node = site.start("node", Single::free_address()?).await?;
    let clients = connect_all(&site.url(node.address(), "certs/ca.crt", ROOT)).await?;
    all_write(&clients, "without a list").await?;
    for client in &clients {
        client.expect(json!({"op": "watch", "name": "w", "args": ["news"]}), json!(null)).await?;
    }
    let next = |seconds: u64| json!({"op": "next", "name": "w", "timeout": seconds});

    site.certs(&["revoke spare/node.crt"]).await?;
    tokio::time::sleep(REVOCATION_DELAY).await;
    all_write(&clients, "another node is revoked").await?;
    site.ask(&node, "put news true").await?;
    for client in &clients {
        client.expect(next(60), json!({"value": "true"})).await?;
    }

    site.certs(&["revoke node/node.crt"]).await?;
    tokio::time::sleep(REVOCATION_DELAY).await;
    site.ask(&node, "put news forged").await?;
    none_writes(&clients).await?;
    let events = clients.iter().map(async |client| {
        let event = client.call(next(2)).await?;
        ensure!(event["value"].is_null(), "{event}");
        Ok(())
    });
    all_passed(join_all(events).await)?;
    let leaked = site.ask(&node, "count leak").await?;
    ensure!(leaked.trim() == "0", "a write has reached the revoked node");
    drop((clients, node));
    site.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_balancer_no_sdk_talks_to_the_revoked_node() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, site) = (turn().await, Site::new("sdk-tls-balancer").await?);
    // Each node is a cluster of its own, so its keys show which clients have reached it.
    let mut nodes = Vec::new();
    for name in ["a", "revoked", "b"] {
        site.certs(&[&format!("node --out {name}")]).await?;
        let node = site.start(name, Single::free_address()?).await?;
        site.ask(&node, "count").await?;
        nodes.push(node);
    }
    site.certs(&["revoke revoked/node.crt"]).await?;

    // Each SDK has its own balancer, so its second connection goes to the revoked node.
    let balanced = Sdk::THIN.map(async |sdk| {
        let front = TcpListener::bind("127.0.0.1:0").await?;
        let url = site.url(front.local_addr()?, "certs/ca.crt", ROOT);
        let balancer =
            tokio::spawn(round_robin(front, nodes.iter().map(Single::address).collect()));
        for client in 0..3 {
            let put = json!({"op": "put", "args": [sdk.own(&client.to_string()), "v"]});
            sdk.connect(&url).await?.expect(put, json!({"applied": true})).await?;
        }
        balancer.abort();
        Ok(())
    });
    all_passed(join_all(balanced).await)?;
    let reached = site.ask(&nodes[1], "count").await?;
    ensure!(reached.trim() == "0", "the revoked node has {reached} keys");
    drop(nodes);
    site.dir.discard();
    Ok(())
}

async fn round_robin(front: TcpListener, nodes: Vec<SocketAddr>) -> Result<()> {
    for node in nodes.into_iter().cycle() {
        let (mut client, _) = front.accept().await?;
        tokio::spawn(async move {
            let mut node = TcpStream::connect(node).await?;
            tokio::io::copy_bidirectional(&mut client, &mut node).await
        });
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn at_the_expiry_of_its_certificate_only_a_client_with_renewed_files_continues() -> Result<()>
{
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, site) = (turn().await, Site::new("sdk-tls-expiry").await?);
    site.certs(&["node --out node"]).await?;
    let node = site.start("node", Single::free_address()?).await?;
    site.ask(&node, "count").await?;
    let url = |cert| site.url(node.address(), "certs/ca.crt", cert);
    let end = OffsetDateTime::now_utc() + Duration::from_secs(20);
    site.client_until("forgotten", end)?;
    site.client_until("renewed", end)?;
    let forgotten = connect_all(&url("forgotten.crt")).await?;
    let renewed = connect_all(&url("renewed.crt")).await?;
    all_write(&forgotten, "before").await?;
    for adapter in &renewed {
        adapter.expect(json!({"op": "watch", "name": "w", "args": ["news"]}), json!(null)).await?;
    }

    site.client_until("renewed", end + Duration::from_secs(3600))?;
    while OffsetDateTime::now_utc() < end + Duration::from_secs(2) {
        all_write(&renewed, "meanwhile").await?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    none_writes(&forgotten).await?;
    site.ask(&node, "put news after").await?;
    for adapter in &renewed {
        let next = json!({"op": "next", "name": "w", "timeout": 60});
        adapter.expect(next, json!({"value": "after"})).await?;
    }
    drop((forgotten, renewed, node));
    site.dir.discard();
    Ok(())
}
