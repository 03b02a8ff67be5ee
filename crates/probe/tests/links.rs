//! The links and repository paths in the documentation resolve, and the index links to every page.

use std::collections::BTreeSet;

use crate::repository::{self, read, root};

const INDEX: &str = "docs/README.md";

/// The index may link to this directory instead of each page in it.
const DECISIONS: &str = "docs/decisions";

/// The README, the guide for contributors, and all Markdown files below `docs`.
fn pages() -> Vec<String> {
    let is_page = |path: &String| {
        matches!(&path[..], "README.md" | "CONTRIBUTING.md")
            || (path.starts_with("docs/") && path.ends_with(".md"))
    };
    repository::files().into_iter().filter(is_page).collect()
}

/// The lines of a page without its code blocks, fenced or indented.
fn prose(markdown: &str) -> Vec<&str> {
    let (mut fenced, mut in_paragraph) = (false, false);
    let is_prose = |line: &&str| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        let is_code = fenced || is_fence || (line.starts_with("    ") && !in_paragraph);
        in_paragraph = !is_code && !line.trim().is_empty();
        !is_code
    };
    markdown.lines().filter(is_prose).collect()
}

/// The texts in backticks.
fn code_spans(markdown: &str) -> Vec<String> {
    prose(markdown).join("\n").split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// The relative links of a page. Each has a path from the root of the repository and an anchor, which may be empty.
fn links(page: &str, markdown: &str) -> Vec<(String, String)> {
    let text: String = prose(markdown).join("\n").split('`').step_by(2).collect();
    let targets = text.split("](").skip(1).filter_map(|after| after.split([')', ' ']).next());
    let resolve = |target: &str| {
        let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
        let mut names: Vec<_> = page.split('/').collect();
        if !path.is_empty() {
            names.pop();
        }
        for name in path.split('/') {
            match name {
                "" | "." => {}
                ".." if names.last().is_some_and(|last| *last != "..") => drop(names.pop()),
                name => names.push(name),
            }
        }
        (names.join("/"), anchor.to_owned())
    };
    targets.filter(|target| !target.contains(':')).map(resolve).collect()
}

/// The anchors that GitHub generates for the headings of a page.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(markdown).into_iter().filter(|line| line.starts_with('#')) {
        let mut name = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        let (mut anchor, mut repeats) = (name.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
    }
    anchors
}

/// Expands braces as a shell does: `a/{b,c}` is `a/b` and `a/c`.
fn expand(path: &str) -> Vec<String> {
    let braces = path.split_once('{').and_then(|(head, rest)| Some((head, rest.split_once('}')?)));
    let Some((head, (choices, tail))) = braces else { return vec![path.to_owned()] };
    choices.split(',').flat_map(|choice| expand(&format!("{head}{choice}{tail}"))).collect()
}

/// Whether `pattern` names `file` or one of its directories. The pattern may omit leading directories. A name with
/// `*` or a `<placeholder>` matches any name.
fn names_file(pattern: &str, file: &str) -> bool {
    let pattern: Vec<_> = pattern.trim_end_matches('/').split('/').collect();
    let file: Vec<_> = file.split('/').collect();
    file.windows(pattern.len()).any(|names| {
        pattern
            .iter()
            .zip(names)
            .all(|(wanted, name)| wanted == name || wanted.contains(['*', '<']))
    })
}

#[test]
fn every_link_and_anchor_resolves() {
    let mut broken = Vec::new();
    for page in pages() {
        for (path, anchor) in links(&page, &read(&page)) {
            if path.starts_with("..") || !root().join(&path).exists() {
                broken.push(format!("{page}: {path} does not exist"));
            } else if path.ends_with(".md")
                && !anchor.is_empty()
                && !anchors(&read(&path)).contains(&anchor)
            {
                broken.push(format!("{page}: {path} has no heading #{anchor}"));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// A text in backticks is a repository path if it starts with a top-level directory, or names a Rust file with its
/// directory.
#[test]
fn every_repository_path_exists() {
    let mut files = repository::files();
    let top: BTreeSet<String> =
        files.iter().filter_map(|file| Some(file.split_once('/')?.0.to_owned())).collect();
    files.extend(repository::ignored());
    let is_path = |text: &&str| {
        let Some((first, _)) = text.split_once('/') else { return false };
        !text.contains(char::is_whitespace) && (top.contains(first) || text.ends_with(".rs"))
    };
    let mut missing = Vec::new();
    for page in pages() {
        let spans = code_spans(&read(&page));
        // A line number or an item may follow the path: `lib.rs:12`, `lib.rs::main`.
        let paths = spans.iter().filter_map(|span| span.split(':').next()).filter(is_path);
        for path in paths.flat_map(expand) {
            if !files.iter().any(|file| names_file(&path, file)) {
                missing.push(format!("{page}: {path}"));
            }
        }
    }
    assert!(missing.is_empty(), "paths that do not exist:\n{}", missing.join("\n"));
}

/// On this page, a link whose text is in backticks names a function, and leads to its file.
#[test]
fn every_function_on_the_path_of_a_put_is_in_its_linked_file() {
    let page = "docs/internals/put.md";
    let markdown = read(page);
    let functions: Vec<_> =
        markdown.split("[`").skip(1).filter_map(|after| after.split_once("`](")).collect();
    assert!(!functions.is_empty(), "{page} links to no function");
    let mut missing = Vec::new();
    for (text, rest) in functions {
        let name = text.rsplit_once("::").map_or(text, |(_, name)| name);
        let (target, _) = rest.split_once(')').unwrap();
        let (path, _) = links(page, &format!("]({target})")).pop().unwrap();
        let source = read(&path);
        // A helper of the file's tests may have the same name.
        let code = source.split("mod tests {").next().unwrap();
        if !code.contains(&format!("fn {name}(")) && !code.contains(&format!("fn {name}<")) {
            missing.push(format!("{path}: {text}"));
        }
    }
    assert!(missing.is_empty(), "{page} links to missing functions:\n{}", missing.join("\n"));
}

#[test]
fn the_index_links_to_every_page() {
    let linked: BTreeSet<_> = links(INDEX, &read(INDEX)).into_iter().map(|link| link.0).collect();
    let is_linked = |page: &String| {
        linked.contains(page) || (page.starts_with(DECISIONS) && linked.contains(DECISIONS))
    };
    let mut missing = pages();
    missing.retain(|page| page.starts_with("docs/") && page != INDEX && !is_linked(page));
    assert!(missing.is_empty(), "{INDEX} has no link to:\n{}", missing.join("\n"));
}

#[test]
fn links_and_headings_in_code_do_not_count() {
    let markdown = "# A `b`: 1.2\n[c](../c.md#d) [`e`](#e) [f](https://f) `[g](g)`\n\n    [h](h)\n\n\
                    ```\n# i [j](j)\n```\n## A b 12\n";
    let expected = [("docs/c.md", "d"), ("docs/a/b.md", "e")];
    assert_eq!(
        links("docs/a/b.md", markdown),
        expected.map(|(path, anchor)| (path.to_owned(), anchor.to_owned()))
    );
    assert_eq!(anchors(markdown), ["a-b-12", "a-b-12-1"].map(str::to_owned).into());
    assert_eq!(code_spans(markdown), ["b", "e", "[g](g)"]);
}

#[test]
fn a_path_may_have_braces_and_wildcards_and_omit_leading_directories() {
    assert_eq!(expand("a/{b,c}/{d,e}"), ["a/b/d", "a/b/e", "a/c/d", "a/c/e"]);
    let file = "crates/range/src/lib.rs";
    for pattern in [file, "crates/range/", "crates/*/src", "crates/<name>", "src/lib.rs"] {
        assert!(names_file(pattern, file), "{pattern}");
    }
    for pattern in ["crates/ran", "crates/src", "src/main.rs"] {
        assert!(!names_file(pattern, file), "{pattern}");
    }
}
