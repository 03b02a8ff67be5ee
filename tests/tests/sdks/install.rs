//! Installs each SDK into an empty project, as its guide says.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use tokio::sync::OnceCell;

pub(super) const SDKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sdk");

/// An environment that has only the SDK and its dependencies. pip builds in the source directory, so it gets a copy.
const PYTHON: &str = r#"
    python3 -m venv .
    cp -R "$SDKS/python" source
    bin/python -m pip install --quiet --disable-pip-version-check ./source"#;

/// The SDK's own compiler also compiles the project's programs.
const TYPESCRIPT: &str = r#"
    mkdir source
    tar -C "$SDKS/typescript" --exclude node_modules -c . | tar -C source -x
    (cd source && npm ci --prefer-offline --no-audit --no-fund && npm pack --pack-destination ..)
    echo '{"type": "module"}' > package.json
    npm install --prefer-offline --no-audit --no-fund ./latitude-*.tgz
    cp source/test/adapter.mjs source/examples/config-service.ts ."#;

const GO: &str = r#"
    go -C "$SDKS/go" build -buildvcs=false -o "$PWD/" ./internal/adapter ./examples/jobrunner
    go mod init example.invalid/project
    go mod edit -replace "latitude.invalid/sdk=$SDKS/go""#;

pub(super) async fn python() -> Result<&'static Path> {
    static PROJECT: OnceCell<PathBuf> = OnceCell::const_new();
    Ok(PROJECT.get_or_try_init(|| project("python", PYTHON)).await?)
}

pub(super) async fn typescript() -> Result<&'static Path> {
    static PROJECT: OnceCell<PathBuf> = OnceCell::const_new();
    Ok(PROJECT.get_or_try_init(|| project("typescript", TYPESCRIPT)).await?)
}

pub(super) async fn go() -> Result<&'static Path> {
    static PROJECT: OnceCell<PathBuf> = OnceCell::const_new();
    Ok(PROJECT.get_or_try_init(|| project("go", GO)).await?)
}

async fn project(language: &str, script: &str) -> Result<PathBuf> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("sdk-{language}"));
    if dir.exists() {
        std::fs::remove_dir_all(&dir)?;
    }
    std::fs::create_dir_all(&dir)?;
    shell(&dir, script).await?;
    Ok(dir)
}

/// Runs a script in a project, and returns its stdout.
pub(super) async fn shell(project: &Path, script: &str) -> Result<String> {
    // At a low priority, because the nodes of other tests have real timeouts.
    run(Command::new("nice").args(["sh", "-ec", script]).env("SDKS", SDKS).current_dir(project))
        .await
}

pub(super) async fn run(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.with_context(|| format!("{command:?} cannot be run"))?;
    let (out, err) = (String::from_utf8(output.stdout)?, String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{command:?}: {out}{err}");
    Ok(out)
}
