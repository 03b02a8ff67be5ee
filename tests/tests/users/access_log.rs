//! The lines of the access log, at a log level that hides all other information.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use latitude_client::{Credentials, Level, Operation, wire};
use latitude_rpc::net;
use latitude_tests::eventually;
use latitude_tests::fixture::TIMEOUT;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::calls::Node;
use crate::users::{Secured, keyspace};

const FLAGS: [&str; 4] = ["--log-level", "warn", "--log-format", "json"];
const VALUE: &str = "a secret value";
/// More than one page of an export.
const ROWS: usize = 10_300;

#[tokio::test(flavor = "multi_thread")]
async fn an_export_a_backup_and_a_deletion_have_one_line_each() -> Result<()> {
    let it = Secured::start_in("bulk-lines", &["eu"], &FLAGS).await?;
    let token = it.root("admin user create ada --role app --token", "")?;
    let ada = |line: &str| it.run(line, &[("LATITUDE_TOKEN", &token)], "").map(|(code, ..)| code);
    let rows: String = (0..ROWS).map(|row| format!("k{row:05}\t{VALUE}\n")).collect();
    it.root("import - --format tsv", &rows)?;
    it.root("admin range split k09900", "")?;
    let mut log = Lines { of: &it, seen: 0 };

    for flags in ["--level strict", "--level eventual"] {
        ensure!(ada(&format!("export --prefix k {flags}"))? == 0);
        log.expect(json!(["ada", "scan", "k", "l", ROWS, 0, "OK"])).await?;
    }
    ensure!(ada("export --prefix k1 --snapshot")? == 0);
    log.expect(json!(["ada", "scan", "k1", "k2", 300, 0, "OK"])).await?;
    ensure!(ada("export")? == 2);
    log.expect(json!(["ada", "scan", "", null, 0, 0, "PERMISSION_DENIED"])).await?;
    it.root("backup create backups", "")?;
    log.expect(json!(["root", "watch", "", null, ROWS, 0, "OK"])).await?;

    ensure!(ada("delete --prefix k1 --yes")? == 0);
    log.expect(json!(["ada", "delete", "k1", "k2", 300, 300, "OK"])).await?;
    ensure!(ada("delete --prefix k00001 --yes --level causal")? == 0);
    log.expect(json!(["ada", "delete", "k00001", "k00002", 1, 1, "OK"])).await?;
    ensure!(ada("delete --prefix other\n --yes")? == 2);
    log.expect(json!(["ada", "delete", "other%0A", "other%0B", 0, 0, "PERMISSION_DENIED"])).await?;

    // A client cannot avoid the log with single deletes, and a node that stops writes its pending lines.
    let deletes = (2000..2100).map(|row| Operation::delete(format!("k{row:05}"))).collect();
    let keys = it.with_token(0, &token)?;
    ensure!(keys.batch(deletes).await.iter().all(Result::is_ok));
    ensure!(ada("get k00002")? == 0 && ada("scan --prefix k0000")? == 0);
    let node = it.fixture.cluster().node(0);
    node.terminate(TIMEOUT).await?;
    log.expect(json!(["ada", "delete", "k020", "k021", 0, 100, "OK"])).await?;
    ensure!(!fs::read_to_string(node.log())?.contains(VALUE), "a value is in the log");
    it.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_few_rows_have_a_line_if_they_are_a_whole_keyspace_or_large() -> Result<()> {
    let it = Secured::start_in("bulk-few", &["eu"], &FLAGS).await?;
    let keys = keyspace(it.at(0, Some("root"))?);
    for key in ["a", "x"] {
        keys.put(key, VALUE).await?;
    }
    it.root("admin range split m", "")?;
    let mut log = Lines { of: &it, seen: 0 };
    it.root("scan --level eventual", "")?;
    log.expect(json!(["root", "scan", "", null, 2, 0, "OK"])).await?;
    keys.put("y", vec![b'v'; 512 << 10]).await?;
    it.root("scan --prefix y", "")?;
    log.expect(json!(["root", "scan", "y", "z", 1, 0, "OK"])).await?;
    it.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_together_count_each_key_once() -> Result<()> {
    let it = Secured::start("bulk-nodes", &FLAGS).await?;
    it.root("admin keyspace create spread --split-at k2 --split-at k4", "")?;
    let keys = it.at(0, Some("root"))?.build().keyspace("spread").with_level(Level::Strict);
    let puts = (0..600).map(|row| Operation::put(format!("k{row:03}"), VALUE)).collect();
    ensure!(keys.batch(puts).await.iter().all(Result::is_ok));
    it.root("export -k spread --level strict", "")?;
    it.root("delete --prefix k -k spread --yes", "")?;
    for node in it.fixture.cluster().nodes() {
        node.terminate(TIMEOUT).await?;
    }
    let by_node = (0..3).map(|node| bulk_lines(&it, node)).collect::<Result<Vec<_>>>()?;
    for (operation, field) in [("scan", "read"), ("delete", "deleted")] {
        let is_wanted = |line: &&Value| line["operation"] == operation;
        let counts =
            by_node.iter().flatten().filter(is_wanted).filter_map(|line| line[field].as_u64());
        ensure!(counts.sum::<u64>() == 600, "{by_node:?}");
        let has_one_at_most = |lines: &Vec<Value>| lines.iter().filter(is_wanted).count() <= 1;
        ensure!(by_node.iter().all(has_one_at_most), "{by_node:?}");
    }
    it.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_level_that_names_the_access_log_ends_it() -> Result<()> {
    let it = Secured::start_in("audit-level", &["eu"], &FLAGS).await?;
    let node = it.fixture.cluster().node(0);
    it.root("admin user create at-start", "")?;
    for (level, user) in [("off", "at-off"), ("latitude_access=off", "unseen"), ("error", "again")]
    {
        it.root(&format!("admin settings --log-level {level}"), "")?;
        it.root(&format!("admin user create {user}"), "")?;
    }
    keyspace(it.at(0, Some("root"))?).put("ordinary-key", VALUE).await?;
    node.terminate(TIMEOUT).await?;
    let log = fs::read_to_string(node.log())?;
    let logged = ["at-start", "at-off", "unseen", "again", "ordinary-key"];
    ensure!(logged.map(|word| log.contains(word)) == [true, true, false, true, false], "{log}");
    it.fixture.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_password_is_logged_although_its_client_does_not_wait() -> Result<()> {
    let it = Secured::start_in("audit-guess", &["eu"], &FLAGS).await?;
    let channel = net::channel(Arc::new(it.tls(None)?), &it.address(0), TIMEOUT)?;
    let mut guesses = 0;
    eventually("a cancelled guess is in the log", async || {
        guesses += 1;
        let user = format!("eve{guesses}");
        let guess = Credentials::Password { user, password: "wrong".into() };
        let mut request = tonic::Request::new(wire::HelloRequest::default());
        request.metadata_mut().insert("authorization", guess.to_header().parse()?);
        // The hash takes longer.
        drop(timeout(Duration::from_millis(5), Node::new(channel.clone()).hello(request)).await);
        let log = fs::read_to_string(it.fixture.cluster().node(0).log())?;
        ensure!(log.contains(r#""user":"eve"#), "{log}");
        Ok(())
    })
    .await?;
    it.fixture.passed();
    Ok(())
}

/// The bulk lines of the first node.
struct Lines<'a> {
    of: &'a Secured,
    seen: usize,
}

impl Lines<'_> {
    /// Checks that the log has exactly one new line, with these fields.
    async fn expect(&mut self, expected: Value) -> Result<()> {
        let new = eventually("the node writes a line", async || {
            let new = bulk_lines(self.of, 0)?.split_off(self.seen);
            ensure!(!new.is_empty(), "no line for {expected}");
            Ok(new)
        })
        .await?;
        let fields = ["user", "operation", "start", "end", "read", "deleted", "outcome"];
        let found = json!(fields.map(|field| &new[0][field]));
        let is_expected = found == expected && new[0]["keyspace"] == "default";
        ensure!(new.len() == 1 && is_expected, "{new:?}, not {expected}");
        self.seen += 1;
        Ok(())
    }
}

fn bulk_lines(it: &Secured, node: usize) -> Result<Vec<Value>> {
    let log = fs::read_to_string(it.fixture.cluster().node(node).log())?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    Ok(lines.filter(|line| line["target"] == "latitude_access" && line["read"].is_u64()).collect())
}
