//! A bash that runs the commands of one page.

use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Stdio;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use latitude_tests::fixture::{RunDir, TIMEOUT, binary, eventually};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use super::addresses::{Addresses, DEFAULT};

/// The working directory of the commands. Their output files are next to it.
const HOME: &str = "home";

/// If the test is killed, bash reads the end of its input, and the trap kills the nodes.
const SETUP: &str = "set -o pipefail; trap 'kill -KILL 0' EXIT";

/// A running bash. Dropping it kills every process that it started, and keeps its directory.
pub(super) struct Shell {
    group: ProcessGroup,
    input: ChildStdin,
    exit_codes: Lines<BufReader<ChildStdout>>,
    addresses: Addresses,
    commands: usize,
    dir: RunDir,
}

impl Shell {
    /// Starts bash in an empty directory, with no variable of the caller but `PATH`.
    pub(super) async fn start() -> Result<Self> {
        let dir = RunDir::new("guide")?;
        let (home, bin) = (dir.path().join(HOME), dir.path().join("bin"));
        fs::create_dir(&home)?;
        fs::create_dir(&bin)?;
        symlink(binary()?.canonicalize()?, bin.join("latitude"))?;
        let addresses = Addresses::draw()?;
        let default = addresses.real(DEFAULT)?.to_string();
        let mut bash = Command::new("bash")
            .current_dir(&home)
            .env_clear()
            .env("PATH", format!("{}:{}", bin.display(), env::var("PATH")?))
            .env("HOME", &home)
            .envs([("LATITUDE_TO", &default), ("LATITUDE_LISTEN", &default)])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(fs::File::create(dir.path().join("bash.log"))?)
            .spawn()
            .context("cannot start bash")?;
        let input = bash.stdin.take().context("stdin is a pipe")?;
        let exit_codes = BufReader::new(bash.stdout.take().context("stdout is a pipe")?).lines();
        let group = ProcessGroup(bash);
        let mut shell = Self { group, input, exit_codes, addresses, commands: 0, dir };
        shell.run(SETUP).await?;
        Ok(shell)
    }

    /// Runs a command that must exit with 0. Returns its output, with the addresses of the page.
    pub(super) async fn run(&mut self, command: &str) -> Result<String> {
        self.commands += 1;
        let file = self.dir.path().join(format!("{}.out", self.commands));
        let substituted = self.addresses.substitute(command)?;
        let line =
            format!("{{ {substituted}\n}} < /dev/null > '{}' 2>&1; echo $?\n", file.display());
        self.input.write_all(line.as_bytes()).await?;
        // The command's own `--wait 1m` should end first, because it prints the reason.
        let code = timeout(2 * TIMEOUT, self.exit_codes.next_line()).await;
        let code =
            code.context("the command does not end")??.context("bash exited: see bash.log")?;
        let printed = self.addresses.restore(fs::read_to_string(&file)?);
        ensure!(code == "0", "exit code {code}\n{printed}");
        if !command.ends_with('&') {
            return Ok(printed);
        }
        let address = self.addresses.of_node(command)?;
        eventually("the node listens", async || Ok(TcpStream::connect(address).await?)).await?;
        Ok(String::new())
    }

    /// The address that replaces one of the page.
    pub(super) fn address(&self, shown: &str) -> Result<SocketAddr> {
        self.addresses.real(shown)
    }

    /// The working directory of the commands.
    pub(super) fn home(&self) -> PathBuf {
        self.dir.path().join(HOME)
    }

    /// Kills the processes and removes the directory, after a page that passed.
    pub(super) fn passed(self) {
        drop(self.group);
        self.dir.discard();
    }
}

/// A child that leads its own process group. Dropping it kills the group.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // The child has not been reaped, so no other group can have its id.
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // It fails only if every process has exited.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

#[tokio::test]
async fn commands_share_variables_and_a_failure_is_an_error() -> Result<()> {
    let mut shell = Shell::start().await?;
    shell.run("word=one").await?;
    assert_eq!(shell.run("echo $word; echo two >&2 # comment").await?, "one\ntwo\n");
    assert!(shell.run("false | cat").await.is_err());
    assert_eq!(shell.run("false; echo $?").await?, "1\n");
    shell.passed();
    Ok(())
}
