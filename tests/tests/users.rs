//! Passwords, tokens and limits, on real processes with TLS.

mod access_log;
mod bounds;
mod features;
mod holds;
mod hot_keys;
mod http_api;
mod limits;
mod logins;
mod restored;
mod sdks;
mod sizes;
mod tokens;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_client::{Builder, Client, Credentials, Error, Keyspace, Level, Reason, Tls};
use latitude_testbed::{Certs, RoundTrips};
use latitude_tests::Fixture;
use latitude_tests::cli::Cli;
use latitude_tests::fixture::{TIMEOUT, binary};
use tempfile::TempDir;

/// Three nodes with TLS, and the role `app`, which reads and writes the keys that begin with `k`.
struct Secured {
    fixture: Fixture,
    certs: Certs,
    _dir: TempDir,
}

impl Secured {
    async fn start(name: &str, flags: &[&str]) -> Result<Self> {
        Self::start_in(name, &["eu", "us", "ap"], flags).await
    }

    /// Starts a node for each entry of `regions`.
    async fn start_in(name: &str, regions: &[&str], flags: &[&str]) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let certs = Certs::make(&binary()?, dir.path(), &["ada", "shop.example.com"]).await?;
        let fixture = Fixture::start(name, |builder| {
            builder.nodes_in(regions).wan(RoundTrips::default()).certs(&certs).flags(flags)
        })
        .await?;
        let secured = Self { fixture, certs, _dir: dir };
        secured.root("admin role create app --allow read,write --prefix k", "")?;
        Ok(secured)
    }

    fn address(&self, node: usize) -> String {
        self.fixture.cluster().node(node).address().to_string()
    }

    /// Runs a command line; returns its exit code, stdout and stderr.
    fn run(&self, line: &str, env: &[(&str, &str)], stdin: &str) -> Result<(i32, String, String)> {
        let authority = self.certs.authority().display().to_string();
        let cli = Cli::new(&[self.fixture.cluster().node(0).address()], self.fixture.dir());
        let cli = cli.with_env([&[("LATITUDE_CA", authority.as_str())], env].concat());
        let ended = tokio::task::block_in_place(|| cli.run_blocking(line, stdin.as_bytes()))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        Ok((ended.status.code().context("killed")?, text(&ended.stdout), text(&ended.stderr)))
    }

    /// Runs a command line as `root`, which must succeed; returns its stdout.
    fn root(&self, line: &str, stdin: &str) -> Result<String> {
        let cert = self.certs.client("root").0;
        let (code, out, err) =
            self.run(line, &[("LATITUDE_CERT", &cert.to_string_lossy())], stdin)?;
        // On a loaded machine, a node may confirm a change too late.
        ensure!(code == 0 || code == 1 && err.contains("not confirmed by"), "{line}: {err}");
        Ok(out)
    }

    fn tls(&self, cert: Option<&str>) -> Result<Tls> {
        Ok(Tls::client(self.certs.authority(), cert.map(|name| self.certs.client(name)))?)
    }

    /// A client beside a node.
    fn at(&self, node: usize, cert: Option<&str>) -> Result<Builder> {
        let region = self.fixture.cluster().node(node).region();
        Ok(Client::builder()
            .seeds([self.address(node)])
            .region(region)
            .timeout(TIMEOUT)
            .tls(self.tls(cert)?))
    }

    fn with_token(&self, node: usize, token: &str) -> Result<Keyspace> {
        Ok(keyspace(self.at(node, None)?.credentials(Credentials::Token(token.into()))))
    }
}

const HOUR: Duration = Duration::from_secs(3600);

fn keyspace(builder: Builder) -> Keyspace {
    builder.build().keyspace("default").with_level(Level::Eventual)
}

/// Checks that a request failed, and that its error names the cause.
fn refused<T>(result: Result<T, Error>, reason: Reason, why: &str) -> Result<()> {
    let error = result.err().with_context(|| format!("served, though: {why}"))?;
    ensure!(error.reason == reason && error.message.contains(why), "{error:?}, not: {why}");
    Ok(())
}
