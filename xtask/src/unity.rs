//! A unity build of RocksDB, which compiles in a third of the time.
//!
//! RocksDB has about 340 C++ files, and a compiler spends most of its time on the headers that all of them
//! include. The build script of `librocksdb-sys` compiles the files listed in `rocksdb_lib_sources.txt`. We
//! copy that package and replace the list by a few units, each of which includes many of the files. Flags,
//! features and versions remain those of the build script and of our lock file.
//!
//! ```text
//!   <dir>/Cargo.toml                      a separate workspace: our `rocksdb` with the copied source
//!   <dir>/Cargo.lock                      a copy of our lock file
//!   <dir>/librocksdb-sys/rocksdb/unit_*.cc   `#include "db/c.cc"` …
//! ```

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::archive::locked_version;
use crate::cargo::{self, Metadata};

/// The file in the package that lists the sources for the build script.
const SOURCES: &str = "rocksdb_lib_sources.txt";
/// The build script generates its own version of this file.
const EXCLUDED: &str = "util/build_version.cc";

/// A package that compiles RocksDB in a few units.
pub(crate) struct Package {
    pub(crate) manifest: PathBuf,
    /// The number of objects that its compilation creates.
    pub(crate) units: usize,
}

/// Writes the package into `dir`, with at most `units_max` units.
pub(crate) fn write(dir: &Path, features: &BTreeSet<String>, units_max: usize) -> Result<Package> {
    let published = Metadata::with_dependencies()?.source_of("librocksdb-sys")?;
    let source = dir.join("librocksdb-sys");
    copy(&published, &source)?;

    let list = fs::read_to_string(source.join(SOURCES))
        .context("cannot read RocksDB's list of sources")?;
    let mut files = Vec::new();
    for name in list.lines().map(str::trim).filter(|name| !name.is_empty() && *name != EXCLUDED) {
        let bytes = fs::metadata(source.join("rocksdb").join(name))
            .context("cannot read a source file of RocksDB")?
            .len();
        files.push((name, bytes));
    }
    let mut names = String::new();
    let units = group_into_units(&files, units_max);
    for (at, unit) in units.iter().enumerate() {
        let name = format!("unit_{at:03}.cc");
        let includes: String = unit.iter().map(|file| format!("#include \"{file}\"\n")).collect();
        fs::write(source.join("rocksdb").join(&name), includes)?;
        writeln!(names, "{name}")?;
    }
    fs::write(source.join(SOURCES), names)?;

    let lock =
        fs::read_to_string(cargo::root().join("Cargo.lock")).context("cannot read Cargo.lock")?;
    let version = locked_version(&lock, "rocksdb").context("rocksdb is not in Cargo.lock")?;
    fs::write(dir.join("Cargo.lock"), &lock)?;
    fs::create_dir_all(dir.join("src"))?;
    fs::write(dir.join("src/lib.rs"), "")?;
    let manifest = dir.join("Cargo.toml");
    fs::write(&manifest, manifest_text(version, features))?;
    Ok(Package { manifest, units: units.len() + 1 })
}

/// Groups files, in order, into units of about the same number of bytes.
fn group_into_units<'a>(files: &[(&'a str, u64)], units_max: usize) -> Vec<Vec<&'a str>> {
    if units_max >= files.len() {
        return files.iter().map(|(name, _)| vec![*name]).collect();
    }
    let all: u64 = files.iter().map(|(_, bytes)| bytes).sum();
    let unit_bytes = all / units_max.max(1) as u64;
    let mut units = vec![vec![]];
    let (mut offset, mut unit_start) = (0, 0);
    for (name, bytes) in files {
        // A unit ends at the file boundary that is closest to the target size.
        if offset + bytes / 2 >= unit_start + unit_bytes
            && offset > unit_start
            && units.len() < units_max
        {
            units.push(vec![]);
            unit_start = offset;
        }
        units.last_mut().expect("there is always a unit").push(*name);
        offset += bytes;
    }
    units
}

fn manifest_text(version: &str, features: &BTreeSet<String>) -> String {
    let features: Vec<_> = features.iter().map(|name| format!("{name:?}")).collect();
    format!(
        "[workspace]\n\
         [package]\n\
         name = \"latitude-rocksdb-archive\"\n\
         version = \"0.0.0\"\n\
         edition = \"2024\"\n\
         [dependencies]\n\
         rocksdb = {{ version = \"={version}\", default-features = false, features = [{}] }}\n\
         [patch.crates-io]\n\
         librocksdb-sys = {{ path = \"librocksdb-sys\" }}\n",
        features.join(", ")
    )
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| format!("cannot create {}", to.display()))?;
    for entry in fs::read_dir(from).with_context(|| format!("cannot read {}", from.display()))? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), &to)
                .with_context(|| format!("cannot write {}", to.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_have_all_files_in_order_and_about_the_same_size() {
        let files = [("a", 10), ("b", 10), ("c", 60), ("d", 5), ("e", 5), ("f", 10)];
        assert_eq!(group_into_units(&files, 3), [vec!["a", "b"], vec!["c"], vec!["d", "e", "f"]]);
        assert_eq!(group_into_units(&files, 1), [vec!["a", "b", "c", "d", "e", "f"]]);
    }

    #[test]
    fn each_file_is_a_unit_if_the_limit_allows_it() {
        let files = [("a", 1), ("b", 1000), ("c", 1)];
        assert_eq!(group_into_units(&files, usize::MAX), [["a"], ["b"], ["c"]]);
    }

    #[test]
    fn the_manifest_requests_the_features_of_the_workspace() {
        let features = ["lz4", "zstd"].map(str::to_owned).into();
        let text = manifest_text("1.2.3", &features);
        assert!(text.contains("version = \"=1.2.3\""), "{text}");
        assert!(text.contains("features = [\"lz4\", \"zstd\"]"), "{text}");
    }
}
