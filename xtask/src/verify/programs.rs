//! Builds the programs that checks need, and runs a check's command with their paths.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result};

use super::checks::{BUILD, Check, PRODUCT};
use crate::cargo::{output, root, run};
use crate::release::release;
use crate::run::{build, build_quick};
use crate::setup::{Build, setup};

/// On two cores, with empty caches.
const SHIPPED_BUILD: Duration = Duration::from_mins(90);
const HARNESS_BUILD: Duration = Duration::from_mins(20);

/// The build that a check needs, from the cheapest to the dearest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// The check's command builds its own programs.
    Nothing,
    /// The quick builds of the program and the fault harness, as `QUICK` and `QUICK_HARNESS` in `QUICK_DIR`.
    Quick,
    /// The packages in `DIST`, and their program `SHIPPED`.
    Shipped,
    /// These, and an optimized fault harness as `HARNESS`.
    Harness,
}

pub(super) struct Programs {
    target: PathBuf,
    /// The builds that this run has brought up to date.
    prepared: BTreeSet<Need>,
}

impl Programs {
    pub(super) fn new(target: PathBuf) -> Self {
        Self { target, prepared: BTreeSet::new() }
    }

    /// The expected duration of the optimized builds that [`Self::prepare`] would make.
    pub(super) fn expected(&self, need: Need) -> Duration {
        let lacks_program = need >= Need::Shipped && !self.is_shipped_current();
        let lacks_harness = need == Need::Harness && !self.harness().exists();
        SHIPPED_BUILD * lacks_program.into() + HARNESS_BUILD * lacks_harness.into()
    }

    pub(super) fn prepare(&mut self, need: Need) -> Result<()> {
        if self.prepared.contains(&need) {
            return Ok(());
        }
        match need {
            Need::Nothing => {}
            Need::Quick => {
                setup(Build::Quick)?;
                // The nodes of the harness load the library `latitude-preload`.
                build_quick(&["--bin", "latitude", "--bin", "latitude-jepsen", "--lib"])?;
            }
            Need::Shipped => self.package()?,
            Need::Harness => {
                self.prepare(Need::Shipped)?;
                build(&["-p", "latitude-jepsen", "-p", "latitude-preload"])?;
            }
        }
        self.prepared.insert(need);
        Ok(())
    }

    /// Packages the shipped program. It is built again only after a change of the product, so that the packages have
    /// the very program that has passed the earlier checks.
    fn package(&self) -> Result<()> {
        let shipped = self.shipped();
        if self.is_shipped_current() {
            return release(&["--program".to_owned(), shipped.display().to_string()]);
        }
        release(&[])?;
        let partial = shipped.with_extension("partial");
        fs::create_dir_all(self.target.join("verify"))
            .and_then(|()| fs::copy(self.target.join("dist/latitude"), &partial))
            .and_then(|_| fs::rename(&partial, &shipped))
            .with_context(|| format!("cannot write {}", shipped.display()))
    }

    /// Whether the product is the same as in the commit from which the shipped program was built.
    fn is_shipped_current(&self) -> bool {
        let printed = output(Command::new(self.shipped()).arg("version")).unwrap_or_default();
        let commit = printed.lines().find_map(|line| line.strip_prefix("commit"));
        commit.is_some_and(|commit| {
            let mut diff = Command::new("git");
            diff.current_dir(root()).args(["diff", "--quiet", commit.trim(), "HEAD", "--"]);
            diff.args(PRODUCT)
                .args(BUILD)
                .stderr(Stdio::null())
                .status()
                .is_ok_and(|status| status.success())
        })
    }

    pub(super) fn shipped(&self) -> PathBuf {
        self.target.join("verify/latitude")
    }

    fn harness(&self) -> PathBuf {
        self.target.join("release/latitude-jepsen")
    }

    pub(super) fn run(&self, check: &Check, root: &Path) -> Result<()> {
        let with_paths = |word: &str| -> OsString {
            match word {
                "QUICK" => self.target.join("debug/latitude").into(),
                "QUICK_HARNESS" => self.target.join("debug/latitude-jepsen").into(),
                "QUICK_DIR" => self.target.join("debug").into(),
                "DIST" => self.target.join("dist").into(),
                "SHIPPED" => self.shipped().into(),
                "HARNESS" => self.harness().into(),
                _ => word.into(),
            }
        };
        // The harness writes its reports here, also if cargo has another target directory.
        fs::create_dir_all(root.join("target")).context("cannot create target")?;
        // `env` understands the settings before a command. With `CI`, a test that lacks a tool fails instead of
        // skipping itself.
        let mut command = Command::new("env");
        for (name, _) in env::vars_os() {
            if is_withheld(&name.to_string_lossy()) {
                command.env_remove(name);
            }
        }
        command.current_dir(root).env("CI", "true");
        run(command.args(check.command.split_whitespace().map(with_paths)).stdin(Stdio::null()))
    }
}

/// Whether a check must not inherit this variable. One that is left from a replay could make a check test less.
/// Cargo's description of this crate would make build scripts run again.
fn is_withheld(name: &str) -> bool {
    matches!(name, "PLANT" | "UPDATE_GOLDENFILES")
        || ["LATITUDE_", "PROPTEST_", "CARGO_PKG_", "CARGO_MANIFEST_"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_inherits_the_caches_but_no_setting_of_the_tests() {
        assert!(["LATITUDE_SIM_SEED", "LATITUDE_BIN", "PLANT"].into_iter().all(is_withheld));
        assert!(!["ROCKSDB_LIB_DIR", "CARGO_TARGET_DIR", "PATH"].into_iter().any(is_withheld));
    }
}
