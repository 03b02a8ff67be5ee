//! Runs a user's program with data on its input. The data never becomes part of a command line.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use crate::failure::Failure;

/// A program with its arguments. It runs without a shell.
#[derive(Debug)]
pub(crate) struct Program(Vec<OsString>);

/// Kills a process group when it is dropped.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // It fails if all processes have exited.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

impl Program {
    /// Checks that the first word names an executable file.
    pub(crate) fn find(words: Vec<OsString>) -> Result<Self, Failure> {
        let name = Path::new(words.first().map_or("".as_ref(), OsString::as_os_str));
        let runs = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
        let search = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
        let is_found = match name.as_os_str().as_encoded_bytes().contains(&b'/') {
            true => runs(name),
            false => std::env::split_paths(&search).any(|dir| runs(&dir.join(name))),
        };
        if !is_found {
            let name = name.display();
            return Err(Failure::Usage(format!(
                "{name} is not an executable file: check its path and its mode, or use sh -c '…' for a shell command"
            )));
        }
        Ok(Self(words))
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.0[0]);
        command.args(&self.0[1..]);
        command
    }
}

/// Runs a command with this input. If its stdout is a pipe, returns up to `output_max` bytes of that, and then
/// closes it. Cancelling the future kills the command and its children.
pub(crate) async fn feed(
    command: &mut Command,
    input: &[u8],
    output_max: usize,
) -> io::Result<(ExitStatus, Vec<u8>)> {
    let mut child = command.stdin(Stdio::piped()).process_group(0).spawn().map_err(|error| {
        match error.kind() {
            // The program itself was found.
            ErrorKind::NotFound => io::Error::other(format!(
                "{error}: check its #! line, and that it has no CRLF line ends"
            )),
            _ => error,
        }
    })?;
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
    let write = async {
        if let Some(mut stdin) = stdin {
            // A command need not read its input.
            let _ = stdin.write_all(input).await;
        }
        std::future::pending().await
    };
    let finish = async {
        let mut output = Vec::new();
        if let Some(stdout) = stdout {
            stdout.take(output_max as u64).read_to_end(&mut output).await?;
        }
        Ok((child.wait().await?, output))
    };
    let finished = tokio::select! {
        finished = finish => finished,
        never = write => never,
    };
    group.0.take_if(|_| finished.is_ok());
    finished
}
