//! How a node takes its settings from the environment, from a file and from signals.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use latitude_client::{Client, Level};
use latitude_testbed::{Binary, Certs, Process};
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, TIMEOUT, binary};
use latitude_tests::single::Single;
use tokio::time::timeout;

/// The store and the address of one node, which are passed in environment variables.
struct Place {
    dir: RunDir,
    address: SocketAddr,
}

impl Place {
    fn new(name: &str) -> Result<Self> {
        Ok(Self { dir: RunDir::new(name)?, address: Single::free_address()? })
    }

    fn log(&self) -> PathBuf {
        self.dir.path().join("node.log")
    }

    fn start(&self, flags: &[&str], variables: &[(&str, &str)]) -> Result<Process> {
        let start = Binary::new(binary()?)
            .args(["start"].iter().chain(flags).copied())
            .env("LATITUDE_STORE", self.dir.path().join("store"))
            .env("LATITUDE_LISTEN", self.address.to_string());
        let start = variables.iter().fold(start, |start, (name, value)| start.env(*name, *value));
        Process::spawn(&start, &self.log())
    }

    /// Waits until the log has `text`.
    async fn logs(&self, text: &str) -> Result<()> {
        let logs = async || {
            let log = fs::read_to_string(self.log())?;
            ensure!(log.contains(text), "{log}");
            Ok(())
        };
        eventually(text, logs).await
    }

    /// A client, once the node serves.
    async fn client(&self) -> Result<Client> {
        let client = Client::builder().seeds([self.address.to_string()]).timeout(TIMEOUT).build();
        client.keyspace("default").with_level(Level::Strict).put("k", "v").await?;
        Ok(client)
    }
}

async fn stop(mut node: Process) -> Result<()> {
    node.terminate()?;
    ensure!(timeout(TIMEOUT, node.wait()).await??.success(), "the node failed");
    Ok(())
}

fn hang_up(node: &Process) -> Result<()> {
    let sent = Command::new("sh").args(["-c", &format!("kill -HUP {}", node.pid())]).status()?;
    ensure!(sent.success(), "kill failed");
    Ok(())
}

/// Runs a command that must succeed, and returns its standard output.
fn run(line: &str, dir: &Path, variables: &[(&str, &str)]) -> Result<String> {
    let output = Cli::new(&[], dir).with_env(variables.iter().copied()).run_blocking(line, b"")?;
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn a_flag_overrides_a_variable_and_a_variable_the_file() -> Result<()> {
    let dir = tempfile::tempdir()?;
    fs::create_dir(dir.path().join("etc"))?;
    let file = "[node]\nstore = 'data'\nzone = 'file'\nhot_rate = 10\nsplit_size = '1GiB'\n";
    fs::write(dir.path().join("etc/node.toml"), file)?;
    let variables = [
        ("LATITUDE_CONFIG", "etc/node.toml"),
        ("LATITUDE_PRINT_CONFIG", "1"),
        ("LATITUDE_ZONE", "variable"),
        ("LATITUDE_HOT_RATE", "20"),
        ("LATITUDE_SPLIT_SIZE", ""),
        ("LATITUDE_JOIN", "a:1,b:2"),
        ("LATITUDE_LOG", "warn"),
        ("LATITUDE_LOG_LEVEL", "debug"),
    ];
    let printed = run("start --zone flag", dir.path(), &variables)?;
    let store = format!("store = {:?}", dir.path().canonicalize()?.join("etc/data"));
    for line in [
        &store,
        r#"zone = "flag""#,
        "hot_rate = 20",
        r#"split_size = "1GiB""#,
        r#"join = ["a:1", "b:2"]"#,
        r#"level = "debug""#,
    ] {
        ensure!(printed.lines().any(|printed| printed == line), "{line} is not in:\n{printed}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_variables_are_unset_for_a_node_and_for_clients() -> Result<()> {
    let names = "ABORT_AT CA CERT CERTS CONFIG JOIN KEY KEYSPACE LOG MEMORY PASSWORD REGION TO TOKEN URL USER";
    let names: Vec<_> = names.split(' ').map(|name| format!("LATITUDE_{name}")).collect();
    let empty: Vec<_> = names.iter().map(|name| (name.as_str(), "")).collect();
    let place = Place::new("empty-variables")?;
    let node = place.start(&[], &empty)?;
    place.client().await?;
    for line in ["get k", "admin range split m"] {
        run(&format!("{line} --to {}", place.address), place.dir.path(), &empty)?;
    }
    stop(node).await?;
    place.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_region_variable_places_a_new_node_and_never_moves_it() -> Result<()> {
    let place = Place::new("region")?;
    for (flags, variable, region) in [
        (&[][..], "eu", "eu"),
        (&[], "us", "eu"),
        (&[], "", "eu"),
        (&["--region", "ap"], "us", "ap"),
    ] {
        let node = place.start(flags, &[("LATITUDE_REGION", variable)])?;
        let status = place.client().await?.status_of(&place.address.to_string()).await?;
        ensure!(status.region == region, "{flags:?}, {variable:?}: {}", status.region);
        stop(node).await?;
    }
    place.logs("LATITUDE_REGION is us, but this node stays in region eu").await?;
    place.dir.discard();
    Ok(())
}

#[test]
fn an_open_address_needs_certificates_or_insecure() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let check = |listen: &str, flags: &str, variables: &[(&str, &str)]| {
        let line = format!("start --print-config --advertise a:1 --listen {listen}{flags}");
        run(&line, dir.path(), variables)
    };
    for listen in ["127.0.0.1:0", "127.8.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "localhost:1"] {
        check(listen, "", &[])?;
    }
    for listen in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "localhost.example:1"] {
        for flags in ["", " --http-api", " --insecure false"] {
            let refusal = check(listen, flags, &[]).err().map(|error| error.to_string());
            ensure!(
                refusal.is_some_and(|why| why.contains("LATITUDE_INSECURE")),
                "{listen}{flags}"
            );
        }
        for flags in [" --insecure", " --certs certs", " --certs certs --insecure"] {
            check(listen, flags, &[])?;
        }
        check(listen, "", &[("LATITUDE_INSECURE", "true")])?;
    }
    let refused = run("start --store store --listen 192.0.2.1:1", dir.path(), &[]);
    ensure!(refused.is_err_and(|why| why.to_string().contains("--insecure")));
    ensure!(!dir.path().join("store").exists(), "the node made a store");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_advertises_the_name_that_it_listens_on_and_survives_sighup() -> Result<()> {
    let place = Place::new("name")?;
    let name = format!("localhost:{}", place.address.port());
    let node = place.start(&["--listen", &name], &[])?;
    place.logs("listening").await?;
    hang_up(&node)?;
    place.logs("no certificates to reload").await?;
    let nodes = run(&format!("admin nodes --to {name}"), place.dir.path(), &[])?;
    ensure!(nodes.contains(&name), "{nodes}");
    stop(node).await?;
    place.dir.discard();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_checks_its_certificate_at_the_start_and_reloads_it_on_sighup() -> Result<()> {
    let place = Place::new("certificate")?;
    let certs = Certs::make(&binary()?, place.dir.path(), &[]).await?;
    let (dir, own) = (certs.dir().display().to_string(), place.address.to_string());
    let variables = [("LATITUDE_CERTS", dir.as_str()), ("LATITUDE_JOIN", own.as_str())];

    let mut node = place.start(&["--advertise", "127.0.0.9:7400"], &variables)?;
    ensure!(!timeout(TIMEOUT, node.wait()).await??.success(), "it ended without an error");
    place.logs("127.0.0.9").await?;
    ensure!(!place.dir.path().join("store").exists(), "the refused start created a store");

    let node = place.start(&[], &variables)?;
    place.logs("listening").await?;
    fs::write(certs.dir().join("node.crt"), "")?;
    hang_up(&node)?;
    place.logs("SIGHUP: the reload failed").await?;
    stop(node).await?;
    place.dir.discard();
    Ok(())
}
