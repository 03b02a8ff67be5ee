//! Runs checks that are small scripts, in a repository of their own.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use super::*;
use crate::cargo::run;

/// Appends its name to `ran`. Fails if the file of that name says so, or runs that file if it is a script.
const SCRIPT: &str = "echo $1 >> ran; case $(cat $1) in broken) exit 1;; '#!'*) sh $1;; esac";
const COMMIT: &str =
    "git -c user.name=a -c user.email=a@example.com -c commit.gpgsign=false commit -qam a";

struct Repository {
    dir: TempDir,
    checks: Vec<Check>,
    version: &'static str,
}

impl Repository {
    /// The checks `a`, `b` and `c` take 1, 10 and 1 minutes. Each depends on the file of its name.
    fn new() -> Self {
        let check =
            |(name, minutes)| Check::new(name, minutes, format!("sh check {name}")).on(&[name]);
        let checks = [("a", 1), ("b", 10), ("c", 1)].map(check).into();
        let repository = Self { dir: tempfile::tempdir().unwrap(), checks, version: "1" };
        repository.write("check", SCRIPT);
        repository.shell("git init -q; mkdir tests; touch a b c other; echo ran > .gitignore");
        repository.commit("other", "");
        repository
    }

    fn shell(&self, script: &str) {
        run(Command::new("sh").current_dir(&self.dir).args(["-ec", script])).unwrap();
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.dir.path().join(file), text).unwrap();
    }

    fn commit(&self, file: &str, text: &str) {
        self.write(file, text);
        self.shell(&format!("git add .; {COMMIT}"));
    }

    fn list(&self) -> String {
        let checkout = Checkout { root: self.dir.path(), version: self.version };
        let (checks, passes) =
            (self.checks.iter().collect::<Vec<_>>(), Passes::load(checkout.root));
        list(&checkout.due(&checks, &passes.unwrap()).unwrap(), checks.len())
    }

    /// Returns the checks that ran, and the error.
    fn verify(&self, arguments: &str) -> (String, Option<String>) {
        self.write("ran", "");
        let (arguments, root) = (parse(arguments).unwrap(), self.dir.path());
        let checkout = Checkout { root, version: self.version };
        let mut passes = Passes::load(root).unwrap();
        let due = checkout.due(&arguments.select(&self.checks).unwrap(), &passes).unwrap();
        let result =
            checkout.run(&due, arguments.limit, &mut passes, &mut Programs::new(root.into()));
        let ran = fs::read_to_string(root.join("ran")).unwrap().replace('\n', "");
        (ran, result.err().map(|error| format!("{error:#}")))
    }
}

fn parse(line: &str) -> Result<Arguments> {
    Arguments::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
}

#[test]
fn a_check_runs_again_only_after_a_change_of_its_inputs_its_command_or_the_version() {
    let mut repository = Repository::new();
    assert_eq!(repository.verify(""), ("abc".into(), None));
    assert_eq!(repository.verify(""), ("".into(), None));
    repository.commit("other", "changed");
    assert_eq!(repository.list(), "All 3 checks have passed on this code.\n");

    repository.commit("b", "changed");
    assert!(repository.list().starts_with("outdated    0 min  b\n1 of 3"), "{}", repository.list());
    assert_eq!(repository.verify(""), ("b".into(), None));
    repository.checks[2].command += " more";
    assert_eq!(repository.verify(""), ("c".into(), None));
    repository.version = "2";
    assert_eq!(repository.verify(""), ("abc".into(), None));
}

#[test]
fn a_failure_is_not_recorded_and_stops_only_the_checks_of_the_shipped_program() {
    let mut repository = Repository::new();
    repository.commit("a", "broken");
    repository.checks[2].need = Need::Shipped;
    assert_eq!(repository.verify(""), ("ab".into(), Some("failed; repeat with `--only a`".into())));
    assert!(repository.list().starts_with("missing     1 min  a\nmissing     1 min  c\n2 of 3"));
}

#[test]
fn a_time_limit_skips_the_checks_that_would_exceed_it() {
    let mut repository = Repository::new();
    let (ran, error) = repository.verify("--minutes 9");
    assert_eq!(ran, "ac");
    assert!(error.unwrap().contains("`--minutes 11`"));
    // The build of the shipped program counts too.
    repository.checks[1].need = Need::Shipped;
    assert_eq!(repository.verify("--minutes 11").0, "");
    repository.checks[1].need = Need::Nothing;
    assert_eq!(repository.verify("--minutes 11"), ("b".into(), None));
    // The recorded duration replaces the estimate.
    repository.commit("b", "changed");
    assert_eq!(repository.verify("--minutes 9"), ("b".into(), None));
}

#[test]
fn a_pass_is_not_recorded_if_its_inputs_changed_meanwhile() {
    for edit in ["echo >> b".to_owned(), format!("echo >> b; {COMMIT}")] {
        let repository = Repository::new();
        repository.commit("b", &format!("#!\n{edit}\n"));
        let (ran, error) = repository.verify("");
        assert_eq!(ran, "ab");
        assert!(error.unwrap().contains("the pass of b is not recorded"));
        assert!(repository.list().starts_with("missing    10 min  b\n"), "{edit}");
    }
}

#[test]
fn only_selects_checks_and_whole_groups() {
    let checks = ["seeds/1", "seeds/10", "soak"].map(|name| Check::new(name, 1, ""));
    let select = |line| -> Result<Vec<_>> {
        Ok(parse(line)?.select(&checks)?.iter().map(|check| check.name.as_str()).collect())
    };
    assert_eq!(select("--only seeds").unwrap(), ["seeds/1", "seeds/10"]);
    assert_eq!(select("--only soak,seeds/1").unwrap(), ["seeds/1", "soak"]);
    let error = select("--only seed").unwrap_err().to_string();
    assert!(error.ends_with("the groups are seeds, soak"), "{error}");
    for line in
        ["--only", "--only soak,", "--minutes -1", "--list --minutes 1", "--build --list", "all"]
    {
        assert!(select(line).is_err(), "{line}");
    }
}

#[test]
fn a_damaged_record_names_its_line() {
    let repository = Repository::new();
    for text in ["# a\r\n<<<<<<< HEAD", "\u{feff}# a\na k c -1", "a k c 1\na l d 1"] {
        repository.write(passes::FILE, text);
        let error = Passes::load(repository.dir.path()).unwrap_err().to_string();
        assert!(error.starts_with("tests/verified.txt:2:"), "{error}");
    }
    Passes::load(&root()).unwrap();
}

#[test]
fn a_failed_write_keeps_the_earlier_passes() {
    let repository = Repository::new();
    repository.verify("--only a");
    repository.shell("mkdir tests/verified.partial");
    assert!(repository.verify("").1.unwrap().contains("cannot write tests/verified.txt"));
    assert!(repository.list().contains("\n2 of 3 checks are due"), "{}", repository.list());
}

#[test]
fn a_second_run_in_a_checkout_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let _first = lock(dir.path()).unwrap();
    assert!(lock(dir.path()).unwrap_err().to_string().contains("is running"));
}
