//! Runs the commands in the README, the guide, and the pages on security and monitoring.
//!
//! The `console` blocks of a page run in order in one bash, in an empty directory, with `latitude` on the path.
//! Each page starts its own nodes. Use an `sh` block for commands that cannot run here.
//!
//! - A command starts with `$ ` and continues after a trailing `\`, or from `<<'EOF'` to `EOF`. It must exit with
//!   0, so write an expected failure as `latitude get nothing; echo $?`.
//! - The lines up to the next command are its whole output, stdout and stderr together.
//! - A command that ends in `&` starts a node, and its output is not compared. The test waits until the node
//!   listens, and kills it at the end of the page.
//! - An address is the default one, `127.0.0.1:740N` or `$LATITUDE_TO`. The test replaces these ports with free
//!   ones, and refuses any other address.
//!
//! | in the output on a page | matches |
//! | --- | --- |
//! | the line `...` | any number of lines |
//! | `...` within a line | any text |
//! | a version, such as `91240091332.0@n1#0` | any version |
//! | a duration, such as `2.2 ms` | any duration |
//!
//! Blank lines, the amount of white space, and the `waiting:` notices of a slow command are ignored.
//!
//! `UPDATE_GOLDENFILES=1 cargo xtask test cluster::guide` rewrites the output lines that differ. Review the
//! diff: a new line may need a wildcard.

mod addresses;
mod output;
mod page;
mod sdk;
mod shell;
mod sqlite;

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use latitude_tests::fixture::turn;

use self::shell::Shell;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const GUIDE: &str = "docs/guide";
const OTHER_PAGES: [&str; 5] = [
    "README.md",
    "docs/operating/backup.md",
    "docs/operating/recovery.md",
    "docs/operating/security.md",
    "docs/operating/monitoring.md",
];

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "`lock -- COMMAND` needs Linux")]
async fn every_command_prints_what_its_page_shows() -> Result<()> {
    let mut pages = OTHER_PAGES.map(str::to_owned).to_vec();
    for entry in fs::read_dir(Path::new(ROOT).join(GUIDE))? {
        pages.push(format!("{GUIDE}/{}", entry?.file_name().to_string_lossy()));
    }
    pages.sort();
    let (mut commands, mut failures) = (0, Vec::new());
    for page in &pages {
        let _turn = turn().await;
        let mut shell = Shell::start().await?;
        match run_page(page, &mut shell).await {
            Ok(count) => {
                commands += count;
                shell.passed();
            }
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    ensure!(commands > 0, "no page has a command");
    Ok(())
}

/// Runs the commands of a page, and compares or updates their output. Returns how many commands ran.
async fn run_page(page: &str, shell: &mut Shell) -> Result<usize> {
    let path = Path::new(ROOT).join(page);
    let text = fs::read_to_string(&path)?;
    let lines: Vec<_> = text.lines().collect();
    let steps = page::steps(&lines).with_context(|| page.to_owned())?;
    if steps.iter().any(|step| step.command.contains("curl ")) && may_skip_curl() {
        latitude_tests::notices::skipped(&format!("{page} needs curl"));
        return Ok(0);
    }
    let (mut updated, mut copied, mut differences) = (Vec::new(), 0, Vec::new());
    for step in &steps {
        let place = format!("{page}:{}: $ {}", step.line, step.command);
        let printed = shell.run(&step.command).await.with_context(|| place.clone())?;
        let shown = &lines[step.output.clone()];
        let corrected = output::correct(shown, &printed);
        if corrected != shown {
            let shown = shown.join("\n");
            differences.push(format!("{place}\n--- on the page\n{shown}\n--- printed\n{printed}"));
        }
        updated.extend(lines[copied..step.output.start].iter().map(|line| format!("{line}\n")));
        updated.extend(corrected.iter().map(|line| format!("{line}\n")));
        copied = step.output.end;
    }
    if !differences.is_empty() {
        let update = env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1");
        ensure!(update, "{}\nUPDATE_GOLDENFILES=1 updates the page", differences.join("\n"));
        updated.extend(lines[copied..].iter().map(|line| format!("{line}\n")));
        fs::write(&path, updated.concat())?;
    }
    Ok(steps.len())
}

/// Whether curl is missing outside CI. The build does not need it, so a developer may not have it.
fn may_skip_curl() -> bool {
    env::var_os("CI").is_none_or(|ci| ci != "true")
        && Command::new("curl").arg("--version").output().is_err()
}
