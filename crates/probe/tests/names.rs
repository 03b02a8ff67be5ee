//! Users type and read the names of marks and bugs, so the names must be unique and readable.

use std::collections::BTreeSet;

use latitude_probe::{InjectedBug, Mark, Marks, PLANTED};

fn is_kebab(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase() || c == '-')
}

#[test]
fn every_mark_and_bug_has_a_unique_name_and_a_description() {
    let marks = Mark::ALL.iter().map(|mark| (mark.name(), mark.meaning()));
    let bugs = InjectedBug::ALL.iter().map(|bug| (bug.name(), bug.meaning()));
    let mut names = BTreeSet::new();
    for (name, meaning) in marks.chain(bugs) {
        assert!(is_kebab(name) && names.insert(name), "{name}");
        assert!(meaning.ends_with('.') && !meaning.contains('|'), "{name}: {meaning:?}");
    }
}

#[test]
fn a_mark_counts_its_own_hits() {
    let before = Marks::now();
    Mark::ALL[3].hit();
    Mark::ALL[3].hit();
    let now = Marks::now();
    let hit: Vec<_> = now.since(&before).filter(|(_, count)| *count > 0).collect();
    assert_eq!(hit, [(Mark::ALL[3], 2)]);
}

#[test]
fn no_bug_is_active_unless_it_is_selected() {
    assert_eq!(
        InjectedBug::ALL.iter().any(|bug| bug.is_on()),
        PLANTED && std::env::var("PLANT").is_ok()
    );
    for bug in InjectedBug::ALL {
        assert_eq!(InjectedBug::named(bug.name()), Some(*bug));
    }
    assert_eq!(InjectedBug::named("none"), None);
}
