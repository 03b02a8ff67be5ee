//! The system that a build is for: this machine, or ARM Linux through Debian's cross compiler.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::cargo::{self, output, run};
use crate::setup::cache_dir;
use crate::{archive, packages};

const X86: &str = "x86_64-unknown-linux-gnu";
const ARM: &str = "aarch64-unknown-linux-gnu";

/// The programs that a build for ARM needs on x86-64, with their Debian packages.
const CROSS_TOOLS: [(&str, &str); 2] =
    [("aarch64-linux-gnu-g++", "g++-aarch64-linux-gnu"), ("qemu-aarch64", "qemu-user")];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// This machine, which may itself be an ARM machine.
    Host,
    /// ARM Linux, from x86-64 Linux.
    CrossArm,
}

impl Target {
    /// Parses the value of `--target` on a machine whose own triple is `host`.
    pub(crate) fn parse(triple: &str, host: &str) -> Result<Self> {
        match (host, triple) {
            _ if triple == host => Ok(Self::Host),
            (X86, ARM) => Ok(Self::CrossArm),
            (X86, _) => bail!("cannot build for `{triple}`; the targets are {X86} and {ARM}"),
            _ => bail!("cannot build for `{triple}`; the only target on this machine is {host}"),
        }
    }

    pub(crate) fn triple(self) -> Result<String> {
        if self == Self::CrossArm {
            return Ok(ARM.to_owned());
        }
        let text = output(rustc().arg("-vV"))?;
        let host = text.lines().find_map(|line| line.strip_prefix("host: "));
        Ok(host.context("`rustc -vV` printed no host triple")?.to_owned())
    }

    /// The part of cargo's target directory that has the profiles of this target.
    pub(crate) fn dir(self, target_dir: &Path) -> PathBuf {
        match self {
            Self::Host => target_dir.to_owned(),
            Self::CrossArm => target_dir.join(ARM),
        }
    }

    /// The name of a GNU tool, such as `strip`, that handles the files of this target.
    pub(crate) fn tool(self, name: &str) -> String {
        match self {
            Self::Host => name.to_owned(),
            Self::CrossArm => format!("aarch64-linux-gnu-{name}"),
        }
    }

    /// The C++ compiler that build scripts use.
    pub(crate) fn cxx(self) -> Command {
        let line = match self {
            Self::Host => env::var("CXX").unwrap_or_default(),
            Self::CrossArm => self.tool("g++"),
        };
        // `CXX` may include a wrapper: `ccache g++`.
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap_or("c++"));
        command.args(words);
        command
    }

    /// Ensures that the cross compiler and the emulator are installed, if this target needs them.
    pub(crate) fn ensure_tools(self) -> Result<()> {
        packages::ensure_tools(if self == Self::Host { &[] } else { &CROSS_TOOLS })
    }

    /// Makes a cargo command build for this target. The first call for ARM may download a Rust compiler.
    pub(crate) fn configure(self, build: &mut Command) -> Result<()> {
        if self == Self::Host {
            build.env_remove("CARGO_BUILD_TARGET");
            return Ok(());
        }
        let suffix = ARM.replace('-', "_");
        build.env("CARGO_BUILD_TARGET", ARM);
        build.env(format!("CARGO_TARGET_{}_LINKER", suffix.to_uppercase()), self.tool("gcc"));
        // These variables override `CC`, `CXX` and `AR`, which name the tools of the host.
        for (variable, tool) in [("CC", "gcc"), ("CXX", "g++"), ("AR", "ar")] {
            build.env(format!("{variable}_{suffix}"), self.tool(tool));
        }
        build.env(format!("BINDGEN_EXTRA_CLANG_ARGS_{suffix}"), "--sysroot=/usr/aarch64-linux-gnu");
        let library = output(rustc().args(["--print", "target-libdir", "--target", ARM]))?;
        if !Path::new(library.trim()).is_dir() {
            build.env("RUSTC", debian_rustc()?);
        }
        Ok(())
    }
}

/// The Rust compiler that cargo uses.
fn rustc() -> Command {
    Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
}

/// Returns Debian's Rust compiler, which has a standard library for ARM. The first call unpacks it into the cache.
fn debian_rustc() -> Result<PathBuf> {
    // A new minimum version of Rust causes a new download.
    let dir = cache_dir()?.join(concat!("debian-rust-for-", env!("CARGO_PKG_RUST_VERSION")));
    let _lock = archive::lock(&dir)?;
    let compiler = dir.join("rustc");
    if !compiler.exists() {
        println!("setup: your Rust lacks the target {ARM}, so the build uses Debian's Rust");
        run(Command::new(cargo::root().join("deploy/cross/debian-rust.sh")).arg(&dir))
            .with_context(|| format!("cannot get Debian's Rust; run `rustup target add {ARM}`"))?;
    }
    Ok(compiler)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arm_needs_the_cross_compiler_only_on_x86() {
        assert_eq!(Target::parse(ARM, X86).unwrap(), Target::CrossArm);
        assert_eq!(Target::parse(ARM, ARM).unwrap(), Target::Host);
        assert_eq!(Target::parse(X86, X86).unwrap(), Target::Host);
    }

    #[test]
    fn the_error_for_another_target_names_the_possible_ones() {
        for (triple, host) in [("arm64", X86), (X86, ARM)] {
            let error = Target::parse(triple, host).unwrap_err().to_string();
            assert!(error.ends_with(ARM), "{error}");
        }
    }
}
