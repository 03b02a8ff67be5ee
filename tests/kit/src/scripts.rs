//! Runs the golden scripts of a crate: every file below its `tests/scripts`, each with a new runner.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p <crate>` writes their outputs. Read the diff.

use std::fs;
use std::path::{Path, PathBuf};

/// Runs the scripts of the crate in `crate_dir`. `runner` gets the path of each below `tests/scripts`.
///
/// # Panics
///
/// If a script cannot be read, says something else than the runner, or if there is none.
pub fn run<R: goldenscript::Runner>(crate_dir: &str, mut runner: impl FnMut(&Path) -> R) {
    let root = Path::new(crate_dir).join("tests/scripts");
    let scripts = files(&root);
    assert!(!scripts.is_empty(), "there is no script below {}", root.display());
    for script in scripts {
        let name = script.strip_prefix(&root).expect("it is below the root");
        // Shown if the script fails: the panic names its output only.
        eprintln!("{}", name.display());
        goldenscript::run(&mut runner(name), &script).expect("the script can be read");
    }
}

/// Every file below `directory`, in order.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("the directory can be read");
    let paths = entries.map(|entry| entry.expect("the directory can be read").path());
    let mut files: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    files.sort();
    files
}
