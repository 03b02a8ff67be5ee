//! Runs a user's program with data on its input. The data never becomes part of a command line.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdin, ChildStdout, Command};

use crate::failure::Failure;
use crate::output::Format;
use crate::supervisor::{self, Child, Lock};

/// A program with its arguments. It runs without a shell.
#[derive(Debug)]
pub(crate) struct Program {
    words: Vec<OsString>,
    /// The format of the supervisor's errors.
    format: Format,
    /// Without a supervisor, a cancelled program gets SIGKILL at once, and nothing stops it if this process is killed.
    is_supervised: bool,
}

impl Program {
    /// Checks that the first word names an executable file.
    pub(crate) fn find(words: Vec<OsString>, format: Format) -> Result<Self, Failure> {
        let name = Path::new(words.first().map_or("".as_ref(), OsString::as_os_str));
        if !is_executable(name) {
            let name = name.display();
            return Err(Failure::Usage(format!(
                "{name} is not an executable file: check its path and its mode, or use sh -c '…' for a shell command"
            )));
        }
        let is_supervised = supervisor::has_proc() && supervisor::adopt_orphans().is_ok();
        Ok(Self { words, format, is_supervised })
    }

    /// Runs the program with this input. If its stdout is a pipe, returns up to `output_max` bytes of that, and then
    /// closes it. Cancelling the future stops the program and its children.
    pub(crate) async fn feed(
        &self,
        input: &[u8],
        output_max: usize,
        lock: Option<Lock<'_>>,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> io::Result<(ExitStatus, Vec<u8>)> {
        if !self.is_supervised {
            let mut command = Command::new(&self.words[0]);
            configure(command.args(&self.words[1..]));
            return feed_unsupervised(&mut command, input, output_max).await;
        }
        let mut child =
            Child::spawn(&self.words, lock, supervisor::Orphans::Keep, self.format, |command| {
                // With its own group, Ctrl-C cannot make it exit with 0 too early, and its `kill 0` spares the parent.
                configure(command.stdin(Stdio::piped()).process_group(0))
            })?;
        let (stdin, stdout) = child.take_pipes();
        communicate(async move { child.wait().await }, stdin, input, stdout, output_max).await
    }
}

/// Whether a name is that of an executable file, in `PATH` unless it has a slash.
pub(crate) fn is_executable(name: &Path) -> bool {
    let runs = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    let search = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    match name.as_os_str().as_encoded_bytes().contains(&b'/') {
        true => runs(name),
        false => std::env::split_paths(&search).any(|dir| runs(&dir.join(name))),
    }
}

/// Like [`Program::feed`], with a process group in place of the supervisor.
async fn feed_unsupervised(
    command: &mut Command,
    input: &[u8],
    output_max: usize,
) -> io::Result<(ExitStatus, Vec<u8>)> {
    let spawned = command.stdin(Stdio::piped()).process_group(0).spawn();
    let mut child = spawned.map_err(|error| match error.kind() {
        // The program itself was found.
        ErrorKind::NotFound => io::Error::other(format!(
            "{error}: check its #! line, and that it has no CRLF line ends"
        )),
        _ => error,
    })?;
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let group = scopeguard::guard(group, |group| {
        if let Some(group) = group {
            // It fails if all processes have exited.
            let _ = kill_process_group(group, Signal::KILL);
        }
    });
    let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
    let wait = async move {
        let status = child.wait().await?;
        scopeguard::ScopeGuard::into_inner(group);
        Ok(status)
    };
    communicate(wait, stdin, input, stdout, output_max).await
}

/// Writes a command's input and reads its output, until it has exited. Dropping `wait` must stop the command.
async fn communicate(
    wait: impl Future<Output = io::Result<ExitStatus>>,
    stdin: Option<ChildStdin>,
    input: &[u8],
    stdout: Option<ChildStdout>,
    output_max: usize,
) -> io::Result<(ExitStatus, Vec<u8>)> {
    let write = async {
        if let Some(mut stdin) = stdin {
            // A command need not read its input.
            let _ = stdin.write_all(input).await;
        }
        // An orphan may keep the input open without reading it, so nothing waits for this write.
        std::future::pending().await
    };
    let read = async {
        let mut output = Vec::new();
        if let Some(stdout) = stdout {
            stdout.take(output_max as u64).read_to_end(&mut output).await?;
        }
        io::Result::Ok(output)
    };
    // `wait` comes first, so that a cancelled command is stopped before it sees its input end early.
    let (status, output) = tokio::select! {
        finished = futures::future::join(wait, read) => finished,
        never = write => never,
    };
    Ok((status?, output?))
}
