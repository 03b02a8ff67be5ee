//! Builds the database with profile-guided optimization.
//!
//! ```text
//!   instrumented build ─▶ latitude bench ─▶ llvm-profdata merge ─▶ optimized build ─▶ target/pgo/latitude
//! ```

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use crate::cargo::{Metadata, cargo, output, run};
use crate::setup::{Build, setup};

/// The training workloads. Code that none of them runs is optimized for size.
const TRAINING: [&str; 3] = [
    "--workload put,get --level strict,causal --clients 1,64 --seconds 3",
    "--workload put --ranges 64 --clients 64,512 --seconds 3",
    "--workload a --level strict,sequential,causal,eventual --session yes --clients 64 --seconds 1 --ranges 8 \
     --value-size 100 --with-tls",
];

/// Builds the program, and returns its path.
pub(crate) fn build() -> Result<PathBuf> {
    let profdata = profdata()?;
    setup(Build::Optimized)?;
    let target = Metadata::load()?.target_dir()?;
    let dir = target.join("pgo");
    let (raw, merged, program) =
        (dir.join("raw"), dir.join("latitude.profdata"), dir.join("latitude"));

    println!("1 of 3: the instrumented build");
    let instrumented = compile(&target, "generate", &raw)?;

    println!("2 of 3: training");
    if raw.exists() {
        fs::remove_dir_all(&raw).with_context(|| format!("cannot remove {}", raw.display()))?;
    }
    for load in TRAINING {
        let mut bench = Command::new(&instrumented);
        bench
            .args("bench --connections 4 --rounds 1 --warm-up 200ms".split(' '))
            .args(load.split(' '));
        output(bench.env("LLVM_PROFILE_FILE", raw.join("%m.profraw")))?;
    }
    run(Command::new(profdata).arg("merge").arg("-o").args([&merged, &raw]))?;

    println!("3 of 3: the optimized build");
    fs::copy(compile(&target, "use", &merged)?, &program)
        .with_context(|| format!("cannot write {}", program.display()))?;
    println!("built {}", program.display());
    Ok(program)
}

fn compile(target: &Path, phase: &str, profile: &Path) -> Result<PathBuf> {
    // Unlike RUSTFLAGS, this setting adds to the flags of the workspace. `--target` keeps the flags away from
    // build scripts.
    let flags = format!(
        "target.'cfg(all())'.rustflags={}",
        json!([format!("-Cprofile-{phase}={}", profile.display())])
    );
    let host = rustc(&["--print", "host-tuple"])?;
    let mut build =
        cargo(&["build", "--profile", "production", "-p", "latitude-server", "--bin", "latitude"]);
    run(build.args(["--target", &host, "--config", &flags]))?;
    Ok(target.join(host).join("production/latitude"))
}

/// Finds an `llvm-profdata` with the same LLVM version as rustc. Other versions cannot read the profiles.
pub(crate) fn profdata() -> Result<PathBuf> {
    let version = llvm_major(&rustc(&["-vV"])?).context("`rustc -vV` printed no LLVM version")?;
    let from_rustup =
        Path::new(&rustc(&["--print", "target-libdir"])?).with_file_name("bin/llvm-profdata");
    let has_version = |program: &PathBuf| {
        let printed = Command::new(program).args(["merge", "--version"]).output();
        printed.is_ok_and(|printed| {
            llvm_major(&String::from_utf8_lossy(&printed.stdout)) == Some(version)
        })
    };
    [from_rustup, format!("llvm-profdata-{version}").into(), "llvm-profdata".into()].into_iter().find(has_version).with_context(|| {
        format!("llvm-profdata of LLVM {version} is missing: run `rustup component add llvm-tools`, or put it on PATH")
    })
}

fn rustc(args: &[&str]) -> Result<String> {
    Ok(output(Command::new("rustc").args(args))?.trim().to_owned())
}

fn llvm_major(printed: &str) -> Option<u32> {
    printed
        .split_once("LLVM version")?
        .1
        .trim_start_matches([':', ' '])
        .split('.')
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_llvm_version_is_parsed_from_rustc_and_profdata() {
        assert_eq!(llvm_major("release: 1.95.0\nLLVM version: 22.1.2"), Some(22));
        assert_eq!(llvm_major("Debian LLVM version 14.0.6\n  Optimized build."), Some(14));
        assert_eq!(llvm_major("Unknown command!"), None);
    }
}
