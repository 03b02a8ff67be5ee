//! A process under test. It is signalled only by its own pid, never by a name.
//!
//! A process is killed when its [`Process`] is dropped, so a test that fails or panics leaks no process. A
//! test that is killed with SIGKILL does leak them. Linux can kill a child when its parent exits, but that
//! requires unsafe code between fork and exec, which is not worth it here.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::process::{Child, Command};

/// The polling interval while a process is stopping.
const STOP_POLL: Duration = Duration::from_millis(1);

/// The maximum number of bytes read from the end of a log.
const TAIL_BYTES_MAX: usize = 64 * 1024;

/// A program to run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Binary {
    /// The program's path.
    pub path: PathBuf,
    /// The arguments, without the program's name.
    pub args: Vec<OsString>,
    /// Environment variables, in addition to those of this process.
    pub env: Vec<(OsString, OsString)>,
    /// Whether its input is a pipe that ends with this process. Otherwise the input is empty.
    pub holds_input: bool,
}

impl Binary {
    /// A program without arguments.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), args: Vec::new(), env: Vec::new(), holds_input: false }
    }

    /// Adds arguments.
    #[must_use]
    pub fn args(mut self, args: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command
            .args(&self.args)
            .envs(self.env.iter().map(|(name, value)| (name, value)))
            .stdin(if self.holds_input { Stdio::piped() } else { Stdio::null() })
            .kill_on_drop(true);
        command
    }
}

/// A process started here. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    child: Child,
    pid: Pid,
    log: PathBuf,
}

impl Process {
    /// Starts a process. Its stdout and stderr are appended to the file `log`.
    ///
    /// # Errors
    /// If the log cannot be opened or the program cannot be started.
    pub fn spawn(binary: &Binary, log: &Path) -> Result<Self> {
        let out = File::options()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("cannot open the log {}", log.display()))?;
        let child = binary
            .command()
            .stdout(out.try_clone()?)
            .stderr(out)
            .spawn()
            .with_context(|| format!("cannot start {}", binary.path.display()))?;
        let pid = child.id().expect("a new child has not been reaped");
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a pid is above zero");
        Ok(Self { child, pid, log: log.to_owned() })
    }

    /// The process id. No other process gets it until this one has been reaped.
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_pid().unsigned_abs()
    }

    /// The file with the process's output.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// The exit status. `None` if the process is running or paused.
    ///
    /// # Errors
    /// If the operating system returns an error.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Kills the process (SIGKILL), paused or not, and waits until it is gone. Does nothing if it has exited.
    ///
    /// # Errors
    /// If the system call fails.
    pub async fn kill9(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::KILL)?;
        self.wait().await
    }

    /// Stops all threads of the process (SIGSTOP), and returns once they have stopped.
    ///
    /// # Errors
    /// If the process has exited.
    pub async fn pause(&mut self) -> Result<()> {
        self.signal(Signal::STOP)?;
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        loop {
            if let Some(status) = self.exit_status()? {
                bail!("the process {} has exited ({status})", self.pid());
            }
            match waitid(WaitId::Pid(self.pid), stopped) {
                Ok(Some(_)) => return Ok(()),
                // The process has not stopped yet, or has just exited. The next iteration checks both.
                Ok(None) | Err(Errno::CHILD) => {}
                Err(error) => return Err(error.into()),
            }
            tokio::time::sleep(STOP_POLL).await;
        }
    }

    /// Resumes the process after a pause (SIGCONT).
    ///
    /// # Errors
    /// If the system call fails.
    pub fn resume(&mut self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM. A paused process receives it when it resumes. Use [`wait`](Self::wait) to wait for the exit.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn terminate(&mut self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    /// Waits until the process exits.
    ///
    /// # Errors
    /// If the operating system returns an error.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        Ok(self.child.wait().await?)
    }

    /// Sends a signal, unless the process has been reaped: its pid may then belong to another process.
    fn signal(&self, signal: Signal) -> Result<()> {
        if self.child.id().is_some() {
            kill_process(self.pid, signal)
                .with_context(|| format!("cannot send {signal:?} to {}", self.pid()))?;
        }
        Ok(())
    }
}

/// The last `lines` lines of a log; empty if there is none.
pub(crate) fn tail(log: &Path, lines: usize) -> String {
    let bytes = fs::read(log).unwrap_or_default();
    let end = &bytes[bytes.len().saturating_sub(TAIL_BYTES_MAX)..];
    let text = String::from_utf8_lossy(end);
    let mut last = VecDeque::with_capacity(lines);
    for line in text.lines() {
        if last.len() == lines {
            last.pop_front();
        }
        last.push_back(line);
    }
    Vec::from(last).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_is_the_last_lines_of_a_log_and_empty_without_one() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        assert_eq!(tail(&log, 2), "");
        fs::write(&log, "one\ntwo\nthree\n").unwrap();
        assert_eq!(tail(&log, 2), "two\nthree");
        assert_eq!(tail(&log, 9), "one\ntwo\nthree");
    }
}
