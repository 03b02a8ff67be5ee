//! `cargo xtask release --check`, which runs the scripts in `tests/packages` on a release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, bail, ensure};

use super::file_names;
use crate::cargo;
use crate::test::{format_duration, now};

/// A script that takes the directory of a release as its argument.
#[derive(Debug)]
pub(super) struct Test {
    pub(super) name: String,
    script: PathBuf,
}

/// The tests in `dir` that `only` names, or all tests if it is empty. A script without `#!` is a library.
pub(super) fn select(dir: &Path, only: &[String]) -> Result<Vec<Test>> {
    let files = file_names(dir)?;
    let is_test =
        |file: &&String| fs::read(dir.join(file)).is_ok_and(|text| text.starts_with(b"#!"));
    let mut names: Vec<_> =
        files.iter().filter(is_test).filter_map(|file| file.strip_suffix(".sh")).collect();
    if let Some(unknown) = only.iter().find(|name| !names.contains(&name.as_str())) {
        bail!("there is no test `{unknown}`; the tests are {}", names.join(", "));
    }
    names.retain(|name| only.is_empty() || only.iter().any(|selected| selected == name));
    let test = |name: &str| Test { name: name.to_owned(), script: dir.join(format!("{name}.sh")) };
    Ok(names.into_iter().map(test).collect())
}

/// Runs every test, also after a failure, and prints a summary.
pub(super) fn run(tests: &[Test], dist: &Path) -> Result<()> {
    let mut summary = String::new();
    let mut failed = Vec::new();
    for Test { name, script } in tests {
        println!("\n── {name} ──");
        let start = now();
        let verdict = match cargo::run(Command::new(script).arg(dist).stdin(Stdio::null())) {
            Ok(()) => "ok",
            Err(error) => {
                eprintln!("{error:#}");
                failed.push(name.as_str());
                "FAILED"
            }
        };
        summary += &format!("  {name:<10} {verdict:<6} {:>11}\n", format_duration(start.elapsed()));
    }
    print!("\n{summary}");
    ensure!(failed.is_empty(), "failed; repeat with `--check --only {}`", failed.join(","));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_script_but_a_library_is_a_test() {
        let dir = tempfile::tempdir().unwrap();
        for file in ["wheel.sh", "deb.sh", "helper.py"] {
            fs::write(dir.path().join(file), "#!/bin/sh").unwrap();
        }
        fs::write(dir.path().join("lib.sh"), "# Functions").unwrap();
        let names = |only: &[String]| -> Vec<_> {
            select(dir.path(), only).unwrap().into_iter().map(|test| test.name).collect()
        };
        assert_eq!(names(&[]), ["deb", "wheel"]);
        assert_eq!(names(&["wheel".into()]), ["wheel"]);
        let error = select(dir.path(), &["lib".into()]).unwrap_err();
        assert_eq!(error.to_string(), "there is no test `lib`; the tests are deb, wheel");
    }

    #[test]
    fn the_run_continues_after_a_failure_and_names_every_failed_test() {
        let tests = [("a", "false"), ("b", "true"), ("c", "/no/such/script")]
            .map(|(name, script)| Test { name: name.into(), script: script.into() });
        let error = run(&tests, Path::new("dist")).unwrap_err();
        assert!(error.to_string().ends_with("--only a,c`"), "{error}");
    }
}
