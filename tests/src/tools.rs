//! Programs that only some tests need. Without them, plain `cargo test` skips those tests.

use std::env;
use std::process::Command;
use std::sync::OnceLock;

/// A set of programs.
pub struct Tools {
    names: &'static str,
    /// A shell script that succeeds if they are installed.
    probe: &'static str,
    are_installed: OnceLock<bool>,
}

/// The toolchains of the SDKs in `sdk/`.
pub static SDKS: Tools = Tools {
    names: "Python 3.11 with venv, Node.js 20, Go 1.26 and curl",
    probe: "python3 -c 'import ensurepip, sys; assert sys.version_info >= (3, 11)'
        node -e 'process.exit(parseInt(process.versions.node) >= 20 ? 0 : 1)'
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

/// Skips the rest of a test unless the named [`Tools`] are installed.
#[macro_export]
macro_rules! needs {
    ($tools:ident) => {
        if $crate::tools::$tools.skip_if_missing() {
            return Ok(());
        }
    };
}
