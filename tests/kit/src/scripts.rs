//! Runs the golden scripts of a crate: every file below its `tests/scripts`, each with a new runner.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p <crate>` rewrites the expected output. Review the diff before you
//! commit it.

use std::fs;
use std::path::{Path, PathBuf};

/// Runs the scripts of the crate in `crate_dir`. `runner` receives each script's path relative to
/// `tests/scripts`.
///
/// # Panics
///
/// If there is no script, a script cannot be read, or the runner's output differs from the expected output.
pub fn run<R: goldenscript::Runner>(crate_dir: &str, mut runner: impl FnMut(&Path) -> R) {
    let root = Path::new(crate_dir).join("tests/scripts");
    let scripts = files(&root);
    assert!(!scripts.is_empty(), "no script found below {}", root.display());
    for script in scripts {
        let name = script.strip_prefix(&root).expect("the script is below the root");
        // Print the script's name, because the panic of a failed script shows only its output.
        eprintln!("{}", name.display());
        goldenscript::run(&mut runner(name), &script).expect("cannot read the script");
    }
}

/// Every file below `directory`, in order.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("cannot read the directory");
    let paths = entries.map(|entry| entry.expect("cannot read the directory").path());
    let mut files: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    files.sort();
    files
}
