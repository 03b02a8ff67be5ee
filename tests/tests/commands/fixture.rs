//! `--fixture`, and the Rust SDK's `testing` module on top of it.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::Level::{self, Causal, Eventual, Sequential, Strict};
use latitude_client::testing::{Cluster, Node};
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Keyspace, Reason, Session, Url};
use latitude_tests::fixture::{RunDir, binary, turn};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::{Cli, Running};

/// A program that writes a key in eu, and expects to find it in ap.
#[derive(Clone, Copy, Debug)]
struct Program {
    write: Level,
    /// The level of a link to the key. The reader waits for the link.
    link: Option<Level>,
    read: Level,
    shares_session: bool,
}

impl Program {
    const fn new(write: Level, read: Level) -> Self {
        Self { write, link: None, read, shares_session: false }
    }

    const fn in_one_session(self) -> Self {
        Self { shares_session: true, ..self }
    }

    const fn linked_at(self, level: Level) -> Self {
        Self { link: Some(level), ..self }
    }

    async fn passes(self, cluster: &Cluster, keyspace: &str, key: &str) -> Result<bool> {
        let session = Session::new();
        let writer = cluster.client("eu").keyspace(keyspace).with_session(session.clone());
        let session = if self.shares_session { session } else { Session::new() };
        let reader = cluster.client("ap").keyspace(keyspace).with_session(session);
        put(&writer, self.write, key).await?;
        if let Some(level) = self.link {
            let (link, started) = (format!("link to {key}"), Instant::now());
            put(&writer, level, &link).await?;
            while !exists(&reader, Causal, &link).await? {
                ensure!(started.elapsed().as_secs() < 30, "the link does not arrive");
                sleep(Duration::from_millis(50)).await;
            }
        }
        exists(&reader, self.read, key).await
    }
}

/// Each mistake, and its correction.
const MISTAKES: [(Program, Program); 5] = [
    (
        Program::new(Strict, Causal).linked_at(Eventual),
        Program::new(Strict, Causal).linked_at(Causal),
    ),
    (Program::new(Causal, Strict), Program::new(Causal, Strict).in_one_session()),
    (Program::new(Causal, Causal), Program::new(Causal, Causal).in_one_session()),
    (
        Program::new(Eventual, Eventual).in_one_session(),
        Program::new(Eventual, Causal).in_one_session(),
    ),
    (Program::new(Sequential, Sequential), Program::new(Sequential, Strict)),
];

async fn put(keys: &Keyspace, level: Level, key: &str) -> latitude_client::Result<()> {
    Box::pin(keys.clone().with_level(level).put(key, "value")).await.map(drop)
}

async fn exists(keys: &Keyspace, level: Level, key: &str) -> Result<bool> {
    Ok(Box::pin(keys.clone().with_level(level).get(key)).await?.value.is_some())
}

/// A pause of the machine can outlast a delay, so one run of the five may be repeated.
async fn mistakes_fail(cluster: &Cluster, keyspace: &str) -> Result<()> {
    let mut hidden = Vec::new();
    for (index, (mistake, _)) in MISTAKES.into_iter().enumerate() {
        while mistake.passes(cluster, keyspace, &format!("{index}-{}", hidden.len())).await? {
            hidden.push(mistake);
            eprintln!("hidden in {keyspace}: {mistake:?}");
            ensure!(hidden.len() == 1, "{keyspace} hides {hidden:?}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_exposes_five_mistakes_and_passes_correct_programs() -> Result<()> {
    let _turn = turn().await;
    let mut cluster = Cluster::builder().program(binary()?).start().await?;
    mistakes_fail(&cluster, "default").await?;
    let shop = CreateKeyspaceRequest { name: "shop".into(), ..Default::default() };
    cluster.client("eu").admin().create_keyspace(shop).await?;
    mistakes_fail(&cluster, "shop").await?;

    // A strict read at a delayed follower would cost each run of a transaction a second.
    let read = cluster.client("ap").keyspace("default").get("cart").await?;
    ensure!(read.receipt.is_some_and(|receipt| receipt.region == "us"));

    ensure!(cluster.cut("ap\nheal").await.is_err());
    cluster.cut("ap").await?;
    let url: Url = cluster.url("ap").parse()?;
    let keys = url.open()?;
    put(&keys, Causal, "cart").await?;
    let impatient = keys.clone().with_timeout(Duration::from_millis(500));
    ensure!(
        exists(&keys, Causal, "cart").await? && exists(&impatient, Strict, "cart").await.is_err()
    );
    cluster.heal().await?;
    ensure!(exists(&keys, Strict, "cart").await?);

    let corrections = MISTAKES.map(|(_, correct)| correct).map(async |correct: Program| {
        let key = format!("{correct:?}");
        ensure!(correct.passes(&cluster, "shop", &key).await?, "{key} fails");
        Ok(())
    });
    futures::future::try_join_all(corrections).await?;
    drop(cluster);
    ensure!(TcpStream::connect(&url.seeds[0]).is_err());
    Ok(())
}

#[tokio::test]
async fn a_node_ends_with_its_input_and_removes_only_a_temporary_store() -> Result<()> {
    let _turn = turn().await;
    let dir = RunDir::new("fixture")?;
    for (flags, kept) in [("", 0), (" --store mine", 1)] {
        let line = format!("start --fixture --adversary --listen 127.0.0.1:0{flags}");
        let mut command = Cli::new(&[], dir.path()).command(&line)?;
        command.env("TMPDIR", dir.path().canonicalize()?);
        let mut node = Running::spawn(command)?;
        node.note("cannot return stale values on a single node").await?;
        ensure!(node.line().await?.starts_with(r#"{"address":"127.0.0.1:"#));
        ensure!(fs::read_dir(dir.path())?.count() == 1);
        drop(node.child.stdin.take());
        node.exits(0).await?;
        ensure!(fs::read_dir(dir.path())?.count() == kept);
    }
    dir.discard();
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_node_ignores_paused_time_and_exported_credentials_while_it_runs() -> Result<()> {
    let _turn = turn().await;
    if std::env::var_os("LATITUDE_CA").is_none() {
        // Only a new process can safely get other variables.
        let mut test = Command::new(std::env::current_exe()?);
        test.arg("a_node_ignores_paused_time").env("LATITUDE_BIN", binary()?);
        let output = test
            .env("LATITUDE_CA", "missing.crt")
            .env("LATITUDE_TOKEN", "example")
            .output()
            .await?;
        ensure!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        return Ok(());
    }
    let node = Node::start(binary()?).await?;
    tokio::time::resume();
    let url: Url = format!("latitude://{}", node.address()).parse()?;
    put(&url.open()?, Strict, "key").await?;
    drop(node);
    ensure!(url.open().is_err_and(|error| error.reason == Reason::ArgumentInvalid));
    Ok(())
}
