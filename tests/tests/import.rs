//! Imports rows from a file and exports them unchanged, with a kill in between. Also tests files of every
//! type and of other programs, and a shell script.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use latitude_client::{Level, Scan};
use latitude_tests::fixture::{RunDir, TIMEOUT, binary};
use latitude_tests::single::Single;
use latitude_tests::{Fixture, eventually};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use serde_json::Value;

const KEYSPACE: &str = "carried";
const ROWS: usize = 3000;

/// Values as written in a file: plain, empty, and with every kind of escape.
const VALUES: [&str; 4] = ["plain", "", "größe \\\\ \\t \\n \\r", "\\x00\\x1b\\xff\\xfe"];

/// The program, in a region. Its calls block, so the cluster's links run on other threads.
struct Cli {
    to: String,
    region: &'static str,
}

impl Cli {
    fn of(fixture: &Fixture, region: &'static str) -> Self {
        let addresses = fixture.cluster().client_addresses(region);
        let to = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        Self { to, region }
    }

    fn command(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = Command::new(binary()?);
        command.args(arguments).env("LATITUDE_TO", &self.to).env("LATITUDE_REGION", self.region);
        command.env_remove("LATITUDE_KEYSPACE").env_remove("LATITUDE_LOG");
        Ok(command)
    }

    fn run(&self, arguments: &[&str]) -> Result<Output> {
        Ok(self.command(arguments)?.stdin(Stdio::null()).output()?)
    }

    /// Runs a command that must succeed. Returns its output as one JSON object.
    fn json(&self, arguments: &[&str]) -> Result<Value> {
        let output = self.run(&[arguments, &["--output", "json"]].concat())?;
        ensure!(output.status.success(), "{arguments:?}: {output:?}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Runs a command line that must succeed. Returns its output.
    fn ok(&self, line: &str) -> Result<String> {
        let output = self.run(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(output.status.success(), "{line}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    fn spawn(&self, arguments: &[&str]) -> Result<Child> {
        let mut command = self.command(arguments)?;
        Ok(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?)
    }

    /// Runs a script in a shell.
    fn shell(&self, flags: &[&str], script: &str) -> Result<(i32, String, String)> {
        let mut command = self.command(&[&["shell"], flags].concat())?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut shell = command.spawn()?;
        shell.stdin.take().context("the child has no stdin")?.write_all(script.as_bytes())?;
        let Output { status, stdout, stderr } = shell.wait_with_output()?;
        let code = status.code().context("the shell was killed")?;
        Ok((code, String::from_utf8(stdout)?, String::from_utf8(stderr)?))
    }
}

fn path<'a>(dir: &Path, name: &str, buffer: &'a mut String) -> &'a str {
    *buffer = dir.join(name).to_string_lossy().into_owned();
    buffer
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
    let cli = Cli::of(&fixture, "eu");
    let (file, expected) = files();
    let (mut buffer, mut second, mut third) = (String::new(), String::new(), String::new());
    let rows = path(fixture.dir(), "rows.tsv", &mut buffer);
    std::fs::write(rows, &file)?;
    let import = ["import", rows, "--keyspace", KEYSPACE];

    let mut killed = cli.spawn(&[&import[..], &["--concurrency", "2"]].concat())?;
    let present = present_at_kill(&fixture, &mut killed).await?;
    ensure!(present < ROWS, "all {present} rows were there before the kill");
    let report = cli.json(&import)?;
    let lines = file.lines().count();
    ensure!(report["written"] == lines && report["lines"] == lines, "{report}");

    let out = path(fixture.dir(), "out.tsv", &mut second);
    let report = cli.json(&["export", "--keyspace", KEYSPACE, "--out", out])?;
    ensure!(report["rows"] == ROWS && report["bytes"] == expected.len(), "{report}");
    ensure!(std::fs::read_to_string(out)? == expected, "the export differs from the import");

    // Use the other format, another keyspace, and stdout.
    let json = path(fixture.dir(), "out.jsonl", &mut third);
    cli.json(&["export", "--keyspace", KEYSPACE, "--out", json])?;
    cli.json(&["import", json, "--keyspace", "copied"])?;
    let copied = cli.run(&["export", "--keyspace", "copied"])?;
    ensure!(copied.stdout == expected.as_bytes(), "the copy differs: {:?}", copied.status);

    lines_that_cannot_be_written_are_counted_and_kept(&cli, fixture.dir())?;
    a_script_runs_in_a_shell(&cli)?;
    a_session_goes_on_in_another_shell_elsewhere(&fixture)?;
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
    import.kill()?;
    let status = import.wait()?;
    ensure!(status.code().is_none(), "the import finished before the kill: {status}");
    Ok(keyspace.scan(scan).await?.value.rows.len())
}

fn lines_that_cannot_be_written_are_counted_and_kept(cli: &Cli, dir: &Path) -> Result<()> {
    let large = format!("large\t{}\n", "x".repeat((1 << 20) + 1));
    let long = format!("{}\tv\n", "k".repeat(4097));
    let bad = ["no tab\n", "\tempty\n", &long, &large, "escape\t\\q\n"];
    let text = format!("good/1\t1\n{}good/2\t2\n", bad.concat());
    let (mut buffer, mut second) = (String::new(), String::new());
    let (file, rejects) =
        (path(dir, "bad.tsv", &mut buffer), path(dir, "rejects.tsv", &mut second));
    std::fs::write(file, text)?;
    let arguments = ["import", file, "--keyspace", KEYSPACE, "--output", "json"];
    let output =
        cli.run(&[&arguments[..], &["--on-error", "continue", "--rejects", rejects]].concat())?;
    ensure!(output.status.code() == Some(2), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout)?;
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
    let kept = std::fs::read_to_string(rejects)?;
    let mut kept: Vec<&str> = kept.split_inclusive('\n').collect();
    let mut bad = bad.to_vec();
    kept.sort_unstable();
    bad.sort_unstable();
    ensure!(kept == bad, "the rejected lines are not kept as they were");

    // By default it stops at the first error.
    let stopped = cli.run(&arguments)?;
    let report: Value = serde_json::from_slice(&stopped.stdout)?;
    ensure!(stopped.status.code() == Some(2) && report["stopped_after_line"] == 2, "{report}");
    Ok(())
}

fn a_script_runs_in_a_shell(cli: &Cli) -> Result<()> {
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
    let (code, out, err) = cli.shell(&[], script)?;
    ensure!(code == 0, "{code}: {err}");
    let lines: Vec<&str> = out.lines().collect();
    let [_, got, _, row, elsewhere, _] = lines[..] else { anyhow::bail!("{out}") };
    ensure!((got, row) == ("a value", "shell/a b\tanother"), "{out}");
    ensure!(elsewhere == r#"{"key":"good/1","found":false}"#, "{elsewhere}");
    ensure!(err == "not found: nothing\n", "{err}");

    let script = "get k --keyspace nowhere\nput after x\n";
    let (code, out, err) = cli.shell(&[], script)?;
    ensure!(code == 2 && out.lines().count() == 1, "{code}: {out}");
    ensure!(err.contains("KEYSPACE_UNKNOWN") && err.contains("failed at line 1"), "{err}");
    let (code, out, _) = cli.shell(&["--stop-on-error"], script)?;
    ensure!((code, out.as_str()) == (2, ""), "{code}: {out}");
    Ok(())
}

fn a_session_goes_on_in_another_shell_elsewhere(fixture: &Fixture) -> Result<()> {
    let (here, there) = (Cli::of(fixture, "eu"), Cli::of(fixture, "ap"));
    let mut buffer = String::new();
    let token = path(fixture.dir(), "session", &mut buffer);
    let at = ["--keyspace", KEYSPACE, "--level", "sequential"];
    for round in 0..5 {
        let script = format!("put carried {round}\nsession save {token}\n");
        let (code, _, err) = here.shell(&at, &script)?;
        ensure!(code == 0, "{code}: {err}");
        let (code, out, err) = there.shell(&at, &format!("session load {token}\nget carried\n"))?;
        ensure!((code, out) == (0, format!("{round}\n")), "{code}: {err}");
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
    let cli = Cli { to: node.address().to_string(), region: "local" };
    let mut buffer = String::new();
    for (name, rows, changes) in TYPED {
        cli.ok(&format!("admin keyspace create {name} --type {name} --default-level strict"))?;
        let at = ["--keyspace", name];
        let rows = format!("{}\n", rows.join("\n"));
        let file = path(dir.path(), &format!("{name}.jsonl"), &mut buffer);
        std::fs::write(file, &rows)?;
        for format in ["jsonl", "tsv", "csv"] {
            // The first import finds no rows, the second its own rows, and the third changed rows.
            for change in [&[][..], &[], changes] {
                for line in change {
                    cli.ok(&format!("{line} --keyspace {name}"))?;
                }
                let report = cli.json(&[&["import", file], &at[..]].concat())?;
                ensure!(report["written"] == rows.lines().count(), "{name}, {format}: {report}");
                let exported = cli.run(&[&["export", "--format", "jsonl"], &at[..]].concat())?;
                let exported = String::from_utf8(exported.stdout)?;
                ensure!(exported == rows, "{name}, {format}: {exported}");
            }
            // Use a file of each format. CSV cannot hold bytes that are not text.
            let exported = cli.run(&[&["export", "--format", format], &at[..]].concat())?;
            if name == "register" && format == "csv" {
                ensure!(exported.status.code() == Some(2), "{exported:?}");
                continue;
            }
            ensure!(exported.status.success(), "{exported:?}");
            let other = dir.path().join(format!("{name}.{format}"));
            std::fs::write(&other, exported.stdout)?;
            let mut changed = cli.command(&["import"])?;
            changed.arg(other).args(at);
            for line in changes {
                cli.ok(&format!("{line} --keyspace {name}"))?;
            }
            let imported = changed.output()?;
            ensure!(imported.status.success(), "{name}, {format}: {imported:?}");
            let exported = cli.run(&[&["export", "--format", "jsonl"], &at[..]].concat())?;
            ensure!(exported.stdout == rows.as_bytes(), "{name}, {format}: {exported:?}");
            std::fs::write(file, &rows)?;
        }
    }
    files_of_other_programs(&cli, dir.path())?;
    values_byte_for_byte(&cli, dir.path())?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

fn files_of_other_programs(cli: &Cli, dir: &Path) -> Result<()> {
    let mut buffer = String::new();
    let people = path(dir, "People.CSV", &mut buffer);
    std::fs::write(people, b"id;name;city\r\n1;\"Zo\xeb; \"\"1st\"\"\";Rome\r\n2;Li;Lima")?;

    let refused = cli.run(&["import", people, "--key", "id"])?;
    let printed = String::from_utf8(refused.stdout)?;
    ensure!(refused.status.code() == Some(2) && printed.contains("first at line 2: "), "{printed}");
    ensure!(printed.contains("People.CSV:2") && printed.contains("--encoding"), "{printed}");

    let read = ["import", people, "--encoding", "windows-1252"];
    let refused = cli.run(&read)?;
    let printed = String::from_utf8(refused.stderr)?;
    ensure!(refused.status.code() == Some(2), "{printed}");
    ensure!(printed.contains("People.CSV: line 1: no column is named \"key\""), "{printed}");
    ensure!(printed.contains(r#""id", "name", "city""#), "{printed}");

    cli.json(&[&read[..], &["--key", "id"]].concat())?;
    let row = cli.ok("get 1")?;
    ensure!(row == "{\"id\":\"1\",\"name\":\"Zoë; \\\"1st\\\"\",\"city\":\"Rome\"}\n", "{row}");
    cli.json(&[&read[..], &["--key", "id", "--value", "city"]].concat())?;
    ensure!(cli.ok("scan --prefix 2")? == "2\tLima\n");
    cli.json(&[&read[..], &["--key", "id", "--keyspace", "map"]].concat())?;
    ensure!(cli.ok("get 2 --keyspace map")? == "city\tLima\nid\t2\nname\tLi\n");
    let refused = cli.run(&[&read[..], &["--key", "id", "--keyspace", "counter"]].concat())?;
    ensure!(String::from_utf8(refused.stderr)?.contains("--value"), "a row is no number");
    Ok(())
}

fn values_byte_for_byte(cli: &Cli, dir: &Path) -> Result<()> {
    let (mut buffer, mut second) = (String::new(), String::new());
    let (file, copy) = (path(dir, "photo", &mut buffer), path(dir, "copy", &mut second));
    let bytes: Vec<u8> = (0..=255).rev().collect();
    std::fs::write(file, &bytes)?;
    cli.run(&["put", "photo", "--file", file])?;
    ensure!(cli.run(&["get", "photo", "--raw"])?.stdout == bytes);
    let got = cli.run(&["get", "photo", "--out", copy])?;
    ensure!(got.status.success() && got.stdout.is_empty(), "{got:?}");
    ensure!(std::fs::read(copy)? == bytes, "the copy is another one");
    // An absent key replaces no file.
    let got = cli.run(&["get", "nothing", "--out", copy])?;
    ensure!(got.status.code() == Some(1) && std::fs::read(copy)? == bytes, "{got:?}");
    ensure!(cli.run(&["get", "likes", "--raw", "--keyspace", "counter"])?.stdout == b"-42");
    let refused = cli.run(&["get", "cart", "--raw", "--keyspace", "set"])?;
    ensure!(refused.status.code() == Some(2) && refused.stdout.is_empty(), "{refused:?}");
    Ok(())
}
