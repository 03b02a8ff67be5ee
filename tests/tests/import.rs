//! Imports rows from a file and exports them unchanged, with a kill in between. Also tests files of every
//! type and of other programs, and a shell script.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use latitude_client::{Level, Scan};
use latitude_tests::cli::Cli;
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use serde_json::Value;
use tokio::process::Child;

const KEYSPACE: &str = "carried";
const ROWS: usize = 3000;

/// Values as written in a file: plain, empty, and with every kind of escape.
const VALUES: [&str; 4] = ["plain", "", "größe \\\\ \\t \\n \\r", "\\x00\\x1b\\xff\\xfe"];

fn in_region(fixture: &Fixture, region: &str) -> Cli {
    let cli = Cli::new(&fixture.cluster().client_addresses(region), fixture.dir());
    cli.with_env([("LATITUDE_REGION", region)])
}

/// Returns a file to import and its expected export: the lines sorted by key, with only the last line of each key.
fn files() -> (String, String) {
    let mut keys: Vec<usize> = (0..ROWS).collect();
    keys.shuffle(&mut SmallRng::seed_from_u64(7));
    // A tenth of the keys have an earlier line, in some cases directly before the last one.
    let mut lines = Vec::new();
    for (place, key) in keys.iter().enumerate() {
        if place % 10 == 0 {
            lines.push((*key, format!("key/{key:05}\tout of date\n")));
        }
        lines.push((*key, format!("key/{key:05}\t{} {key}\n", VALUES[key % VALUES.len()])));
    }
    let sorted: BTreeMap<_, _> = lines.iter().cloned().collect();
    let text = |lines: Vec<String>| lines.concat();
    (text(lines.into_iter().map(|(_, line)| line).collect()), text(sorted.into_values().collect()))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_survives_a_kill_and_exports_unchanged() -> Result<()> {
    let fixture = Fixture::three("import", std::time::Duration::from_millis(2)).await?;
    fixture.keyspace(KEYSPACE, 4).await?;
    fixture.keyspace("copied", 1).await?;
    let cli = in_region(&fixture, "eu");
    let (file, expected) = files();
    std::fs::write(cli.dir.join("rows.tsv"), &file)?;
    let import = format!("import rows.tsv --keyspace {KEYSPACE}");

    let mut killed = cli.spawn(&format!("{import} --concurrency 2"))?;
    let present = present_at_kill(&fixture, &mut killed.child).await?;
    ensure!(present < ROWS, "all {present} rows were there before the kill");
    let report = cli.json(&import).await?;
    let lines = file.lines().count();
    ensure!(report["written"] == lines && report["lines"] == lines, "{report}");

    let report = cli.json(&format!("export --keyspace {KEYSPACE} --out out.tsv")).await?;
    let out = cli.dir.join("out.tsv");
    ensure!(report["rows"] == ROWS && report["bytes"] == expected.len(), "{report}");
    ensure!(std::fs::read_to_string(out)? == expected, "the export differs from the import");

    // Use the other format, another keyspace, and stdout.
    cli.json(&format!("export --keyspace {KEYSPACE} --out out.jsonl")).await?;
    cli.json("import out.jsonl --keyspace copied").await?;
    ensure!(cli.ok("export --keyspace copied").await? == expected, "the copy differs");

    lines_that_cannot_be_written_are_counted_and_kept(&cli).await?;
    a_script_runs_in_a_shell(&cli).await?;
    a_session_goes_on_in_another_shell_elsewhere(&fixture).await?;
    fixture.passed();
    Ok(())
}

/// Kills an import before it ends. Returns the number of rows imported so far.
async fn present_at_kill(fixture: &Fixture, import: &mut Child) -> Result<usize> {
    let client = fixture.client("eu");
    let keyspace = client.keyspace(KEYSPACE).with_level(Level::Strict).with_timeout(TIMEOUT);
    let scan = Scan::all().keys_only().limit(2 * ROWS);
    eventually("a part of the rows is imported", async || {
        let present = keyspace.scan(scan.clone()).await?.value.rows.len();
        ensure!(present >= 50, "{present} are");
        Ok(())
    })
    .await?;
    // This sends SIGKILL.
    import.start_kill()?;
    let status = import.wait().await?;
    ensure!(status.code().is_none(), "the import finished before the kill: {status}");
    Ok(keyspace.scan(scan).await?.value.rows.len())
}

async fn lines_that_cannot_be_written_are_counted_and_kept(cli: &Cli) -> Result<()> {
    let large = format!("large\t{}\n", "x".repeat((1 << 20) + 1));
    let long = format!("{}\tv\n", "k".repeat(4097));
    let bad = ["no tab\n", "\tempty\n", &long, &large, "escape\t\\q\n"];
    let text = format!("good/1\t1\n{}good/2\t2\n", bad.concat());
    std::fs::write(cli.dir.join("bad.tsv"), text)?;
    let import = format!("import bad.tsv --keyspace {KEYSPACE} --output json");
    let (out, _) =
        cli.exits(2, &format!("{import} --on-error continue --rejects rejects.tsv")).await?;
    let report: Value = serde_json::from_str(&out)?;
    ensure!(report["written"] == 2 && report["malformed"] == 2, "{report}");
    let reasons = report["reasons"].as_array().context("the report has no reasons")?;
    let mut found: Vec<String> = reasons
        .iter()
        .map(|r| format!("{} {} {}", r["reason"], r["count"], r["first_line"]))
        .collect();
    found.sort_unstable();
    ensure!(
        found
            == [
                "\"KEY_EMPTY\" 1 3",
                "\"KEY_TOO_LONG\" 1 4",
                "\"LINE_ESCAPE\" 1 6",
                "\"LINE_TABS\" 1 2",
                "\"VALUE_TOO_LARGE\" 1 5",
            ],
        "{found:?}"
    );
    let kept = std::fs::read_to_string(cli.dir.join("rejects.tsv"))?;
    let mut kept: Vec<&str> = kept.split_inclusive('\n').collect();
    let mut bad = bad.to_vec();
    kept.sort_unstable();
    bad.sort_unstable();
    ensure!(kept == bad, "the rejected lines are not kept as they were");

    // By default it stops at the first error.
    let report: Value = serde_json::from_str(&cli.exits(2, &import).await?.0)?;
    ensure!(report["stopped_after_line"] == 2, "{report}");
    Ok(())
}

async fn a_script_runs_in_a_shell(cli: &Cli) -> Result<()> {
    let script = "\
use carried
level strict
put 'shell/a b' \"a value\"   # and a comment
get 'shell/a b'
get nothing
cas 'shell/a b' --expect 'a value' another
scan --prefix shell/
get good/1 -k default --output json
delete 'shell/a b'
scan --prefix shell/
";
    let (out, err) = cli.feed(0, "shell", script.as_bytes()).await?;
    let lines: Vec<&str> = out.lines().collect();
    let [_, got, _, row, elsewhere, _] = lines[..] else { anyhow::bail!("{out}") };
    ensure!((got, row) == ("a value", "shell/a b\tanother"), "{out}");
    ensure!(elsewhere == r#"{"key":"good/1","found":false}"#, "{elsewhere}");
    ensure!(err == "not found: nothing\n", "{err}");

    let script = "get k --keyspace nowhere\nput after x\n";
    let (out, err) = cli.feed(2, "shell", script.as_bytes()).await?;
    ensure!(out.lines().count() == 1, "{out}");
    ensure!(err.contains("KEYSPACE_UNKNOWN") && err.contains("failed at line 1"), "{err}");
    let (out, _) = cli.feed(2, "shell --stop-on-error", script.as_bytes()).await?;
    ensure!(out.is_empty(), "{out}");
    Ok(())
}

async fn a_session_goes_on_in_another_shell_elsewhere(fixture: &Fixture) -> Result<()> {
    let (here, there) = (in_region(fixture, "eu"), in_region(fixture, "ap"));
    let shell = format!("shell --keyspace {KEYSPACE} --level sequential");
    for round in 0..5 {
        here.feed(0, &shell, format!("put carried {round}\nsession save token\n").as_bytes())
            .await?;
        let (out, err) = there.feed(0, &shell, b"session load token\nget carried\n").await?;
        ensure!(out == format!("{round}\n"), "{out}, {err}");
    }
    Ok(())
}

/// A keyspace of every type, its rows as `export` writes them, and commands that change them.
const TYPED: [(&str, &[&str], &[&str]); 6] = [
    (
        "register",
        &[r#"{"key":"a","value":"1"}"#, r#"{"key":"b","value_base64":"/w=="}"#],
        &["put a 2"],
    ),
    (
        "counter",
        &[
            r#"{"key":"gone","type":"counter","value":0}"#,
            r#"{"key":"likes","type":"counter","value":-42}"#,
            r#"{"key":"most","type":"counter","value":9223372036854775807}"#,
        ],
        &["add likes 7", "add gone 1", "reset most", "add most -5"],
    ),
    (
        "set",
        &[r#"{"key":"cart","type":"set","value":["bread","milk",{"base64":"/w=="}]}"#],
        &["set remove cart milk", "set add cart eggs"],
    ),
    (
        "map",
        &[
            r#"{"key":"ada","type":"map","value":[{"field":"born","value":"1815"}]}"#,
            r#"{"key":"bob","type":"map","value":[{"field":"x","value_base64":"/w=="}]}"#,
        ],
        &["map put ada born 1816", "map put ada city Rome", "map remove bob x"],
    ),
    ("flag", &[r#"{"key":"dark","type":"flag","value":true}"#], &["flag disable dark"]),
    (
        "siblings",
        &[
            r#"{"key":"todo","type":"siblings","value":[{"value":"a"},{"value":"b"},{"value":"b"}]}"#,
        ],
        &["put todo c"],
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn every_type_goes_to_a_file_and_back_however_often_it_is_imported() -> Result<()> {
    let dir = RunDir::new("files")?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let cli = Cli::new(&[node.address()], dir.path());
    for (name, rows, changes) in TYPED {
        cli.ok(&format!("admin keyspace create {name} --type {name} --default-level strict"))
            .await?;
        let ok = async |line: &str| cli.ok(&format!("{line} --keyspace {name}")).await;
        let rows = format!("{}\n", rows.join("\n"));
        std::fs::write(cli.dir.join("rows.jsonl"), &rows)?;
        for format in ["jsonl", "tsv", "csv"] {
            // The first import finds no rows, the second its own rows, and the third changed rows.
            for change in [&[][..], &[], changes] {
                for line in change {
                    ok(line).await?;
                }
                let report = cli.json(&format!("import rows.jsonl --keyspace {name}")).await?;
                ensure!(report["written"] == rows.lines().count(), "{name}, {format}: {report}");
                let exported = ok("export --format jsonl").await?;
                ensure!(exported == rows, "{name}, {format}: {exported}");
            }
            // Use a file of each format. CSV cannot hold bytes that are not text.
            if name == "register" && format == "csv" {
                cli.exits(2, "export --format csv --keyspace register").await?;
                continue;
            }
            let exported = ok(&format!("export --format {format}")).await?;
            std::fs::write(cli.dir.join(format!("copy.{format}")), exported)?;
            for line in changes {
                ok(line).await?;
            }
            ok(&format!("import copy.{format}")).await?;
            let exported = ok("export --format jsonl").await?;
            ensure!(exported == rows, "{name}, {format}: {exported}");
        }
    }
    files_of_other_programs(&cli).await?;
    values_byte_for_byte(&cli).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

async fn files_of_other_programs(cli: &Cli) -> Result<()> {
    let people = cli.dir.join("People.CSV");
    std::fs::write(people, b"id;name;city\r\n1;\"Zo\xeb; \"\"1st\"\"\";Rome\r\n2;Li;Lima")?;

    let (printed, _) = cli.exits(2, "import People.CSV --key id").await?;
    ensure!(printed.contains("first at line 2: "), "{printed}");
    ensure!(printed.contains("People.CSV:2") && printed.contains("--encoding"), "{printed}");

    let read = "import People.CSV --encoding windows-1252";
    let (_, printed) = cli.exits(2, read).await?;
    ensure!(printed.contains("People.CSV: line 1: no column is named \"key\""), "{printed}");
    ensure!(printed.contains(r#""id", "name", "city""#), "{printed}");

    cli.json(&format!("{read} --key id")).await?;
    let row = cli.ok("get 1").await?;
    ensure!(row == "{\"id\":\"1\",\"name\":\"Zoë; \\\"1st\\\"\",\"city\":\"Rome\"}\n", "{row}");
    cli.json(&format!("{read} --key id --value city")).await?;
    ensure!(cli.ok("scan --prefix 2").await? == "2\tLima\n");
    cli.json(&format!("{read} --key id --keyspace map")).await?;
    ensure!(cli.ok("get 2 --keyspace map").await? == "city\tLima\nid\t2\nname\tLi\n");
    let (_, printed) = cli.exits(2, &format!("{read} --key id --keyspace counter")).await?;
    ensure!(printed.contains("--value"), "a row is no number");
    Ok(())
}

async fn values_byte_for_byte(cli: &Cli) -> Result<()> {
    let bytes: Vec<u8> = (0..=255).rev().collect();
    std::fs::write(cli.dir.join("photo"), &bytes)?;
    cli.ok("put photo --file photo").await?;
    ensure!(cli.run("get photo --raw", b"").await?.stdout == bytes);
    ensure!(cli.ok("get photo --out copy").await?.is_empty());
    ensure!(std::fs::read(cli.dir.join("copy"))? == bytes, "the copy is another one");
    // An absent key replaces no file.
    cli.exits(1, "get nothing --out copy").await?;
    ensure!(std::fs::read(cli.dir.join("copy"))? == bytes, "the copy was replaced");
    ensure!(cli.ok("get likes --raw --keyspace counter").await? == "-42");
    ensure!(cli.exits(2, "get cart --raw --keyspace set").await?.0.is_empty());
    Ok(())
}
