//! Every type of value, with the program's command line on a single node: through the log and, for types that
//! allow it, with local writes.

use anyhow::{Context, Result, ensure};
use latitude_tests::cli::Cli;
use latitude_tests::fixture::RunDir;
use latitude_tests::single::Single;
use serde_json::{Value, json};

/// Checks that a command fails for this reason.
async fn refused(cli: &Cli, line: &str, reason: &str) -> Result<()> {
    let (_, err) = cli.exits(2, line).await?;
    ensure!(err.contains(reason), "{line}: {err}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_type_supports_its_own_operations_and_rejects_others() -> Result<()> {
    let dir = RunDir::new("types")?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let cli = Cli::new(&[node.address()], dir.path());
    for (name, value_type) in [
        ("counters", "counter"),
        ("sets", "set"),
        ("maps", "map"),
        ("flags", "flag"),
        ("notes", "siblings"),
    ] {
        let line =
            format!("admin keyspace create {name} --type {value_type} --default-level strict");
        let created = cli.json(&line).await?;
        ensure!(created["type"] == value_type, "{created}");
    }
    counters(&cli).await?;
    sets(&cli).await?;
    maps(&cli).await?;
    flags(&cli).await?;
    siblings(&cli).await?;
    wrong_types(&cli).await?;
    local_writes(&cli).await?;
    audits(&cli).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

async fn counters(cli: &Cli) -> Result<()> {
    cli.exits(1, "get likes -k counters").await.context("a counter without adds")?;
    ensure!(cli.ok("add likes 3 -k counters").await? == "3\n");
    ensure!(cli.ok("add likes -1 -k counters --level sequential").await? == "2\n");
    ensure!(cli.ok("add likes -2 --min 0 -k counters").await? == "0\n");
    let (out, err) = cli.exits(1, "add likes -1 --min 0 -k counters").await?;
    ensure!(out == "0\n" && err.contains("not added"), "{out}, {err}");
    let (out, _) = cli.exits(1, "add likes 9 --max 8 -k counters --output json").await?;
    let refused: Value = serde_json::from_str(&out)?;
    ensure!(refused == json!({ "key": "likes", "applied": false, "sum": 0 }), "{refused}");
    cli.ok("add likes 40 -k counters").await?;
    cli.ok("reset likes -k counters").await?;
    ensure!(cli.ok("get likes -k counters").await? == "0\n");
    cli.ok("add likes 7 -k counters").await?;
    let got = cli.json("get likes -k counters").await?;
    ensure!(got["type"] == "counter" && got["value"] == 7, "{got}");
    cli.ok("delete likes -k counters").await?;
    cli.exits(1, "get likes -k counters").await.context("a counter that was deleted")?;
    ensure!(cli.ok("add likes 1 -k counters").await? == "1\n", "it begins at zero");
    Ok(())
}

async fn sets(cli: &Cli) -> Result<()> {
    let versions = cli.ok("set add cart milk bread milk -k sets").await?;
    ensure!(versions.lines().count() == 3, "{versions}");
    ensure!(cli.ok("get cart -k sets").await? == "bread\nmilk\n");
    cli.ok("set remove cart bread eggs -k sets").await?;
    ensure!(cli.json("get cart -k sets").await?["value"] == json!(["milk"]));
    ensure!(cli.ok("scan -k sets").await? == "cart\tmilk\n");
    cli.ok("set remove cart milk -k sets").await?;
    let (out, err) = cli.exits(1, "get cart -k sets").await?;
    ensure!(out.is_empty() && err == "not found: cart\n", "{out}, {err}");
    ensure!(cli.ok("scan -k sets").await?.is_empty(), "an empty set does not exist");
    Ok(())
}

async fn maps(cli: &Cli) -> Result<()> {
    cli.ok("map put ada city London -k maps").await?;
    cli.ok("map put ada born 1815 -k maps").await?;
    cli.ok("map put ada city Ockham -k maps").await?;
    ensure!(cli.ok("get ada -k maps").await? == "born\t1815\ncity\tOckham\n");
    ensure!(cli.ok("scan -k maps").await? == "ada\tborn=1815\tcity=Ockham\n");
    cli.ok("map remove ada born -k maps").await?;
    let fields = json!([{ "field": "city", "value": "Ockham" }]);
    ensure!(cli.json("get ada -k maps").await?["value"] == fields);
    let rows = cli.json("scan -k maps").await?;
    ensure!(rows["value"] == fields && rows["type"] == "map", "{rows}");
    let keys = cli.json("scan -k maps --keys-only").await?;
    ensure!(keys["key"] == "ada" && keys.get("value").is_none(), "{keys}");
    Ok(())
}

async fn flags(cli: &Cli) -> Result<()> {
    ensure!(cli.exits(1, "get dark -k flags").await? == ("off\n".into(), String::new()));
    cli.ok("flag enable dark -k flags").await?;
    ensure!(cli.ok("get dark -k flags").await? == "on\n");
    ensure!(cli.json("scan -k flags").await?["value"] == true);
    cli.ok("flag disable dark -k flags").await?;
    let (out, _) = cli.exits(1, "get dark -k flags --output json").await?;
    ensure!(serde_json::from_str::<Value>(&out)?["value"] == false);
    Ok(())
}

async fn siblings(cli: &Cli) -> Result<()> {
    let keyspace = "-k notes";
    // Neither write has read the other.
    cli.ok(&format!("put note one {keyspace}")).await?;
    cli.ok(&format!("put note two {keyspace}")).await?;
    let read = cli.json(&format!("get note {keyspace}")).await?;
    let values = |read: &Value| -> Vec<String> {
        let values = read["value"].as_array().into_iter().flatten();
        values.map(|sibling| sibling["value"].as_str().unwrap_or_default().to_string()).collect()
    };
    let mut both = values(&read);
    both.sort();
    ensure!(both == ["one", "two"], "{read}");
    let context = read["context"].as_str().context("the reply has no context")?;
    cli.ok(&format!("put note three {keyspace}")).await?;
    cli.ok(&format!("put note both {keyspace} --context {context}")).await?;
    let mut left = values(&cli.json(&format!("get note {keyspace}")).await?);
    left.sort();
    ensure!(left == ["both", "three"], "unread siblings stay: {left:?}");
    let (_, stderr) = cli.exits(0, &format!("get note {keyspace}")).await?;
    let context = stderr.trim_end().strip_prefix("context: ").context("stderr has no context")?;
    cli.ok(&format!("put note late {keyspace}")).await?;
    cli.ok(&format!("delete note {keyspace} --context {context}")).await?;
    ensure!(cli.ok(&format!("get note {keyspace}")).await? == "late\n", "unread siblings stay");
    cli.ok(&format!("delete note {keyspace}")).await?;
    cli.exits(1, &format!("get note {keyspace}")).await.context("siblings that were deleted")?;
    refused(cli, &format!("put note x {keyspace} --context AQID"), "ARGUMENT_INVALID").await
}

/// A single replica is equal to itself, and the audit describes its content correctly.
async fn audits(cli: &Cli) -> Result<()> {
    let found = cli.json("admin audit -k maps").await?;
    ensure!(found["verdict"] == "equal" && found["keyspace"] == "maps", "{found}");
    let replica = &found["replicas"][0];
    ensure!(replica["role"] == "leader" && replica["keys"] == 1, "{found}");
    let range = found["range"].as_u64().context("the range is not a number")?;
    let again = cli.ok(&format!("admin audit --range r{range}")).await?;
    ensure!(
        again.starts_with(&format!("r{range}e1 of maps at index ")) && again.contains(": equal\n"),
        "{again}"
    );
    let all = cli.ok("admin audit").await?;
    ensure!(all.matches(": equal\n").count() >= 7 && all.contains("(meta)"), "{all}");
    refused(cli, "admin audit --range r99999", "ARGUMENT_INVALID").await
}

async fn wrong_types(cli: &Cli) -> Result<()> {
    for line in [
        "put k v -k counters",
        "cas k --expect-absent v -k counters",
        "reset k",
        "put k v --keep-expiry -k notes",
        "add k 1 -k sets",
        "reset k -k maps",
        "set add k v -k maps",
        "map put k f v -k sets",
        "flag enable k -k notes",
        "delete k -k flags",
        "put k v --context AQID",
    ] {
        refused(cli, line, "TYPE_MISMATCH").await?;
    }
    refused(cli, "add k 1 --min 0 -k counters --level causal", "LEVEL_NOT_FOR_CONDITION").await?;
    refused(cli, "reset k -k counters --level eventual", "LEVEL_NOT_FOR_CONDITION").await?;
    refused(cli, "add k 1 --min 2 --max 1 -k counters", "ARGUMENT_INVALID").await
}

/// Local writes and log writes on the same keys, in one session.
async fn local_writes(cli: &Cli) -> Result<()> {
    let in_session = "--session session";
    cli.ok(&format!("add visits 5 -k counters --level causal {in_session}")).await?;
    ensure!(cli.ok(&format!("get visits -k counters --level causal {in_session}")).await? == "5\n");
    ensure!(cli.ok(&format!("get visits -k counters --level strict {in_session}")).await? == "5\n");
    ensure!(
        cli.ok(&format!("add visits 1 -k counters --level strict {in_session}")).await? == "6\n"
    );
    cli.ok(&format!("set add basket milk -k sets --level causal {in_session}")).await?;
    cli.ok(&format!("set remove basket milk -k sets --level strict {in_session}")).await?;
    let get = format!("get basket -k sets --level causal {in_session}");
    cli.exits(1, &get).await.context("a strict remove missed a causal add")?;
    Ok(())
}
