//! Runs commands as processes, against real nodes.

mod backups;
mod consumers;
mod dumps;
mod everyday;
mod expiry;
mod explain;
mod filters;
mod homes;
mod incidents;
mod init;
mod keyspaces;
mod locks;
mod numbers;
mod pauses;
mod playground;
mod recovery;
mod supervision;
mod txn;
mod watches;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use latitude_tests::fixture::{RunDir, TIMEOUT, binary, turn};
use latitude_tests::single::Single;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

/// Runs a test with a node of its own. The directory is kept if the test fails.
async fn with_node(
    name: &str,
    test: impl AsyncFnOnce(&Cli, &mut Single) -> Result<()>,
) -> Result<()> {
    let _turn = turn().await;
    let dir = RunDir::new(name)?;
    let mut node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    test(&Cli::new(&[node.address()], dir.path()), &mut node).await?;
    drop(node);
    dir.discard();
    Ok(())
}

/// The program, with its nodes and its working directory.
struct Cli {
    to: String,
    dir: PathBuf,
    env: Vec<(String, String)>,
}

impl Cli {
    fn new(nodes: &[SocketAddr], dir: &Path) -> Self {
        let to = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        Self { to, dir: dir.to_owned(), env: Vec::new() }
    }

    fn with_env<'a>(&self, env: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { to: self.to.clone(), dir: self.dir.clone(), env }
    }

    /// The words of `line` are split at spaces. The text after ` -- ` is a script for `sh`.
    fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(binary()?.canonicalize()?);
        match line.split_once(" -- ") {
            Some((words, script)) => {
                command.args(words.split(' ')).args(["--", "sh", "-c", script])
            }
            None => command.args(line.split(' ')),
        };
        command.env_clear().env("PATH", std::env::var("PATH")?).env("LATITUDE_TO", &self.to);
        command.envs(self.env.clone()).current_dir(&self.dir).kill_on_drop(true);
        Ok(command)
    }

    /// Runs a command that must exit with `code`. Returns its stdout and its stderr.
    async fn exits(&self, code: i32, line: &str) -> Result<(String, String)> {
        let output = timeout(TIMEOUT, self.command(line)?.stdin(Stdio::null()).output()).await;
        let output = output.with_context(|| format!("{line} does not end"))??;
        ensure!(output.status.code() == Some(code), "{line}: {output:?}");
        Ok((String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
    }

    /// Runs a command that must succeed. Returns its stdout.
    async fn ok(&self, line: &str) -> Result<String> {
        Ok(self.exits(0, line).await?.0)
    }

    /// Runs a command that must succeed and print one JSON object.
    async fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ok(&format!("{line} --output json")).await?)?)
    }

    fn spawn(&self, line: &str) -> Result<Running> {
        Running::spawn(self.command(line)?)
    }
}

/// A running command. Dropping it kills it.
struct Running {
    child: Child,
    out: Lines<BufReader<ChildStdout>>,
    err: Lines<BufReader<ChildStderr>>,
}

impl Running {
    fn spawn(mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let out = BufReader::new(child.stdout.take().context("stdout is a pipe")?).lines();
        let err = BufReader::new(child.stderr.take().context("stderr is a pipe")?).lines();
        Ok(Self { child, out, err })
    }

    /// The next line on stdout.
    async fn line(&mut self) -> Result<String> {
        next_line(&mut self.out, "").await
    }

    /// The next line on stderr that contains `text`.
    async fn note(&mut self, text: &str) -> Result<String> {
        next_line(&mut self.err, text).await
    }

    async fn send(&mut self, input: &str) -> Result<()> {
        let stdin = self.child.stdin.as_mut().context("stdin is a pipe")?;
        Ok(stdin.write_all(input.as_bytes()).await?)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(pid.context("the command has exited")?, signal)?)
    }

    async fn exits(&mut self, code: i32) -> Result<()> {
        let status = timeout(TIMEOUT, self.child.wait()).await.context("it does not end")??;
        ensure!(status.code() == Some(code), "it ended with {status} instead of {code}");
        Ok(())
    }
}

async fn next_line(lines: &mut Lines<impl AsyncBufRead + Unpin>, text: &str) -> Result<String> {
    let mut skipped = Vec::new();
    loop {
        let line = timeout(TIMEOUT, lines.next_line()).await.context("no line is printed")??;
        let line =
            line.with_context(|| format!("the output ends without {text:?}: {skipped:?}"))?;
        if line.contains(text) {
            return Ok(line);
        }
        skipped.push(line);
    }
}
