//! A `latitude` process with `--fixture`. It prints one JSON line when it is ready, and one for each command. At the
//! end of its input, it removes its files and exits.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Write};
use std::panic::AssertUnwindSafe;
use std::process::{Child, Command, Stdio};
use std::{env, thread};

use serde_json::Value;
use tokio::sync::mpsc;

use crate::api::url::FIXTURES;

#[derive(Debug)]
pub(super) struct Process {
    child: Child,
    /// The lines of its output and its errors. The wrapper keeps fixtures usable in `catch_unwind`.
    lines: AssertUnwindSafe<mpsc::Receiver<String>>,
    /// The number of unread replies, including those of cancelled commands.
    unread: usize,
    addresses: Vec<String>,
}

impl Process {
    pub(super) fn spawn(program: &OsStr, args: &[&str]) -> io::Result<Self> {
        let ((output, writer), (sender, lines)) = (io::pipe()?, mpsc::channel(1));
        thread::Builder::new().spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                drop(sender.blocking_send(line));
            }
        })?;
        // A setting such as `LATITUDE_JOIN` could make the node a member of a real cluster.
        let variables =
            env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("LATITUDE_"));
        let mut command = Command::new(program);
        command.args(args).env_clear().envs(variables);
        command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
        // The process must survive a SIGKILL of the test's group, to remove its files.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let child = command.spawn().map_err(|error| {
            let message = format!("cannot run {program:?}: {error}: set LATITUDE_BIN");
            io::Error::new(error.kind(), message)
        })?;
        Ok(Self { child, lines: AssertUnwindSafe(lines), unread: 1, addresses: Vec::new() })
    }

    /// Marks an address as that of a fixture, until this value is dropped.
    pub(super) fn register(&mut self, address: &str) {
        FIXTURES.lock().insert(address.to_owned());
        self.addresses.push(address.to_owned());
    }

    pub(super) async fn execute(&mut self, command: &str) -> io::Result<()> {
        let input = self.child.stdin.as_mut().expect("the input is a pipe");
        // The write fails only if the process has exited, which `reply` reports with the cause.
        drop(writeln!(input, "{command}"));
        self.unread += 1;
        match self.reply().await?["error"].as_str() {
            Some(error) => Err(io::Error::other(error)),
            None => Ok(()),
        }
    }

    /// Returns the reply to the last command, or to the start.
    pub(super) async fn reply(&mut self) -> io::Result<Value> {
        let mut errors = Vec::new();
        while let Some(line) = self.lines.recv().await {
            let Ok(reply @ Value::Object(_)) = serde_json::from_str(&line) else {
                errors.push(line);
                continue;
            };
            self.unread -= 1;
            if self.unread == 0 {
                return Ok(reply);
            }
        }
        let event = if self.addresses.is_empty() { "did not start" } else { "has exited" };
        Err(io::Error::other(format!("the fixture {event}:\n{}", errors.join("\n"))))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        FIXTURES.lock().retain(|address| !self.addresses.contains(address));
        self.lines.close();
        // `wait` first closes the input.
        drop(self.child.wait());
    }
}
