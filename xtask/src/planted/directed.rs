//! Injected bugs that need a rare execution, each with the test that provokes it.

use anyhow::{Context, Result, ensure};

use super::patches::passed;
use crate::cargo::cargo;

/// An injected bug and its test.
pub(super) struct Directed {
    /// The bug's name in `crates/probe/src/bug.rs`.
    pub(super) name: &'static str,
    /// The test's program.
    program: &'static str,
    /// The test's name begins with its pitfall in `docs/internals/pitfalls.md`.
    pitfall: &'static str,
}

const fn bug(name: &'static str, program: &'static str, pitfall: &'static str) -> Directed {
    Directed { name, program, pitfall }
}

pub(super) const ALL: &[Directed] = &[
    bug("expiry-bumps-version", "range", "V2"),
    bug("expiry-without-tombstone", "range", "V3"),
    bug("expired-fold-skipped", "range", "V4"),
    bug("expired-fold-shown", "range", "V5"),
    bug("guard-from-reply", "sim", "V9"),
    bug("reset-ignored", "sim", "V12"),
    bug("expiry-not-a-change", "sim", "V13"),
    bug("mark-past-split", "sim", "V16"),
    bug("buffer-kept-over-snapshot", "sim", "V17"),
    bug("mark-ignored", "sim", "V18"),
    bug("moment-unchecked", "sim", "V20"),
    bug("dropped-tombstone-ignored", "sim", "V21"),
];

/// Runs each test without and with its bug. Returns the names of the bugs that their tests did not find.
pub(super) fn missed(bugs: &[&Directed]) -> Result<Vec<&'static str>> {
    let mut missed = Vec::new();
    for bug in bugs {
        let Directed { name, pitfall, .. } = bug;
        ensure!(bug.passes("")?, "the test of pitfall {pitfall} fails without a bug");
        if bug.passes(name)? {
            println!("{name}: NOT caught by the test of pitfall {pitfall}");
            missed.push(*name);
        } else {
            println!("{name}: caught by the test of pitfall {pitfall}");
        }
    }
    Ok(missed)
}

impl Directed {
    /// Runs the test with this bug, or with none if `plant` is empty.
    fn passes(&self, plant: &str) -> Result<bool> {
        let test = format!("::{}_", self.pitfall.to_lowercase());
        let mut command = cargo(&["test", "--quiet", "--workspace", "--test", self.program, &test]);
        command.args(["--features", "latitude-sim/planted"]).env("PLANT", plant);
        let ran = command.output().context("cannot start cargo")?;
        passed(&String::from_utf8_lossy(&ran.stdout))
            .with_context(|| format!("{}\n{}", self.name, String::from_utf8_lossy(&ran.stderr)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cargo::root;

    #[test]
    fn every_bug_exists_and_is_documented_with_its_pitfall() {
        let read = |file| std::fs::read_to_string(root().join(file)).unwrap();
        for Directed { name, pitfall, .. } in ALL {
            assert!(read("crates/probe/src/bug.rs").contains(&format!("\"{name}\"")), "{name}");
            let row = format!("| `{name}` | {pitfall} |");
            assert!(read("docs/internals/testing.md").contains(&row), "{row}");
            let test = format!("| `{}_", pitfall.to_lowercase());
            assert!(read("docs/internals/pitfalls.md").contains(&test), "{pitfall}");
        }
    }
}
