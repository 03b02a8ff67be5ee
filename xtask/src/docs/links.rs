//! Finds the dead references of the rendered manual.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// All HTML files below a directory.
pub(super) fn pages(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(pages(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "html") {
            found.push(path);
        }
    }
    Ok(found)
}

/// Fails if a link leads to no file or anchor, or if rustdoc has printed a reference as text.
pub(super) fn check(dir: &Path) -> Result<()> {
    let read = |page: PathBuf| Ok((page.canonicalize()?, fs::read_to_string(page)?));
    let pages = pages(dir)?.into_iter().map(read).collect::<Result<BTreeMap<_, _>>>()?;
    let mut dead = Vec::new();
    for (page, html) in &pages {
        let links = between(html, " href=\"", "\"").filter(|link| !is_alive(link, page, &pages));
        let as_text = between(html, "[<code>", "</code>]").filter(|name| !name.contains('<'));
        dead.extend(links.chain(as_text).map(|target| format!("{}: {target}", page.display())));
    }
    ensure!(dead.is_empty(), "the manual has dead references:\n{}", dead.join("\n"));
    Ok(())
}

/// The text after each `start`, up to the next `end`.
fn between<'a>(text: &'a str, start: &'a str, end: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(start).skip(1).filter_map(move |rest| Some(rest.split_once(end)?.0))
}

fn is_alive(link: &str, page: &Path, pages: &BTreeMap<PathBuf, String>) -> bool {
    // Other sites, the root of the server for the page of a 404, and rustdoc's scripts.
    if ["http", "javascript:", "/"].iter().any(|start| link.starts_with(start))
        || link.contains("${")
    {
        return true;
    }
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.into() } else { page.with_file_name(file) };
    let Ok(target) = target.canonicalize() else { return false };
    // A script finds the lines of a source file.
    let is_lines = anchor.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    is_lines || pages.get(&target).is_some_and(|html| html.contains(&format!(" id=\"{anchor}\"")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_a_missing_anchor_and_an_unresolved_name_are_dead() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("api")).unwrap();
        fs::write(dir.path().join("index.html"), r#"<h1 id="top">"#).unwrap();
        for (html, is_alive) in [
            (r#"<a href="../index.html#top"> <a href="https://example.com/a#b">"#, true),
            (r##"<a id="own" href="#own"> [<code>a</code>, <code>b</code>]"##, true),
            (r#"<a href="dispatcher#top">"#, false),
            (r#"<a href="../index.html#bottom">"#, false),
            ("[<code>KEYS_MAX</code>]", false),
        ] {
            fs::write(dir.path().join("api/page.html"), html).unwrap();
            assert_eq!(check(dir.path()).is_ok(), is_alive, "{html}");
        }
    }
}
