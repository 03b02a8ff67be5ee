//! Commands that read or write files and scripts, or delete many keys, against one node.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use latitude_client::{Level, Scan};
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::RunDir;
use latitude_tests::single::Single;

/// Runs a command that must exit with `code`. Returns its stdout, followed by its stderr.
async fn run(cli: &Cli, code: i32, line: &str, input: &[u8]) -> Result<String> {
    let (out, err) = cli.feed(code, line, input).await?;
    Ok(out + &err)
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_handle_files_scripts_and_prefixes() -> Result<()> {
    let dir = RunDir::new("user-files")?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let cli = Cli::new(&[node.address()], dir.path());
    an_export_keeps_formulas_as_text_and_the_file_private(&cli).await?;
    a_new_file_is_private_and_a_replaced_one_keeps_its_mode(&cli)?;
    a_bad_file_is_refused_with_its_cause(&cli).await?;
    a_windows_script_stores_no_carriage_return(&cli).await?;
    an_unknown_keyspace_or_region_is_named(&cli).await?;
    a_prefix_is_deleted_only_with_confirmation(&cli).await?;
    an_import_fails_if_its_keyspace_is_replaced(&cli, &node).await?;
    rows_share_commands_and_a_refused_one_fails_alone(&cli, &node).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}

async fn an_export_keeps_formulas_as_text_and_the_file_private(cli: &Cli) -> Result<()> {
    let rows = "=2*3\tx\na\t+49,1\nb\t'=kept\n";
    cli.ok("admin keyspace create copy").await?;
    run(cli, 0, "import - --format tsv", rows.as_bytes()).await?;
    let file = cli.dir.join("rows.csv");
    fs::write(&file, "")?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
    cli.ok("export --out rows.csv").await?;
    let csv = fs::read_to_string(&file)?;
    ensure!(csv == "key,\"value\"\n'=2*3,x\na,\"'+49,1\"\nb,''=kept\n", "{csv}");
    ensure!(file.metadata()?.permissions().mode() & 0o777 == 0o600, "the file is not private");
    cli.ok("import rows.csv -k copy").await?;
    ensure!(run(cli, 0, "scan -k copy", b"").await? == rows);
    Ok(())
}

fn a_new_file_is_private_and_a_replaced_one_keeps_its_mode(cli: &Cli) -> Result<()> {
    let reject = "import - --format jsonl --on-error continue --rejects rejects.jsonl";
    for (name, line, input) in [
        ("all.jsonl", "export --out all.jsonl", ""),
        ("value", "get a --out value", ""),
        ("bundle.tar.gz", "admin debug-bundle bundle.tar.gz", ""),
        ("rejects.jsonl", reject, "{\"value\":\"no key\"}\n"),
        ("saved", "shell", "session new\nget a\nsession save saved\n"),
    ] {
        let file = cli.dir.join(name);
        for mode in [0o600, 0o644] {
            let ran = tokio::task::block_in_place(|| cli.run_blocking(line, input.as_bytes()))?;
            let found = file.metadata().map(|file| (file.permissions().mode() & 0o777, file.len()));
            ensure!(matches!(found, Ok((of, 1..)) if of == mode), "{line}: {found:?}, {ran:?}");
            fs::write(&file, "")?;
            fs::set_permissions(&file, fs::Permissions::from_mode(0o644))?;
        }
    }
    Ok(())
}

async fn a_bad_file_is_refused_with_its_cause(cli: &Cli) -> Result<()> {
    let stray = b"key,value\nq1,\"Open end\nq2,two\nq3,\"Second one\n";
    let printed = run(cli, 2, "import - --format csv", stray).await?;
    ensure!(
        printed.contains("LINE_QUOTE, first at line 2") && printed.contains("to line 4"),
        "{printed}"
    );
    run(cli, 1, "get q1", b"").await?;

    cli.ok("admin keyspace create sums --type counter").await?;
    let printed = run(cli, 2, "import - --format csv -k sums", b"key,value\na,\x1b[2J\n").await?;
    ensure!(printed.contains("\\x1b[2J") && !printed.contains('\x1b'), "{printed:?}");

    let printed = run(cli, 0, "import - --format csv -k copy", b"key,value\nkey,value\n").await?;
    ensure!(printed.contains("line 2 of stdin looks like a header"), "{printed}");
    Ok(())
}

async fn a_windows_script_stores_no_carriage_return(cli: &Cli) -> Result<()> {
    let utf16 = "\u{feff}put w2 4\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    run(cli, 0, "shell", "\u{feff}put w1 3\r\n".as_bytes()).await?;
    run(cli, 0, "shell", &utf16.collect::<Vec<_>>()).await?;
    ensure!(run(cli, 0, "scan --prefix w", b"").await? == "w1\t3\nw2\t4\n");
    Ok(())
}

async fn an_unknown_keyspace_or_region_is_named(cli: &Cli) -> Result<()> {
    for rows in ["", "{\"key\":\"a\",\"type\":\"counter\",\"value\":1}\n"] {
        let printed = run(cli, 2, "import - --format jsonl -k typo", rows.as_bytes()).await?;
        ensure!(printed.contains("there is no keyspace \"typo\""), "{printed}");
    }
    let printed = run(cli, 0, "shell", b"use typo\n").await?;
    ensure!(
        printed.starts_with("warning: ") && printed.contains("no keyspace \"typo\""),
        "{printed}"
    );
    run(cli, 2, "shell", b"use typo\nput stray 1\n").await?;
    run(cli, 1, "get stray", b"").await?;
    ensure!(run(cli, 0, "shell", b"use copy\n").await?.is_empty());

    let printed = run(cli, 0, "shell --region mars", b"get w1\nget w1\n").await?;
    ensure!(printed.matches("no node is in region mars").count() == 1, "{printed}");
    ensure!(run(cli, 0, "get w1 --region local", b"").await? == "3\n");
    Ok(())
}

async fn a_prefix_is_deleted_only_with_confirmation(cli: &Cli) -> Result<()> {
    // The registers fill more than one page.
    for (name, keys, value) in [
        ("register", 1001, "v"),
        ("counter", 2, "7"),
        ("flag", 2, "true"),
        ("set", 2, "[\"a\"]"),
        ("map", 2, "{\"a\":\"b\"}"),
        ("siblings", 2, "[\"a\",\"b\"]"),
    ] {
        cli.ok(&format!("admin keyspace create {name} --type {name} --default-level strict"))
            .await?;
        let all = (0..keys).map(|key| format!("p/{key}")).chain(["p", "p0"].map(String::from));
        let rows: Vec<String> = all.map(|key| format!("{key}\t{value}\n")).collect();
        run(cli, 0, &format!("import - --format tsv -k {name}"), rows.concat().as_bytes()).await?;
        let delete = format!("delete --prefix p/ -k {name}");
        ensure!(run(cli, 2, &delete, b"").await?.contains("--yes"));
        let printed = run(cli, 0, &format!("{delete} --yes"), b"").await?;
        ensure!(printed == format!("{keys} keys deleted\n"), "{name}: {printed}");
        let left = run(cli, 0, &format!("scan --keys-only -k {name}"), b"").await?;
        ensure!(left == "p\np0\n", "{name}: {left}");
    }
    ensure!(run(cli, 2, "delete --prefix= --yes", b"").await?.contains("--prefix is empty"));
    Ok(())
}

async fn an_import_fails_if_its_keyspace_is_replaced(cli: &Cli, node: &Single) -> Result<()> {
    cli.ok("admin keyspace create replaced").await?;
    let mut import = cli.spawn("import - --format tsv -k replaced --on-error continue")?;
    import.send("first\t1\n").await?;
    let keyspace = node.client().keyspace("replaced").with_level(Level::Strict);
    eventually("the first row is imported", async || {
        ensure!(keyspace.get("first").await?.value.is_some());
        Ok(())
    })
    .await?;
    cli.ok("admin keyspace drop replaced --yes").await?;
    cli.ok("admin keyspace create replaced").await?;
    import.send("second\t2\n").await?;
    drop(import.child.stdin.take());
    import.exits(2).await?;
    ensure!(run(cli, 0, "scan -k replaced", b"").await?.is_empty(), "the new keyspace got a row");
    Ok(())
}

async fn rows_share_commands_and_a_refused_one_fails_alone(cli: &Cli, node: &Single) -> Result<()> {
    cli.ok("admin keyspace create bulk --default-level strict --value-limit 100").await?;
    let row = |number| match number {
        7 => format!("k{number:04}\t{}\n", "v".repeat(101)),
        2000 => format!("k{number:04}\tv\texpires_at=2035-01-01T00:00:00Z\n"),
        _ => format!("k{number:04}\tv\n"),
    };
    let rows: String = (0..3000).map(row).collect();
    let import = "import - --format tsv -k bulk --on-error continue";
    let report = run(cli, 2, import, rows.as_bytes()).await?;
    ensure!(report.contains("2999 rows written") && report.contains("line 8"), "{report}");
    let keyspace = node.client().keyspace("bulk");
    let entries = keyspace.scan_entries(Scan::all().limit(3000)).await?.value.entries;
    let expiring = entries.iter().filter(|entry| entry.expiry.is_some());
    ensure!(entries.len() == 2999 && expiring.map(|entry| &entry.key[..]).eq([b"k2000"]));
    // The keys of one commit have the same version.
    let commands = entries.chunk_by(|one, next| one.version == next.version).count();
    ensure!(commands < 1000, "{commands} commands");
    Ok(())
}
