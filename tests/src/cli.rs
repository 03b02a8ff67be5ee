//! Runs the program's commands as processes, with none of the caller's settings.

use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

use crate::fixture::{TIMEOUT, binary};

/// The program, with its nodes and its working directory.
pub struct Cli {
    /// The addresses of the nodes, separated by commas.
    pub to: String,
    /// The working directory.
    pub dir: PathBuf,
    env: Vec<(String, String)>,
}

impl Cli {
    /// Commands go to `nodes`, and run in `dir`.
    pub fn new(nodes: &[SocketAddr], dir: &Path) -> Self {
        let to = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        Self { to, dir: dir.to_owned(), env: Vec::new() }
    }

    /// For commands that need no node and no files.
    pub fn standalone() -> Self {
        Self::new(&[], Path::new("."))
    }

    /// A copy with these environment variables.
    pub fn with_env<'a>(&self, env: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let env =
            env.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { to: self.to.clone(), dir: self.dir.clone(), env }
    }

    /// The words of `line` are split at spaces. The text after ` -- ` is a script for `sh`.
    pub fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(binary()?.canonicalize()?);
        match line.split_once(" -- ") {
            Some((words, script)) => {
                command.args(words.split(' ')).args(["--", "sh", "-c", script])
            }
            None => command.args(line.split(' ')),
        };
        command.env_clear().env("PATH", std::env::var("PATH")?);
        if !self.to.is_empty() {
            command.env("LATITUDE_TO", &self.to);
        }
        command.envs(self.env.clone()).current_dir(&self.dir).kill_on_drop(true);
        Ok(command)
    }

    /// Runs a command with `input` on stdin.
    pub async fn run(&self, line: &str, input: &[u8]) -> Result<Output> {
        let output = timeout(TIMEOUT, self.command(line)?.stdin(stdin(input)?).output()).await;
        Ok(output.with_context(|| format!("{line} does not end"))??)
    }

    /// Like [`run`](Self::run), but blocks the thread, and has no time limit.
    pub fn run_blocking(&self, line: &str, input: &[u8]) -> Result<Output> {
        Ok(self.command(line)?.into_std().stdin(stdin(input)?).output()?)
    }

    /// Runs a command that must exit with `code`. Returns its stdout and its stderr.
    pub async fn exits(&self, code: i32, line: &str) -> Result<(String, String)> {
        self.feed(code, line, b"").await
    }

    /// Like [`exits`](Self::exits), with `input` on stdin.
    pub async fn feed(&self, code: i32, line: &str, input: &[u8]) -> Result<(String, String)> {
        let output = self.run(line, input).await?;
        ensure!(output.status.code() == Some(code), "{line}: {output:?}");
        Ok((String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
    }

    /// Runs a command that must succeed. Returns its stdout.
    pub async fn ok(&self, line: &str) -> Result<String> {
        Ok(self.exits(0, line).await?.0)
    }

    /// Runs a command that must succeed and print one JSON object.
    pub async fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ok(&format!("{line} --output json")).await?)?)
    }

    /// Starts a command.
    pub fn spawn(&self, line: &str) -> Result<Running> {
        Running::spawn(self.command(line)?)
    }
}

/// A running command. Dropping it kills it.
pub struct Running {
    /// The process.
    pub child: Child,
    /// The lines of stdout.
    pub out: Lines<BufReader<ChildStdout>>,
    /// The lines of stderr.
    pub err: Lines<BufReader<ChildStderr>>,
}

impl Running {
    /// Starts a command, with pipes for its input and output.
    pub fn spawn(mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let out = BufReader::new(child.stdout.take().context("stdout is a pipe")?).lines();
        let err = BufReader::new(child.stderr.take().context("stderr is a pipe")?).lines();
        Ok(Self { child, out, err })
    }

    /// The next line on stdout.
    pub async fn line(&mut self) -> Result<String> {
        next_line(&mut self.out, "").await
    }

    /// The next line on stderr that contains `text`.
    pub async fn note(&mut self, text: &str) -> Result<String> {
        next_line(&mut self.err, text).await
    }

    /// Writes to stdin.
    pub async fn send(&mut self, input: &str) -> Result<()> {
        let stdin = self.child.stdin.as_mut().context("stdin is a pipe")?;
        Ok(stdin.write_all(input.as_bytes()).await?)
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(pid.context("the command has exited")?, signal)?)
    }

    /// Waits for the command, which must exit with `code`.
    pub async fn exits(&mut self, code: i32) -> Result<()> {
        let status = timeout(TIMEOUT, self.child.wait()).await.context("it does not end")??;
        ensure!(status.code() == Some(code), "it ended with {status} instead of {code}");
        Ok(())
    }
}

/// The next line that contains `text`.
pub async fn next_line(lines: &mut Lines<impl AsyncBufRead + Unpin>, text: &str) -> Result<String> {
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

/// A pipe that delivers `input`, and then ends.
#[expect(clippy::disallowed_methods, reason = "no simulation runs it")]
fn stdin(input: &[u8]) -> Result<Stdio> {
    let ((reader, mut writer), input) = (std::io::pipe()?, input.to_vec());
    std::thread::spawn(move || writer.write_all(&input));
    Ok(reader.into())
}
