//! Collects the licences of the libraries that are linked into the program.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;

use anyhow::Result;

use super::{PACKAGE, file_names};
use crate::cargo::{Metadata, cargo, output};

/// How many directories below a package's root to search. Packages such as `librocksdb-sys` bundle C libraries.
const DEPTH: usize = 2;

/// Lists each library with its licence, and then each distinct licence text with its libraries.
pub(super) fn render(triple: &str) -> Result<String> {
    let mut tree = cargo(&["tree", "--locked", "-p", PACKAGE, "--edges", "normal,no-proc-macro"]);
    tree.args(["--target", triple]);
    let tree = output(tree.args(["--prefix", "none", "--format", "{p}|{l}"]))?;
    let metadata = Metadata::with_dependencies()?;
    let mut list = String::from("The program `latitude` contains these libraries.\n\n");
    let mut texts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, version, licence) in libraries(&tree) {
        writeln!(list, "{name} {version}: {licence}")?;
        for text in licence_texts(&metadata.source_of_version(name, version)?, DEPTH)? {
            texts.entry(text).or_default().insert(format!("{name} {version}"));
        }
    }
    for (text, libraries) in texts {
        write!(list, "\n==== In {}\n\n{text}", Vec::from_iter(libraries).join(", "))?;
    }
    Ok(list)
}

/// The name, version and licence of each package in the output of `cargo tree`, except those with a local path.
fn libraries(tree: &str) -> BTreeSet<(&str, &str, &str)> {
    let packages = tree.lines().filter_map(|line| {
        let (package, licence) = line.trim_end_matches(" (*)").split_once('|')?;
        let (name, version) = package.split_once(" v")?;
        (!version.contains('(')).then_some((name, version, licence))
    });
    packages.collect()
}

fn licence_texts(dir: &Path, depth: usize) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for name in file_names(dir)? {
        let (path, upper) = (dir.join(&name), name.to_uppercase());
        if path.is_dir() {
            texts.extend(if depth > 0 { licence_texts(&path, depth - 1)? } else { Vec::new() });
        } else if ["LICEN", "COPYING", "NOTICE"].iter().any(|start| upper.starts_with(start)) {
            texts.push(String::from_utf8_lossy(&fs::read(path)?).into_owned());
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_library_is_listed_once_and_our_crates_are_not() {
        let tree = "ours v0.2.0 (/w/ours)|Apache-2.0\nlog v0.4.1|MIT\nlog v0.4.1|MIT (*)\n";
        assert_eq!(libraries(tree), BTreeSet::from([("log", "0.4.1", "MIT")]));
    }
}
