//! `docs/internals/pitfalls.md` has a row for every pitfall that the code cites, and every test that it names exists.

use std::collections::BTreeSet;
use std::fs;

use crate::repository::{self, root};

const PAGE: &str = "docs/internals/pitfalls.md";

/// The text files below `crates`, `jepsen`, `tests` and `docs`, except [`PAGE`].
fn texts() -> Vec<String> {
    let is_wanted = |path: &String| {
        let directories = ["crates/", "jepsen/", "tests/", "docs/"];
        path != PAGE && directories.iter().any(|directory| path.starts_with(directory))
    };
    let paths = repository::files().into_iter().filter(is_wanted);
    paths.filter_map(|path| fs::read_to_string(root().join(path)).ok()).collect()
}

/// The number and the test of each pitfall: the first and the last cell of its row.
fn rows() -> Vec<(String, String)> {
    let row = |line: &str| {
        let cells: Vec<_> = line.strip_prefix('|')?.strip_suffix('|')?.split('|').collect();
        let (number, test) = (cells.first()?.trim(), cells.last()?.trim());
        let is_pitfall = number.trim_start_matches(['B', 'H', 'M', 'V']).parse::<u32>().is_ok();
        is_pitfall.then(|| (number.to_owned(), test.trim_matches('`').to_owned()))
    };
    repository::read(PAGE).lines().filter_map(row).collect()
}

/// The numbers after `pitfall` or `pitfalls`: `12`, `B7`, `M8`; for `16a` only the number.
fn cited(text: &str) -> BTreeSet<String> {
    let text = text.to_lowercase();
    let places = text.split("pitfall").skip(1).map(|after| after.trim_start_matches('s'));
    let lists = places.filter_map(|after| after.strip_prefix(' '));
    let number = |word: &str| {
        let (letter, digits) = match word.split_at_checked(1)? {
            ("b", digits) => ("B", digits),
            ("h", digits) => ("H", digits),
            ("m", digits) => ("M", digits),
            ("v", digits) => ("V", digits),
            _ => ("", word),
        };
        let digits: String = digits.chars().take_while(char::is_ascii_digit).collect();
        (!digits.is_empty()).then(|| format!("{letter}{digits}"))
    };
    lists.filter_map(|after| number(after.split([' ', ',', ')', '.', ':']).next()?)).collect()
}

#[test]
fn every_cited_pitfall_has_a_row() {
    let known: BTreeSet<_> = rows().into_iter().map(|(number, _)| number).collect();
    assert!(known.contains("1") && known.contains("B19"), "{known:?}");
    let cited: BTreeSet<_> = texts().iter().flat_map(|text| cited(text)).collect();
    assert!(["12", "B7", "M8"].iter().all(|number| cited.contains(*number)), "{cited:?}");
    let missing: Vec<_> = cited.difference(&known).collect();
    assert!(missing.is_empty(), "{PAGE} has no row for {missing:?}");
}

#[test]
fn the_test_of_every_pitfall_exists() {
    let texts = texts();
    let mut missing = rows();
    missing.retain(|(_, test)| {
        let function = format!("fn {test}()");
        let exists = test.is_empty()
            || root().join(test).is_file()
            || texts.iter().any(|text| text.contains(&function));
        !exists
    });
    assert!(missing.is_empty(), "{PAGE} names tests that do not exist: {missing:#?}");
}
