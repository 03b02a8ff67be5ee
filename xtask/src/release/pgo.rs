//! Builds the shipped program with profile-guided optimization.
//!
//! ```text
//!   instrumented build ─▶ latitude bench ─▶ llvm-profdata merge ─▶ optimized build ─▶ target/pgo/latitude
//! ```

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{PROFILE, build_command};
use crate::cargo::{Metadata, output, run};
use crate::target::Target;
use crate::{conda, setup};

/// The training workloads. Code that none of them runs is optimized for size.
const TRAINING: [&str; 3] = [
    "--workload put,get --level strict,causal --clients 1,64 --seconds 3",
    "--workload put --ranges 64 --clients 64,512 --seconds 3",
    "--workload a --level strict,sequential,causal,eventual --session yes --clients 64 --seconds 1 --ranges 8 \
     --value-size 100 --with-tls",
];

/// Builds the program, and returns its path. `latitude version` prints `commit`.
pub(crate) fn build(commit: &str) -> Result<PathBuf> {
    let profdata = profdata()?;
    let target = Metadata::load()?.target_dir()?;
    let dir = target.join("pgo");
    let (raw, merged, program) =
        (dir.join("raw"), dir.join("latitude.profdata"), dir.join("latitude"));

    println!("1 of 3: the instrumented build");
    let instrumented = compile(&target, "generate", &raw, commit)?;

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
    fs::copy(compile(&target, "use", &merged, commit)?, &program)
        .with_context(|| format!("cannot write {}", program.display()))?;
    println!("built {}", program.display());
    Ok(program)
}

fn compile(target: &Path, phase: &str, profile: &Path, commit: &str) -> Result<PathBuf> {
    let (host, mut build) =
        (Target::Host.triple()?, build_command(Target::Host, target, PROFILE, commit)?);
    // An explicit target keeps the flag away from build scripts.
    build.env("CARGO_BUILD_TARGET", &host);
    run(build.env("CARGO_ENCODED_RUSTFLAGS", format!("-Cprofile-{phase}={}", profile.display())))?;
    Ok(target.join(host).join(PROFILE).join("latitude"))
}

/// Finds an `llvm-profdata` with the same LLVM version as rustc, or downloads it. Other versions cannot read the profiles.
pub(crate) fn profdata() -> Result<PathBuf> {
    let version = llvm_major(&rustc(&["-vV"])?).context("`rustc -vV` printed no LLVM version")?;
    let from_rustup =
        Path::new(&rustc(&["--print", "target-libdir"])?).with_file_name("bin/llvm-profdata");
    let prefix = setup::cache_dir()?.join(format!("llvm-{version}"));
    let from_conda = prefix.join("bin/llvm-profdata");
    let has_version = |program: &PathBuf| {
        let printed = Command::new(program).args(["merge", "--version"]).output();
        printed.is_ok_and(|printed| {
            llvm_major(&String::from_utf8_lossy(&printed.stdout)) == Some(version)
        })
    };
    let on_path = [format!("llvm-profdata-{version}").into(), "llvm-profdata".into()];
    let mut candidates = [from_rustup, from_conda.clone()].into_iter().chain(on_path);
    if let Some(program) = candidates.find(has_version) {
        return Ok(program);
    }
    let missing = || {
        format!(
            "llvm-profdata of LLVM {version} is missing: run `rustup component add llvm-tools`, or put it on PATH"
        )
    };
    super::remove_dir(&prefix)?;
    conda::create("llvm-profdata", &prefix, &[&format!("llvm-tools={version}")])
        .with_context(missing)?;
    ensure!(has_version(&from_conda), missing());
    Ok(from_conda)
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
