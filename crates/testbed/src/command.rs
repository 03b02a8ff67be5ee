//! Runs system programs that change the network or the mounts.

use std::process::Stdio;

use anyhow::{Context, Result, bail};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Runs a program with `input` on its stdin. If it fails, the error includes its stderr.
pub(crate) async fn run(program: &str, args: &[&str], input: &str) -> Result<()> {
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let mut stdin = child.stdin.take().context("the child has no stdin")?;
    // A program that reads no input may have exited already.
    let sent = stdin.write_all(input.as_bytes()).await;
    drop(stdin);
    let output = child.wait_with_output().await?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("{program} {} {input:?}: {}", args.join(" "), stderr.trim());
    }
    if !input.is_empty() {
        sent?;
    }
    Ok(())
}
