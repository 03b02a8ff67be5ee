//! Runs the Python SDK's own tests that need a real node.

use anyhow::Result;
use latitude_tests::fixture::{RunDir, binary, turn};
use latitude_tests::single::Single;
use tokio::process::Command;

use super::install::{self, run, shell};
use super::url;

/// The servers get a directory of their own, so that the other tests have only the SDK's dependencies.
const INSTALL_SERVERS: &str = "bin/python -m pip install --quiet --disable-pip-version-check --no-compile \
                               --target servers -r source/requirements-test.txt";

#[tokio::test(flavor = "multi_thread")]
async fn python_passes_its_own_tests_and_runs_under_web_servers() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let project = install::python().await?;
    shell(project, INSTALL_SERVERS).await?;
    let (_turn, dir) = (turn().await, RunDir::new("sdk-python")?);
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let python = |script: &str| {
        let mut command = Command::new(project.join("bin/python"));
        command.arg(project.join("source/tests").join(script)).arg(url(&[node.address()]));
        command.arg(Single::free_address()?.port().to_string());
        anyhow::Ok(command)
    };
    run(python("native.py")?.arg(binary()?)).await?;
    run(&mut python("lifetime.py")?).await?;
    run(python("servers.py")?.env("PYTHONPATH", project.join("servers"))).await?;
    node.stop().await?;
    dir.discard();
    Ok(())
}
