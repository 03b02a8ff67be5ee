//! Commands that read or write files and scripts, or delete many keys, against one node.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use latitude_client::Level;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, binary};
use latitude_tests::single::Single;

/// The command line of one node, in a working directory.
struct Cli<'a> {
    node: &'a Single,
    dir: &'a Path,
}

impl Cli<'_> {
    fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(binary()?);
        command.env_clear().current_dir(self.dir);
        command.args(line.split(' ')).arg("--to").arg(self.node.address().to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command)
    }

    /// Runs a command that must exit with `code`. Returns its stdout, followed by its stderr.
    fn run(&self, code: i32, line: &str, stdin: &[u8]) -> Result<String> {
        let mut child = self.command(line)?.spawn()?;
        child.stdin.take().context("the child has no stdin")?.write_all(stdin)?;
        let output = child.wait_with_output()?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.code() == Some(code), "{line}: {}: {printed}", output.status);
        Ok(printed)
    }

    fn ok(&self, line: &str) -> Result<String> {
        self.run(0, line, b"")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_handle_files_scripts_and_prefixes() -> Result<()> {
    let dir = RunDir::new("user-files")?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let cli = Cli { node: &node, dir: dir.path() };
    an_export_keeps_formulas_as_text_and_the_file_private(&cli)?;
    a_bad_file_is_refused_with_its_cause(&cli)?;
    a_windows_script_stores_no_carriage_return(&cli)?;
    an_unknown_keyspace_or_region_is_named(&cli)?;
    a_prefix_is_deleted_only_with_confirmation(&cli)?;
    an_import_fails_if_its_keyspace_is_replaced(&cli).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

fn an_export_keeps_formulas_as_text_and_the_file_private(cli: &Cli<'_>) -> Result<()> {
    let rows = "=2*3\tx\na\t+49,1\nb\t'=kept\n";
    cli.ok("admin keyspace create copy")?;
    cli.run(0, "import - --format tsv", rows.as_bytes())?;
    let file = cli.dir.join("rows.csv");
    fs::write(&file, "")?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
    cli.ok("export --out rows.csv")?;
    let csv = fs::read_to_string(&file)?;
    ensure!(csv == "key,value\n\"'=2*3\",\"x\"\n\"a\",\"'+49,1\"\nb,'=kept\n", "{csv}");
    ensure!(file.metadata()?.permissions().mode() & 0o777 == 0o600, "the file is not private");
    cli.ok("import rows.csv -k copy")?;
    ensure!(cli.ok("scan -k copy")? == rows);
    Ok(())
}

fn a_bad_file_is_refused_with_its_cause(cli: &Cli<'_>) -> Result<()> {
    let stray = b"key,value\nq1,\"Open end\nq2,two\nq3,\"Second one\n";
    let printed = cli.run(2, "import - --format csv", stray)?;
    ensure!(
        printed.contains("LINE_QUOTE, first at line 2") && printed.contains("to line 4"),
        "{printed}"
    );
    cli.run(1, "get q1", b"")?;

    cli.ok("admin keyspace create sums --type counter")?;
    let printed = cli.run(2, "import - --format csv -k sums", b"key,value\na,\x1b[2J\n")?;
    ensure!(printed.contains("\\x1b[2J") && !printed.contains('\x1b'), "{printed:?}");

    let printed = cli.run(0, "import - --format csv -k copy", b"key,value\nkey,value\n")?;
    ensure!(printed.contains("line 2 of stdin looks like a header"), "{printed}");
    Ok(())
}

fn a_windows_script_stores_no_carriage_return(cli: &Cli<'_>) -> Result<()> {
    let utf16 = "\u{feff}put w2 4\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    cli.run(0, "shell", "\u{feff}put w1 3\r\n".as_bytes())?;
    cli.run(0, "shell", &utf16.collect::<Vec<_>>())?;
    ensure!(cli.ok("scan --prefix w")? == "w1\t3\nw2\t4\n");
    Ok(())
}

fn an_unknown_keyspace_or_region_is_named(cli: &Cli<'_>) -> Result<()> {
    for rows in ["", "{\"key\":\"a\",\"type\":\"counter\",\"value\":1}\n"] {
        let printed = cli.run(2, "import - --format jsonl -k typo", rows.as_bytes())?;
        ensure!(printed.contains("there is no keyspace \"typo\""), "{printed}");
    }
    let printed = cli.run(0, "shell", b"use typo\n")?;
    ensure!(
        printed.starts_with("warning: ") && printed.contains("no keyspace \"typo\""),
        "{printed}"
    );
    cli.run(2, "shell", b"use typo\nput stray 1\n")?;
    cli.run(1, "get stray", b"")?;
    ensure!(cli.run(0, "shell", b"use copy\n")?.is_empty());

    let printed = cli.run(0, "shell --region mars", b"get w1\nget w1\n")?;
    ensure!(printed.matches("no node is in region mars").count() == 1, "{printed}");
    ensure!(cli.ok("get w1 --region local")? == "3\n");
    Ok(())
}

fn a_prefix_is_deleted_only_with_confirmation(cli: &Cli<'_>) -> Result<()> {
    // The registers fill more than one page.
    for (name, keys, value) in [
        ("register", 1001, "v"),
        ("counter", 2, "7"),
        ("flag", 2, "true"),
        ("set", 2, "[\"a\"]"),
        ("map", 2, "{\"a\":\"b\"}"),
        ("siblings", 2, "[\"a\",\"b\"]"),
    ] {
        cli.ok(&format!("admin keyspace create {name} --type {name} --default-level strict"))?;
        let all = (0..keys).map(|key| format!("p/{key}")).chain(["p", "p0"].map(String::from));
        let rows: Vec<String> = all.map(|key| format!("{key}\t{value}\n")).collect();
        cli.run(0, &format!("import - --format tsv -k {name}"), rows.concat().as_bytes())?;
        let delete = format!("delete --prefix p/ -k {name}");
        ensure!(cli.run(2, &delete, b"")?.contains("--yes"));
        let printed = cli.ok(&format!("{delete} --yes"))?;
        ensure!(printed == format!("{keys} keys deleted\n"), "{name}: {printed}");
        let left = cli.ok(&format!("scan --keys-only -k {name}"))?;
        ensure!(left == "p\np0\n", "{name}: {left}");
    }
    ensure!(cli.run(2, "delete --prefix= --yes", b"")?.contains("--prefix is empty"));
    Ok(())
}

async fn an_import_fails_if_its_keyspace_is_replaced(cli: &Cli<'_>) -> Result<()> {
    cli.ok("admin keyspace create replaced")?;
    let mut import =
        cli.command("import - --format tsv -k replaced --on-error continue")?.spawn()?;
    let mut rows = import.stdin.take().context("the child has no stdin")?;
    rows.write_all(b"first\t1\n")?;
    let keyspace = cli.node.client().keyspace("replaced").with_level(Level::Strict);
    eventually("the first row is imported", async || {
        ensure!(keyspace.get("first").await?.value.is_some());
        Ok(())
    })
    .await?;
    cli.ok("admin keyspace drop replaced --yes")?;
    cli.ok("admin keyspace create replaced")?;
    rows.write_all(b"second\t2\n")?;
    drop(rows);
    let output = import.wait_with_output()?;
    ensure!(output.status.code() == Some(2), "{output:?}");
    ensure!(cli.ok("scan -k replaced")?.is_empty(), "the new keyspace got a row");
    Ok(())
}
