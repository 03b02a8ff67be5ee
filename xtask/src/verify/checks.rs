//! The slow checks of a release, each with the files on which its result depends.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::programs::Need;
use crate::cargo::{output, root};
use crate::planted::{self, patches};
use crate::release::{self, SOURCES};
use crate::run::JEPSEN_RUNS;
use crate::upgrade::RELEASES;

/// The pathspecs of the files from which `latitude` is built.
pub(super) const PRODUCT: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    ".cargo",
    "proto",
    "crates",
    "benches",
    ":!benches/README.md",
    ":!benches/floors.toml",
    ":!benches/matrix",
    ":!benches/ycsb",
    ":(exclude,glob)crates/**/tests/**",
    ":(exclude,glob)crates/**/tests.rs",
    ":(exclude,glob)crates/*/*.md",
];
/// The files that decide how the shipped program is compiled and linked.
pub(super) const BUILD: &[&str] =
    &["xtask/src/release*", "xtask/src/archive.rs", "xtask/src/unity.rs", "xtask/src/target.rs"];
const SIMULATION: &[&str] =
    &["jepsen/checker", "tests/sim/Cargo.toml", "tests/sim/src", "tests/sim/runner"];
const SIMULATION_HELPERS: &[&str] = &[
    "tests/sim/tests/common",
    "tests/sim/tests/directed/script.rs",
    "tests/sim/tests/local/helpers*",
];
const PROCESS_TESTS: &[&str] = &["tests/Cargo.toml", "tests/src", "jepsen"];
const PACKAGES: &[&str] = &["sdk", "deploy", "tests/packages/lib.sh"];

const SEEDS: u64 = 200;
const SEEDS_IN_A_BLOCK: u64 = 25;

/// Random tests, with more seeds: a name, the setting, and the modules in `tests/sim/tests`.
const SEARCHES: [(&str, &str, &str); 5] = [
    (
        "transactions",
        "LATITUDE_TRANSACTION_SEEDS=20",
        "directed::transaction_workloads directed::shared_keys",
    ),
    ("sets", "LATITUDE_SET_SEEDS=20", "local::roaming_sets"),
    ("copies", "LATITUDE_COPY_SEEDS=20", "local::late_copies"),
    ("moves", "LATITUDE_MOVE_SEEDS=10", "directed::moves"),
    ("splits", "LATITUDE_SPLIT_SEEDS=2..12", "directed::splits"),
];

/// The scripts in `tests/packages` that test no package: a name, the expected minutes, and a further input.
const SOURCE_TESTS: [(&str, u64, &str); 5] = [
    ("workflows", 1, ".github"),
    ("interfaces", 15, "xtask/src/upgrade.rs"),
    ("sdks", 20, "xtask/src/upgrade.rs"),
    ("ycsb", 4, "benches/ycsb"),
    ("git", 30, "Cargo.lock"),
];

#[derive(Debug)]
pub(super) struct Check {
    /// `GROUP/MEMBER`, or only `GROUP`.
    pub(super) name: String,
    /// Runs in the root of the checkout. [`Need`] explains the words in capitals.
    pub(super) command: String,
    pub(super) need: Need,
    /// The duration on two cores, until a pass has recorded one.
    pub(super) estimate: Duration,
    /// Pathspecs.
    inputs: Vec<String>,
    /// An input that is only a part of a file.
    definition: String,
}

impl Check {
    pub(super) fn new(name: impl Into<String>, minutes: u64, command: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            command: command.into(),
            need: Need::Nothing,
            estimate: Duration::from_mins(minutes),
            inputs: Vec::new(),
            definition: String::new(),
        }
    }

    pub(super) fn on(mut self, inputs: &[&str]) -> Self {
        self.inputs.extend(inputs.iter().map(|input| (*input).to_owned()));
        self
    }

    pub(super) fn with(self, need: Need) -> Self {
        Self { need, ..self }
    }

    pub(super) fn group(&self) -> &str {
        self.name.split_once('/').map_or(&self.name, |(group, _)| group)
    }

    /// A hash of the command, and of the names and contents of the inputs in the last commit.
    ///
    /// It includes the version. A change elsewhere can blunt a check, so each runs at least once for a release.
    pub(super) fn key(&self, root: &Path, version: &str) -> Result<String> {
        let empty_tree = git_hash(root, "tree", "")?;
        let mut files = Command::new("git");
        files.current_dir(root).args(["diff-tree", "-r", "-z", &empty_tree, "HEAD", "--"]);
        let files = output(files.args(&self.inputs))?;
        let text = format!("{version}\n{}\n{}\n{files}", self.command, self.definition);
        Ok(git_hash(root, "blob", &text)?.chars().take(12).collect())
    }
}

fn git_hash(root: &Path, kind: &str, text: &str) -> Result<String> {
    let mut git = Command::new("git");
    git.current_dir(root).args(["hash-object", "--stdin", "-t", kind]);
    let mut git =
        git.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot start git")?;
    git.stdin.take().expect("it is piped").write_all(text.as_bytes())?;
    let ended = git.wait_with_output()?;
    ensure!(ended.status.success(), "`git hash-object` failed ({})", ended.status);
    Ok(String::from_utf8(ended.stdout)?.trim().to_owned())
}

/// All checks. Those that find faults on the quick build come first, because a fix outdates the rest.
pub(super) fn all() -> Result<Vec<Check>> {
    let mut checks = vec![
        Check::new("slow", 30, "cargo xtask test --slow").on(SOURCES),
        Check::new("long", 20, "cargo xtask test --long").on(PRODUCT).on(&[
            "tests",
            "jepsen",
            ":!tests/known-faults",
            ":!tests/packages",
            ":!tests/verified.txt",
        ]),
    ];
    checks.extend(seeds());
    checks.extend(searches());
    checks.extend(compatibility()?);
    checks.extend(injected_bugs()?);
    checks.extend(faults());
    checks.extend(sources());
    checks.push(soak());
    checks.extend(packages()?);
    Ok(checks)
}

fn seeds() -> impl Iterator<Item = Check> {
    (0..SEEDS / SEEDS_IN_A_BLOCK).map(|block| {
        let seeds = format!("{}..{}", block * SEEDS_IN_A_BLOCK, (block + 1) * SEEDS_IN_A_BLOCK);
        let command = format!("cargo xtask sim --seeds {seeds} --jobs 2");
        Check::new(format!("seeds/{seeds}"), 8, command).on(PRODUCT).on(SIMULATION)
    })
}

fn searches() -> impl Iterator<Item = Check> {
    let repeated = SEARCHES.map(|(name, setting, modules)| {
        let command = format!("{setting} cargo xtask test {modules}");
        let check = Check::new(format!("search/{name}"), 10, command).on(SIMULATION_HELPERS);
        modules.split(' ').fold(check, |check, module| {
            check.on(&[&format!("tests/sim/tests/{}*", module.replace("::", "/"))])
        })
    });
    let simulated = repeated.into_iter().map(|check| check.on(SIMULATION));
    let real = [
        Check::new(
            "search/races",
            10,
            "LATITUDE_RACES=1000 cargo xtask test cluster::scans_under_faults",
        )
        .on(&["tests/tests/scans_under_faults*"]),
        Check::new("memory", 10, "cargo test --workspace --test cluster -- --ignored memory::")
            .on(&["tests/tests/memory*"]),
    ];
    let real = real.map(|check| check.on(PROCESS_TESTS));
    simulated.chain(real).map(|check| check.on(PRODUCT).with(Need::Quick))
}

fn compatibility() -> Result<Vec<Check>> {
    let mut scripts = release::file_names(&root().join("tests/compat"))?;
    scripts.retain(|name| name.starts_with("check-"));
    let scripts = scripts.iter().map(|name| {
        Check::new(format!("compat/{name}"), 2, format!("tests/compat/{name} QUICK"))
            .on(&["tests/compat"])
            .with(Need::Quick)
    });
    let upgrades = RELEASES.iter().map(|release| {
        Check::new(format!("upgrade/{release}"), 15, "cargo xtask upgrade")
            .on(PROCESS_TESTS)
            .on(&["tests/tests/rolling*", "xtask/src/upgrade.rs"])
    });
    Ok(scripts.chain(upgrades).map(|check| check.on(PRODUCT)).collect())
}

fn injected_bugs() -> Result<Vec<Check>> {
    let planted = |group: &str, name: &str| {
        Check::new(format!("{group}/{name}"), 3, format!("cargo xtask planted --only {name}"))
    };
    let bugs = planted::seeded_bugs()?;
    let mut checks: Vec<_> = bugs
        .iter()
        .map(|bug| {
            planted("bug", bug).on(&["xtask/src/planted/seeds.rs"]).on(PRODUCT).on(SIMULATION)
        })
        .collect();
    // In this order, each build reuses most of the last one.
    let mut patches: Vec<_> = patches::ALL.iter().collect();
    patches.sort_by_key(|patch| (patch.program, patch.file));
    for patch in patches {
        let mut grep = Command::new("git");
        grep.current_dir(root()).args([
            "grep",
            "-l",
            "-F",
            &format!("fn {}", patch.test),
            "--",
            "*.rs",
        ]);
        let files =
            output(&mut grep).with_context(|| format!("no file has the test of {}", patch.name))?;
        let check =
            planted("patch", patch.name).on(&[patch.file]).on(&files.lines().collect::<Vec<_>>());
        checks.push(Check { definition: format!("{patch:?}"), ..check });
    }
    Ok(checks)
}

fn faults() -> [Check; 5] {
    JEPSEN_RUNS.map(|(name, arguments)| {
        let command = format!("QUICK_HARNESS --latitude QUICK --may-skip none {arguments}");
        Check::new(format!("jepsen/{name}"), 15, command)
            .on(PRODUCT)
            .on(&["jepsen"])
            .with(Need::Quick)
    })
}

fn sources() -> [Check; 5] {
    SOURCE_TESTS.map(|(name, minutes, input)| {
        let script = format!("tests/packages/{name}");
        Check::new(format!("source/{name}"), minutes, format!("{script}.sh QUICK_DIR"))
            .on(PRODUCT)
            .on(&[&format!("{script}*"), "tests/packages/lib.sh", "sdk", input])
            .with(Need::Quick)
    })
}

fn soak() -> Check {
    // Its proxy rules out the first two faults, which `jepsen/standard` has.
    let command = "HARNESS --latitude SHIPPED --may-skip ring,lossy,upgrade --soak";
    Check::new("soak", 75, command).on(PRODUCT).on(BUILD).on(&["jepsen"]).with(Need::Harness)
}

fn packages() -> Result<Vec<Check>> {
    let mut names = release::test_names()?;
    names.retain(|name| SOURCE_TESTS.iter().all(|(source, ..)| source != name));
    let scripts = names.into_iter().map(|name| {
        let script = format!("tests/packages/{name}");
        Check::new(format!("package/{name}"), 5, format!("{script}.sh DIST"))
            .on(&[&format!("{script}*"), "tests/packages/containers.sh"])
    });
    let arm = "cargo xtask release --check --target aarch64-unknown-linux-gnu";
    let arm = Check::new("package/arm", 75, arm).on(&["tests/packages", "tests/tests/released"]);
    let all = scripts.chain([arm]);
    Ok(all.map(|check| check.on(PRODUCT).on(BUILD).on(PACKAGES).with(Need::Shipped)).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::*;

    /// A misspelt input would keep a check's key from changing.
    #[test]
    fn every_input_names_a_file() {
        let inputs: BTreeSet<_> =
            all().unwrap().into_iter().flat_map(|check| check.inputs).collect();
        for input in inputs.iter().filter(|input| !input.starts_with(':')) {
            let files = output(Command::new("git").current_dir(root()).args(["ls-files", input]));
            assert!(!files.unwrap().is_empty(), "{input}");
        }
    }

    #[test]
    fn the_product_has_the_source_of_every_package_in_the_program() {
        let tree = [
            "tree",
            "--offline",
            "-p",
            "latitude-server",
            "-e",
            "normal,build",
            "--prefix",
            "none",
        ];
        let tree = output(&mut crate::cargo::cargo(&tree)).unwrap();
        let prefix = format!("({}/", root().display());
        let dirs = tree.lines().filter_map(|line| line.split_once(&prefix)?.1.split(')').next());
        let dirs: BTreeSet<_> = dirs.collect();
        assert!(dirs.contains("crates/node"), "{tree}");
        for dir in dirs {
            assert!(PRODUCT.iter().any(|input| Path::new(dir).starts_with(input)), "{dir}");
        }
    }

    /// The product omits the modules with this name.
    #[test]
    fn no_module_named_tests_is_compiled_into_the_program() {
        let files =
            output(Command::new("git").current_dir(root()).args(["ls-files", "crates/*.rs"]));
        let mut modules = 0;
        for file in files.unwrap().lines().filter(|file| file.contains("/src/")) {
            let source = fs::read_to_string(root().join(file)).unwrap();
            let lines: Vec<_> = source.lines().map(str::trim).collect();
            for (at, _) in lines.iter().enumerate().filter(|(_, line)| line.ends_with("mod tests;"))
            {
                assert_eq!(lines[at - 1], "#[cfg(test)]", "{file}");
                modules += 1;
            }
        }
        assert!(modules > 0);
    }

    #[test]
    fn names_are_unique_and_the_shipped_program_comes_last() {
        let checks = all().unwrap();
        let names: BTreeSet<_> = checks.iter().map(|check| check.name.as_str()).collect();
        assert_eq!(names.len(), checks.len());
        for name in ["bug/no-read-index", "compat/check-8ae9baaf", "seeds/175..200", "package/deb"]
        {
            assert!(names.contains(name), "{name}");
        }
        assert!(names.contains("source/sdks") && !names.contains("package/sdks"));
        assert!(checks.is_sorted_by_key(|check| check.need >= Need::Shipped));
    }

    /// With a misspelt setting, a search would pass after one seed.
    #[test]
    fn every_search_has_a_setting_that_its_first_module_reads() {
        for (_, setting, modules) in SEARCHES {
            let module = modules.split(' ').next().unwrap().replace("::", "/");
            let source = fs::read_to_string(root().join(format!("tests/sim/tests/{module}.rs")));
            let variable = setting.split('=').next().unwrap();
            assert!(source.unwrap().contains(&format!("\"{variable}\"")), "{setting}");
        }
    }
}
