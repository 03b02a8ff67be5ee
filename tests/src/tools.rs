//! Programs that only some tests need. Without them, plain `cargo test` skips those tests.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

/// A set of programs.
pub struct Tools {
    names: &'static str,
    /// A shell script that succeeds if they are installed.
    probe: &'static str,
    are_installed: OnceLock<bool>,
}

/// The toolchains of the SDKs in `sdk/`.
pub static SDKS: Tools = Tools {
    names: "Python 3.15 with venv, Node.js 26, Go 1.27 and curl",
    probe: "python3 -c 'import ensurepip, sys; assert sys.version_info >= (3, 15)'
        node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)'
        go -C ../sdk/go list -m
        command -v npm
        command -v curl",
    are_installed: OnceLock::new(),
};

/// The programs that test the console.
pub static BROWSER: Tools = Tools {
    names: "Node.js and Chromium",
    probe: r#"command -v npm; test -x "${CHROMIUM:-/usr/bin/chromium}""#,
    are_installed: OnceLock::new(),
};

impl Tools {
    /// Whether the calling test must be skipped, which this reports. CI skips nothing, so there the test fails.
    pub fn skip_if_missing(&self) -> bool {
        let probe = || {
            let output = Command::new("sh").args(["-ec", self.probe]).output();
            output.is_ok_and(|output| output.status.success())
        };
        if env::var_os("CI").is_some_and(|ci| ci == "true")
            || *self.are_installed.get_or_init(probe)
        {
            return false;
        }
        crate::notices::skipped(&format!("needs {}", self.names));
        true
    }
}

/// Installs `NAME=VERSION` from conda-forge into the cache, and returns the path of its program. Without an installer,
/// it reports the calling test as skipped.
///
/// # Errors
/// If the installation fails, or if CI has no installer.
pub fn from_conda(package: &str, program: &str) -> Result<Option<PathBuf>> {
    let home = || Some(Path::new(&env::var_os("HOME")?).join(".cache"));
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home);
    let name = package.split_once('=').map_or(package, |(name, _)| name);
    let prefix = cache.context("HOME is not set")?.join("latitude/tools").join(name);
    let program = prefix.join(program);
    for installer in ["micromamba", "conda"] {
        if program.is_file() {
            break;
        }
        let mut command = Command::new(installer);
        command.args("create --quiet --yes --override-channels --channel conda-forge".split(' '));
        if let Ok(output) = command.arg("--prefix").arg(&prefix).arg(package).output() {
            ensure!(output.status.success(), "cannot install {package}: {output:?}");
        }
    }
    if program.is_file() {
        return Ok(Some(program));
    }
    ensure!(env::var_os("CI").is_none_or(|ci| ci != "true"), "CI needs micromamba or conda");
    crate::notices::skipped(&format!("needs micromamba or conda to install {name}"));
    Ok(None)
}

/// Skips the rest of a test unless the named [`Tools`] are installed.
#[macro_export]
macro_rules! needs {
    ($tools:ident) => {
        if $crate::tools::$tools.skip_if_missing() {
            return Ok(());
        }
    };
}
