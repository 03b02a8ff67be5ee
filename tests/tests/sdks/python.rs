//! Installs the Python SDK as its guide says, and runs the guide's programs.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, binary};
use latitude_tests::single::Single;
use tokio::process::Command;
use tokio::sync::OnceCell;

const SDK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sdk/python");
const PAGE: &str = include_str!("../../../docs/guide/python.md");

/// The interpreter of an environment that has only the SDK and its dependencies.
async fn python() -> Result<Command> {
    static PYTHON: OnceCell<PathBuf> = OnceCell::const_new();
    let install = async || {
        let home = PathBuf::from(concat!(env!("CARGO_TARGET_TMPDIR"), "/sdk-python"));
        run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&home)).await?;
        // pip builds in the source directory.
        run(Command::new("cp").arg("-R").arg(SDK).arg(home.join("source"))).await?;
        let python = home.join("bin/python");
        let pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
        run(Command::new(&python).args(pip).arg(home.join("source"))).await?;
        anyhow::Ok(python)
    };
    Ok(Command::new(PYTHON.get_or_try_init(install).await?))
}

pub(super) async fn adapter(mode: &str) -> Result<Command> {
    let mut command = python().await?;
    command.arg(format!("{SDK}/tests/adapter.py")).arg(mode);
    Ok(command)
}

async fn run(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().await;
    let output = output.with_context(|| format!("{command:?} cannot be run"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_programs_of_the_guide_print_what_their_comments_say() -> Result<()> {
    let dir = RunDir::new("sdk-guide")?;
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &["--adversary"])?;
    node.serves().await?;
    let address = node.address().to_string();
    for line in PAGE.lines().filter_map(|line| line.strip_prefix("latitude admin ")) {
        run(Command::new(binary()?).arg("admin").args(line.split(' ')).args(["--to", &address]))
            .await?;
    }
    let blocks = PAGE.split("```python\n").skip(1).filter_map(|rest| rest.split_once("```"));
    let program: String =
        blocks.map(|(code, _)| code.replace("127.0.0.1:7400", &address)).collect();
    let prints = program.lines().filter(|line| line.trim_start().starts_with("print("));
    let expected: Vec<_> = prints.filter_map(|line| Some(line.split_once("  # ")?.1)).collect();
    let printed = run(python().await?.current_dir(dir.path()).args(["-c", &program])).await?;
    ensure!(expected.len() > 10 && printed.lines().eq(expected), "{printed}");

    // A visitor's cookie carries the cart from one process of the example to another.
    let (mut servers, mut carts) = (Vec::new(), Vec::new());
    for item in ["book", "tea"] {
        let web = Single::free_address()?;
        let mut server = python().await?;
        server.arg(format!("{SDK}/examples/web_sessions.py")).arg(super::url(&[node.address()]));
        servers.push(
            server.arg(web.port().to_string()).stderr(Stdio::null()).kill_on_drop(true).spawn()?,
        );
        let mut curl = Command::new("curl");
        curl.current_dir(dir.path()).args([
            "-sSf",
            "--noproxy",
            "*",
            "-b",
            "jar",
            "-c",
            "jar",
            "-X",
            "POST",
        ]);
        curl.arg(format!("http://{web}/{item}"));
        carts.push(eventually("the example serves", async || run(&mut curl).await).await?);
    }
    ensure!(carts == ["book\n", "book, tea\n"], "{carts:?}");
    node.stop().await?;
    dir.discard();
    Ok(())
}
