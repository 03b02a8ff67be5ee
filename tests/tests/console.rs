//! The web console, in Chromium. The tests are in `crates/console/browser`, and start their own clusters.

use anyhow::{Context, Result, ensure};
use latitude_tests::fixture::{binary, turn};
use tokio::process::Command;

const CONSOLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/console");

#[tokio::test(flavor = "multi_thread")]
async fn the_browser_tests_pass() -> Result<()> {
    latitude_tests::needs!(BROWSER);
    let _turn = turn().await;
    let mut command = Command::new("sh");
    command.args(["-ec", "[ -d node_modules ] || npm ci --no-audit --no-fund; npm test"]);
    let output = command.current_dir(CONSOLE).env("LATITUDE_BIN", binary()?).output().await;
    let output = output.context("cannot run sh")?;
    let [out, err] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    ensure!(output.status.success() && out.contains(" fail 0\n"), "{out}{err}");
    Ok(())
}
