//! Finds the library `latitude-preload`, which injects disk and clock faults.

use std::path::{Path, PathBuf};

const LIBRARY: &str = "liblatitude_preload.so";

/// The path of the library that was built with a program. The file may be missing.
pub fn library_beside(program: &Path) -> PathBuf {
    // Cargo copies the library out of its build directory only if the command names its package.
    let builds = std::fs::read_dir(program.with_file_name("build").join("latitude-preload"));
    let built =
        builds.into_iter().flatten().flatten().map(|it| it.path().join("out").join(LIBRARY));
    let dated = built.filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)));
    dated.max().map_or_else(|| program.with_file_name(LIBRARY), |(_, path)| path)
}
