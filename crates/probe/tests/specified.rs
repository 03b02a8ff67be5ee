//! `docs/internals/pitfalls.md` has every pitfall that the code cites, and every test that it names exists.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("this crate lies in crates/probe").to_owned()
}

/// Our files below a directory: code, golden scripts and pages.
fn files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if !path.is_dir() {
            found.push(path);
        } else if path.file_name().is_some_and(|name| name != "target") {
            files(&path, found);
        }
    }
}

/// The texts of `crates`, `jepsen`, `tests` and `docs`, without the page of pitfalls.
fn texts() -> Vec<String> {
    let mut found = Vec::new();
    for directory in ["crates", "jepsen", "tests", "docs"] {
        files(&root().join(directory), &mut found);
    }
    let others = found.into_iter().filter(|path| !path.ends_with("docs/internals/pitfalls.md"));
    others.filter_map(|path| fs::read_to_string(path).ok()).collect()
}

/// The first cell and the last one of each row of the table.
fn rows(spec: &str) -> Vec<(String, String)> {
    let section = spec.split("# Pitfalls").nth(1).unwrap();
    let rows = section.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| |"));
    let cells = rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>());
    cells
        .filter(|cells| cells[1] != "---")
        .map(|cells| (cells[1].into(), cells[3].into()))
        .collect()
}

/// The numbers after `pitfall` or `pitfalls`: `12`, `B7`, `M8`; for `16a` only the number.
fn cited(text: &str) -> BTreeSet<String> {
    let text = text.to_lowercase();
    let places = text.split("pitfall").skip(1).map(|after| after.trim_start_matches('s'));
    let lists = places.filter_map(|after| after.strip_prefix(' '));
    let number = |word: &str| {
        let (letter, digits) = match word.split_at_checked(1)? {
            ("b", digits) => ("B", digits),
            ("m", digits) => ("M", digits),
            _ => ("", word),
        };
        let digits: String = digits.chars().take_while(char::is_ascii_digit).collect();
        (!digits.is_empty()).then(|| format!("{letter}{digits}"))
    };
    lists.filter_map(|after| number(after.split([' ', ',', ')', '.', ':']).next()?)).collect()
}

#[test]
fn every_pitfall_that_is_cited_has_a_row() {
    let spec = fs::read_to_string(root().join("docs/internals/pitfalls.md")).unwrap();
    let known: BTreeSet<_> = rows(&spec).into_iter().map(|(number, _)| number).collect();
    assert!(known.contains("1") && known.contains("B19"), "{known:?}");
    let cited: BTreeSet<_> = texts().iter().flat_map(|text| cited(text)).collect();
    assert!(["12", "B7", "M8"].iter().all(|number| cited.contains(*number)), "{cited:?}");
    let missing: Vec<_> = cited.difference(&known).collect();
    assert!(missing.is_empty(), "docs/internals/pitfalls.md has no row for {missing:?}");
}

#[test]
fn every_test_that_it_names_exists() {
    let spec = fs::read_to_string(root().join("docs/internals/pitfalls.md")).unwrap();
    let texts = texts();
    for (number, test) in rows(&spec) {
        let test = test.trim_matches('`');
        let exists = test.is_empty()
            || root().join(test).is_file()
            || texts.iter().any(|text| text.contains(&format!("fn {test}()")));
        assert!(exists, "pitfall {number}: there is no test {test}");
    }
}
