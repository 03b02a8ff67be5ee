//! The database's code uses every coverage mark and every injected bug.

use latitude_probe::{InjectedBug, Mark};

use crate::repository;

/// Fails unless each expression occurs in the source of another crate, outside its test files.
fn assert_used(expressions: impl Iterator<Item = String>) {
    let is_product = |path: &&String| {
        path.starts_with("crates/")
            && path.ends_with(".rs")
            && !path.split('/').any(|name| matches!(name, "probe" | "tests" | "tests.rs"))
    };
    let code: String =
        repository::files().iter().filter(is_product).map(|path| repository::read(path)).collect();
    let is_used = |expression: &str| {
        code.split(expression).skip(1).any(|after| !after.starts_with(char::is_alphanumeric))
    };
    let unused: Vec<_> = expressions.filter(|expression| !is_used(expression)).collect();
    assert!(unused.is_empty(), "no crate uses {unused:?}");
}

#[test]
fn every_mark_is_used() {
    assert_used(Mark::ALL.iter().map(|mark| format!("Mark::{mark:?}")));
}

#[test]
fn every_injected_bug_is_used() {
    assert_used(InjectedBug::ALL.iter().map(|bug| format!("InjectedBug::{bug:?}.is_on()")));
}
