//! The required tools: a C++ compiler, make, and libclang, which reads RocksDB's header to create the
//! bindings. This module installs them if it runs as root on Debian or a derivative. Otherwise it reports the
//! missing ones. It does the same for the tools of single verbs, such as shellcheck.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Result, bail};

use crate::archive::Compiler;
use crate::cargo::{cargo, output, run};
use crate::target::Target;

/// Ensures that the system packages are installed.
pub(crate) fn ensure() -> Result<()> {
    let missing = missing();
    if missing.is_empty() {
        return Ok(());
    }
    install("The build needs a C++ compiler, make and libclang", &missing)?;
    if !self::missing().is_empty() {
        bail!("installed {}, but cannot find them; set CXX and LIBCLANG_PATH", missing.join(" "));
    }
    Ok(())
}

/// Ensures that programs are on the `PATH`. Each tool is a program and its Debian package.
pub(crate) fn ensure_tools(tools: &[(&str, &str)]) -> Result<()> {
    let (programs, packages): (Vec<_>, Vec<_>) =
        tools.iter().copied().filter(|(program, _)| !is_on_path(program)).unzip();
    if programs.is_empty() {
        return Ok(());
    }
    install(&format!("This command needs {}", programs.join(", ")), &packages)
}

/// Installs Debian packages. Without root or apt-get, it fails with the reason and the command to run.
pub(crate) fn install(reason: &str, packages: &[&str]) -> Result<()> {
    let names = packages.join(" ");
    if !(is_on_path("apt-get") && is_root()) {
        bail!("{reason}; {}", advice(env::consts::OS, packages));
    }
    println!("setup: installing {names}");
    run(&mut apt_get(&["update"]))?;
    // Skip recommended packages, because they can upgrade the system's C library.
    run(apt_get(&["install", "-y", "--no-install-recommends", "--no-upgrade"]).args(packages))
}

/// Tells a user of this operating system how to install the equivalents of Debian packages.
fn advice(os: &str, packages: &[&str]) -> String {
    let names = packages.join(" ");
    let is_in_xcode = |name: &&str| matches!(*name, "g++" | "libclang-dev" | "make");
    let command = match os {
        "macos" if packages.iter().all(is_in_xcode) => "xcode-select --install".to_owned(),
        "macos" if packages == ["chromium"] => {
            "export CHROMIUM='/Applications/Google Chrome.app/Contents/MacOS/Google Chrome'"
                .to_owned()
        }
        "macos" => format!("brew install {names}"),
        _ => format!("sudo apt-get update && sudo apt-get install -y {names}"),
    };
    format!("run\n\n  {command}\n\n(or the equivalent for this system) and try again")
}

/// Ensures that rustfmt and clippy are installed. A toolchain with rustup's minimal profile has neither.
pub(crate) fn ensure_linters() -> Result<()> {
    for (subcommand, component) in [("fmt", "rustfmt"), ("clippy", "clippy")] {
        if cargo(&[subcommand, "--version"]).output().is_ok_and(|output| output.status.success()) {
            continue;
        }
        if !is_on_path("rustup") {
            bail!("`cargo {subcommand}` is missing: install {component} for your Rust toolchain");
        }
        println!("setup: installing {component}");
        run(Command::new("rustup").args(["component", "add", component]))?;
    }
    Ok(())
}

/// The Debian packages of the missing tools.
fn missing() -> Vec<&'static str> {
    let compiler = Compiler::find(Target::Host).is_err().then_some("g++");
    let libclang =
        (!libclang_dirs().iter().any(|dir| contains_libclang(dir))).then_some("libclang-dev");
    // The build of jemalloc needs make.
    let make = (!is_on_path("make")).then_some("make");
    compiler.into_iter().chain(libclang).chain(make).collect()
}

fn apt_get(args: &[&str]) -> Command {
    let mut command = Command::new("apt-get");
    command.env("DEBIAN_FRONTEND", "noninteractive").args(args);
    command
}

pub(crate) fn is_on_path(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

fn is_root() -> bool {
    output(Command::new("id").arg("-u")).is_ok_and(|id| id.trim() == "0")
}

/// The directories that may contain libclang: the common ones among those that the crate `clang-sys`
/// searches.
fn libclang_dirs() -> Vec<PathBuf> {
    let mut dirs = Vec::new();
    if let Some(path) = env::var_os("LIBCLANG_PATH").map(PathBuf::from) {
        // The variable may name the library or its directory.
        dirs.extend(path.parent().map(Path::to_owned));
        dirs.push(path);
    }
    if is_on_path("llvm-config")
        && let Ok(dir) = output(Command::new("llvm-config").arg("--libdir"))
    {
        dirs.push(dir.trim().into());
    }
    if is_on_path("xcode-select")
        && let Ok(dir) = output(Command::new("xcode-select").arg("--print-path"))
    {
        // The first is in the command line tools, the second in Xcode.
        let places = ["usr/lib", "Toolchains/XcodeDefault.xctoolchain/usr/lib"];
        dirs.extend(places.map(|place| Path::new(dir.trim()).join(place)));
    }
    dirs.extend(["/usr/lib", "/usr/lib64", "/usr/local/lib"].map(PathBuf::from));
    for name in names(Path::new("/usr/lib")) {
        if name.starts_with("llvm") {
            dirs.push(Path::new("/usr/lib").join(name).join("lib"));
        } else if name.ends_with("-linux-gnu") {
            dirs.push(Path::new("/usr/lib").join(name));
        }
    }
    dirs
}

fn contains_libclang(dir: &Path) -> bool {
    names(dir).iter().any(|name| is_libclang(name))
}

/// Matches `libclang.dylib`, `libclang.so.1` and `libclang-14.so.13`, but not `libclang-cpp.so.14`, which is
/// another library.
fn is_libclang(name: &str) -> bool {
    let Some((stem, version)) = name.split_once(".so") else { return name == "libclang.dylib" };
    let numeric = |text: &str| text.chars().all(|c| c.is_ascii_digit() || c == '.');
    stem.strip_prefix("libclang").is_some_and(|rest| {
        rest.is_empty()
            || rest.strip_prefix('-').is_some_and(|llvm| !llvm.is_empty() && numeric(llvm))
    }) && numeric(version)
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_with_similar_names_are_not_libclang() {
        for name in ["libclang.so", "libclang.so.1", "libclang-14.so", "libclang-14.so.14.0.6"] {
            assert!(is_libclang(name), "{name}");
        }
        for name in
            ["libclang-cpp.so.14", "libclang.a", "libclangAST.so", "libclang-.so", "libLLVM.so"]
        {
            assert!(!is_libclang(name), "{name}");
        }
    }

    #[test]
    fn macos_has_its_own_library_name_and_advice() {
        assert!(is_libclang("libclang.dylib") && !is_libclang("libclang-cpp.dylib"));
        assert!(advice("macos", &["g++", "libclang-dev"]).contains("xcode-select --install"));
        assert!(advice("macos", &["shellcheck"]).contains("brew install shellcheck"));
        assert!(advice("linux", &["g++", "make"]).contains("apt-get install -y g++ make"));
    }

    #[test]
    fn a_missing_directory_contains_no_libclang() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!contains_libclang(&dir.path().join("none")));
        fs::write(dir.path().join("libclang.so"), "").unwrap();
        assert!(contains_libclang(dir.path()));
    }
}
