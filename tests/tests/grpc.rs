//! Runs the Python programs of `docs/guide/grpc.md` with Python's gRPC library, with and without `--adversary`.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use latitude_tests::fixture::{RunDir, TIMEOUT};
use latitude_tests::single::Single;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::time::timeout;

const PAGE: &str = include_str!("../../docs/guide/grpc.md");
const PROGRAMS: [&str; 3] = ["client.py", "features.py", "stream.py"];
const PROTO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../proto");
/// The time limit of each Python process, long enough for pip on a busy machine.
const PYTHON_TIMEOUT: Duration = Duration::from_secs(300);

/// `--adversary` makes the outcome of one write in fifty unknown, which the page's four writes rarely show. Each
/// of these writes must succeed. A retry with a new id would find the key taken.
const MANY_WRITES: &str = "
import os, sys
from client import Session, pb
session = Session(sys.argv[1])
for _ in range(500):
    claim = pb.CompareAndSet(key=os.urandom(8), absent=True, new_value=b'mine')
    assert session.execute(compare_and_set=claim, id=session.new_id()).compare_and_set.applied
";

/// The second client's births are a second behind the node's clock.
const LATER_WRITE: &str = "
import sys
from client import Session, pb, types
first, second = Session(sys.argv[1]), Session(sys.argv[1])
second.clock -= 1000 << 22
for session, value in (first, b'old'), (second, b'new'):
    session.write(put=pb.Put(key=b'later', value=value), level=types.LEVEL_CAUSAL)
assert second.execute(get=pb.Get(key=b'later')).get.value == b'new'
";

#[tokio::test(flavor = "multi_thread")]
async fn the_python_program_of_the_page_does_what_the_page_says() -> Result<()> {
    let dir = RunDir::new("grpc")?;
    let python = match python_with_grpc(dir.path()).await {
        Ok(python) => python,
        // In CI everything that the program needs is available.
        Err(error) if std::env::var_os("CI").is_some_and(|ci| ci == "true") => return Err(error),
        Err(error) => {
            latitude_tests::notices::skipped(&format!("needs Python with gRPC: {error:#}"));
            dir.discard();
            return Ok(());
        }
    };
    let mut programs = Vec::new();
    for (name, section) in PROGRAMS.iter().zip(PAGE.split("```python\n").skip(1)) {
        let (program, after) = section.split_once("```").context("the program ends")?;
        std::fs::write(dir.path().join(name), program)?;
        programs.push((name, after));
    }
    ensure!(programs.len() == PROGRAMS.len(), "the page lacks a program");
    let protoc = ["-m", "grpc_tools.protoc", "-I", PROTO, "--python_out=.", "--grpc_python_out=."];
    let files = ["types", "latitude"].map(|file| format!("{PROTO}/latitude/v1/{file}.proto"));
    run(Command::new(&python).current_dir(dir.path()).args(protoc).args(files)).await?;
    for (store, flags) in [("plain", &[][..]), ("adversary", &["--adversary"])] {
        let node = Single::start(&dir.path().join(store), Single::free_address()?, flags)?;
        node.serves().await?;
        let address = node.address().to_string();
        let run_python = async |args: &[&str]| {
            run(Command::new(&python).current_dir(dir.path()).args(args).arg(&address))
                .await
                .context(store)
        };
        for (name, after) in &programs {
            let printed = run_python(&[name]).await?;
            let printed: Vec<_> = printed.lines().map(|line| format!("`{line}`")).collect();
            let (last, first) = printed.split_last().context("it prints something")?;
            let sentence = format!("It prints {} and {last}.", first.join(", "));
            ensure!(after.contains(&sentence), "{store}: the page does not say: {sentence}");
        }
        run_python(&["-c", MANY_WRITES]).await?;
        // After an unknown outcome, the id must stay.
        if flags.is_empty() {
            run_python(&["-c", LATER_WRITE]).await?;
        }
        node.stop().await?;
    }
    dir.discard();
    Ok(())
}

/// Creates a Python environment with the packages that the page installs, or returns why that failed.
async fn python_with_grpc(dir: &Path) -> Result<PathBuf> {
    let home = dir.join("python");
    run(Command::new("python3").args(["-m", "venv"]).arg(&home)).await?;
    let python = home.join("bin").join("python");
    let (_, packages) = PAGE.split_once("pip install ").context("the page installs something")?;
    let packages = packages.lines().next().unwrap_or_default().split_whitespace();
    let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
    run(Command::new(&python).args(install).args(packages)).await?;
    Ok(python)
}

/// Runs Python, which must succeed in time. Returns its output. After a hang, the error has the stack of each thread.
async fn run(command: &mut Command) -> Result<String> {
    let command_line = format!("{:?}", command.as_std());
    command.env("PYTHONFAULTHANDLER", "1").env("PYTHONUNBUFFERED", "1").kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().with_context(|| format!("{command_line} cannot be run"))?;
    let pid = child.id().and_then(|id| Pid::from_raw(id as i32)).context("Python has no pid")?;
    let mut exit = pin!(child.wait_with_output());
    let (output, failure) = match timeout(PYTHON_TIMEOUT, &mut exit).await {
        Ok(output) => (output?, format!("{command_line} failed")),
        Err(_) => {
            let failure = format!("{command_line} did not exit within {PYTHON_TIMEOUT:?}");
            // The fault handler prints the stacks at this signal.
            kill_process(pid, Signal::ABORT).context(failure.clone())?;
            (timeout(TIMEOUT, exit).await.context(failure.clone())??, failure)
        }
    };
    let (stdout, stderr) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{failure}: {}\n{stdout}{stderr}", output.status);
    Ok(stdout.into_owned())
}
