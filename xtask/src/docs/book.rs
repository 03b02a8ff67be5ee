//! Derives the input of mdBook from the repository. Files keep their paths, so relative links stay valid.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

const INDEX: &str = "docs/README.md";
const API_PAGE: &str = "# Rust API\n\n\
    The [reference of `latitude-client`](api/latitude_client/index.html) has its own search.\n";

/// The content of each file of the book, by its path.
type Files = BTreeMap<String, Vec<u8>>;

/// The configuration, the table of contents, the pages, and the files that they link to.
pub(super) fn files(root: &Path, links_to_api: bool) -> Result<Files> {
    let Contents { mut summary, pages } = Contents::read(root)?;
    let mut files = Files::from([
        ("book.toml".into(), include_str!("book.toml").into()),
        ("manual.css".into(), include_str!("manual.css").into()),
    ]);
    for page in &pages {
        let mut markdown = read(root, page)?;
        // From the end, so that an insertion moves no remaining link.
        for link in links(root, page, &markdown).iter().rev() {
            if pages.contains(&link.path) {
                markdown.insert_str(link.end, link.implied);
                continue;
            }
            // A browser displays a text file, but would download source code.
            let suffix = if link.path.starts_with("docs/images/") { "" } else { ".txt" };
            let content = fs::read(root.join(&link.path))
                .with_context(|| format!("{page} must link to a file: {}", link.path))?;
            files.insert(format!("src/{}{suffix}", link.path), content);
            markdown.insert_str(link.end, &format!("{}{suffix}", link.implied));
        }
        files.insert(format!("src/{page}"), markdown.into());
    }
    if links_to_api {
        summary += "\n---\n\n[Rust API](api.md)\n";
        files.insert("src/api.md".into(), API_PAGE.into());
    }
    files.insert("src/SUMMARY.md".into(), summary.into());
    Ok(files)
}

/// The table of contents.
struct Contents {
    summary: String,
    pages: Vec<String>,
}

impl Contents {
    /// Each section of the index is a part. The first page on a line is a chapter, and the others go below it.
    fn read(root: &Path) -> Result<Self> {
        let mut contents = Self {
            summary: format!("[Overview](README.md)\n[Contents]({INDEX})\n"),
            pages: vec!["README.md".into(), INDEX.into()],
        };
        for line in read(root, INDEX)?.lines() {
            if let Some(part) = line.strip_prefix("## ") {
                contents.summary += &format!("\n# {part}\n\n");
            }
            for (position, link) in links(root, INDEX, line).iter().enumerate() {
                contents.add(root, link, position.min(1))?;
            }
        }
        Ok(contents)
    }

    /// Adds a page once. A README brings the pages that it lists.
    fn add(&mut self, root: &Path, link: &Link, depth: usize) -> Result<()> {
        let Link { text, path, .. } = link;
        if !path.ends_with(".md") || self.pages.contains(path) {
            return Ok(());
        }
        self.summary += &format!("{}- [{text}]({path})\n", "  ".repeat(depth));
        self.pages.push(path.clone());
        if path.ends_with("README.md") {
            for child in links(root, path, &read(root, path)?) {
                self.add(root, &child, depth + 1)?;
            }
        }
        Ok(())
    }
}

/// A link to a file of the repository.
struct Link {
    text: String,
    /// The file's path from the root.
    path: String,
    /// The end of the path that the link omits: a directory stands for its README.
    implied: &'static str,
    /// The offset after the written path, before any anchor.
    end: usize,
}

/// The links whose targets exist. That excludes URLs, and code such as `Get[T](key)`.
fn links(root: &Path, page: &str, markdown: &str) -> Vec<Link> {
    let link = |(middle, _): (usize, &str)| {
        let (_, text) = markdown[..middle].rsplit_once('[')?;
        let (target, _) = markdown[middle + 2..].split_once([')', '#'])?;
        let path = resolve(page, target).filter(|_| !target.is_empty())?;
        let implied = if root.join(&path).metadata().ok()?.is_dir() { "/README.md" } else { "" };
        let end = middle + 2 + target.len();
        Some(Link { text: text.into(), path: path + implied, implied, end })
    };
    markdown.match_indices("](").filter_map(link).collect()
}

/// The path of a link's target from the root, unless it leaves the repository.
fn resolve(page: &str, target: &str) -> Option<String> {
    let mut names: Vec<_> = page.split('/').collect();
    names.pop();
    for name in target.split('/') {
        match name {
            "" | "." => {}
            ".." => names.truncate(names.len().checked_sub(1)?),
            name => names.push(name),
        }
    }
    Some(names.join("/"))
}

fn read(root: &Path, page: &str) -> Result<String> {
    fs::read_to_string(root.join(page)).with_context(|| format!("cannot read {page}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_contents_follow_the_index_and_linked_files_are_included() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("docs/why")).unwrap();
        for (path, text) in [
            ("README.md", "[a](docs/a.md#b) [c](#c) [d](d.rs) [why](docs/why#e) `f[T](g)`"),
            ("d.rs", "code"),
            (INDEX, "[up](../README.md)\n## Part\n[A](a.md) [B](b.md) [d](../d.rs)\n[Why](why)"),
            ("docs/a.md", ""),
            ("docs/b.md", ""),
            ("docs/why/README.md", "[E](e.md) [again](../a.md)"),
            ("docs/why/e.md", ""),
        ] {
            fs::write(root.path().join(path), text).unwrap();
        }
        let book = files(root.path(), false).unwrap();
        let text = |path: &str| String::from_utf8(book[path].clone()).unwrap();
        assert_eq!(
            text("src/SUMMARY.md"),
            "[Overview](README.md)\n[Contents](docs/README.md)\n\n# Part\n\n\
             - [A](docs/a.md)\n  - [B](docs/b.md)\n- [Why](docs/why/README.md)\n  - [E](docs/why/e.md)\n"
        );
        assert_eq!(
            text("src/README.md"),
            "[a](docs/a.md#b) [c](#c) [d](d.rs.txt) [why](docs/why/README.md#e) `f[T](g)`"
        );
        assert_eq!(text("src/d.rs.txt"), "code");
    }

    #[test]
    fn every_page_of_the_manual_is_a_chapter() {
        let book = files(&crate::cargo::root(), true).unwrap();
        assert!(book.contains_key("src/docs/decisions/leases-are-opt-in.md"));
        assert_eq!(book.keys().find(|path| path.ends_with(".md.txt")), None);
    }
}
