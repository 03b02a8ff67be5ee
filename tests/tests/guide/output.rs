//! Compares the output on a page with the output of a command.

const ANY: &str = "...";
const UNITS: [&str; 3] = ["µs", "ms", "s"];

/// The cost of adding or removing a line. Replacing a line always costs less.
const ADD_OR_REMOVE: usize = 10;

/// Returns `shown` with the smallest change that makes it match `printed`. It is unchanged if it matches.
///
/// This is an edit distance over lines. Replacing a line is cheaper the more of its words remain, so that a
/// reworded line next to `...` is replaced by its new wording.
pub(super) fn correct<'a>(shown: &[&'a str], printed: &'a str) -> Vec<&'a str> {
    let is_compared = |line: &&str| !line.trim().is_empty() && !line.starts_with("waiting:");
    let printed: Vec<_> = printed.lines().filter(is_compared).collect();
    // `best[i][j]` has the cost and the result of correcting `shown[..i]` to match `printed[..j]`.
    let mut best = vec![vec![(0, Vec::new()); printed.len() + 1]; shown.len() + 1];
    for i in 0..=shown.len() {
        for j in 0..=printed.len() {
            let old = i.checked_sub(1).map(|i| shown[i]);
            let new = j.checked_sub(1).map(|j| printed[j]);
            // Each edit has the cell that it extends, its cost, and the line that it appends.
            let mut edits = Vec::new();
            match (old, new) {
                (Some(ANY), Some(_)) => edits.push(((i, j - 1), 0, None)),
                (Some(old), Some(new)) if matches(old, new) => {
                    edits.push(((i - 1, j - 1), 0, Some(old)));
                }
                (Some(old), Some(new)) if !old.is_empty() => {
                    edits.push(((i - 1, j - 1), replacement_cost(old, new), Some(new)));
                }
                _ => {}
            }
            match old {
                Some(ANY | "") => edits.push(((i - 1, j), 0, old)),
                Some(_) => edits.push(((i - 1, j), ADD_OR_REMOVE, None)),
                None => {}
            }
            if new.is_some() {
                edits.push(((i, j - 1), ADD_OR_REMOVE, new));
            }
            let results = edits.into_iter().map(|((i, j), cost, line)| {
                let (before, lines): &(usize, Vec<&str>) = &best[i][j];
                (before + cost, lines.iter().copied().chain(line).collect::<Vec<_>>())
            });
            let cheapest = results.min_by_key(|(cost, _)| *cost).unwrap_or_default();
            best[i][j] = cheapest;
        }
    }
    best[shown.len()][printed.len()].1.clone()
}

/// From 1, if `new` has all words of `old`, to 9, if it has none.
fn replacement_cost(old: &str, new: &str) -> usize {
    let words: Vec<_> = old.split_whitespace().collect();
    let lost = words.iter().filter(|word| !new.split_whitespace().any(|kept| kept == **word));
    1 + 8 * lost.count() / words.len().max(1)
}

/// Whether a line of the page matches a printed line.
fn matches(shown: &str, printed: &str) -> bool {
    let (shown, printed) = (normalize(shown), normalize(printed));
    let parts: Vec<_> = shown.split(ANY).collect();
    let [first, middle @ .., last] = &parts[..] else { return shown == printed };
    let between = printed.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    let find =
        |text| middle.iter().try_fold(text, |rest: &str, part| Some(rest.split_once(part)?.1));
    between.and_then(find).is_some()
}

/// Separates words by one space, and replaces versions and durations with placeholders.
fn normalize(line: &str) -> String {
    let is_number = |word: &str| word.parse::<f64>().is_ok();
    let mut words = Vec::new();
    for word in line.split_whitespace() {
        let is_unit = UNITS.contains(&word.trim_end_matches([',', '.', ')']));
        if word.split_once('@').is_some_and(|(time, rest)| is_number(time) && rest.contains('#')) {
            words.push("<version>");
        } else if is_unit && words.pop_if(|last| is_number(last)).is_some() {
            words.push("<duration>");
        } else {
            words.push(word);
        }
    }
    words.join(" ")
}

#[test]
fn wildcards_match() {
    for (shown, printed) in [
        (&["a", "...", "d"][..], "a\nb\nc\nd\n"),
        (&["a", "...", "", "d"], "a\nd"),
        (&["token ... for ada..."], "token lat_1 for ada"),
        (&["1.0@n1#0  took 2.2 ms"], "27.3@9f#1 took 3 s"),
        (&[], "waiting: NO_LEADER\n"),
    ] {
        assert_eq!(correct(shown, printed), shown);
    }
}

#[test]
fn only_lines_that_differ_are_corrected() {
    assert_eq!(correct(&["1.0@n1#0", "old"], "2.0@n2#0\nnew\n"), ["1.0@n1#0", "new"]);
    assert_eq!(
        correct(&["...", "b is old", "..."], "a\nb is new\nc\n"),
        ["...", "b is new", "..."]
    );
    assert_eq!(correct(&["a", "b"], "a\n"), ["a"]);
    assert_eq!(correct(&[], "a\n"), ["a"]);
    assert_eq!(correct(&["3"], "4\n"), ["4"]);
    assert_eq!(correct(&["1.0@n1#0"], "error\n"), ["error"]);
    assert_eq!(correct(&["ab...bc"], "abc\n"), ["abc"]);
}
