//! Reads the files of this repository. All paths are relative to its root.

use std::fs;
use std::path::{Path, PathBuf};

/// The root of the repository.
pub(crate) fn root() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("this crate is in crates/probe").to_owned()
}

/// The text of a file.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The paths in `.gitignore`.
pub(crate) fn ignored() -> Vec<String> {
    read(".gitignore").lines().map(|line| line.trim_matches('/').to_owned()).collect()
}

/// All files that git does not ignore, sorted.
pub(crate) fn files() -> Vec<String> {
    let (root, ignored) = (root(), ignored());
    let (mut files, mut directories) = (Vec::new(), vec![root.clone()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let relative = path.strip_prefix(&root).unwrap().to_string_lossy().into_owned();
            if relative == ".git" || ignored.contains(&relative) {
                continue;
            }
            if path.is_dir() {
                directories.push(path);
            } else {
                files.push(relative);
            }
        }
    }
    files.sort();
    files
}
