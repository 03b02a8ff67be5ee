//! Downloads RocksDB from conda-forge for the quick build, and mdBook for the manual.
//!
//! The library is shared: the package's static archive needs a newer libstdc++ than Debian 12 has.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::archive::{self, Key};
use crate::cargo::output;
use crate::packages::is_on_path;
use crate::programs::process;
use crate::test::format_duration;

/// The version of `librocksdb-sys` whose headers equal those of the package.
const VERSION: &str = "0.19.0+11.8.1";
/// The platform of the packages. RocksDB is compiled for any other.
const TARGET: &str = "x86_64-unknown-linux-gnu";
/// RocksDB and the libraries that it loads.
const PACKAGES: [&str; 8] = [
    "rocksdb=11.8.1=h5280e37_1_default",
    "gflags=2.3.1",
    "libgcc=16.2.0",
    "libstdcxx=16.2.0",
    "libzlib=1.3.2",
    "lz4-c=1.10.0",
    "snappy=1.2.2",
    "zstd=1.5.7",
];
/// The SHA-256 of `librocksdb.so`.
const CHECKSUM: &str = "9969277a4eacc000cc84eefec3f98e2de3c79a843c489a8ba8b98b689f7c7746";
/// A longer download would be slower than the compilation.
const LIMIT: Duration = Duration::from_mins(3);

/// Installs the library below `cache`, unless it is there. Returns its directory.
pub(crate) fn ensure(cache: &Path, key: &Key) -> Result<PathBuf> {
    ensure!(
        key.version == VERSION && key.target == TARGET,
        "no package is pinned for version {} on {}",
        key.version,
        key.target
    );
    ensure!(!cache.to_string_lossy().contains(':'), "a library path cannot contain a colon");
    install(cache, CHECKSUM, |prefix| create("RocksDB (23 MB)", prefix, &PACKAGES))
}

/// Installs packages into the new directory `prefix`. The user sees `title`.
pub(crate) fn create(title: &str, prefix: &Path, packages: &[&str]) -> Result<()> {
    let tool = ["micromamba", "mamba", "conda"].into_iter().find(|tool| is_on_path(tool));
    let tool = tool.context("neither micromamba nor conda is installed")?;
    println!("setup: downloading {title} from conda-forge with {tool}");
    download(&mut Command::new(tool), prefix, packages, LIMIT)
}

fn install(
    cache: &Path,
    checksum: &str,
    download: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let key = format!("librocksdb-sys {VERSION}\nquick {}\n", PACKAGES.join(" "));
    let dir = cache.join(format!("{VERSION}-conda-{:016x}", archive::fnv1a(key.as_bytes())));
    let (prefix, lib) = (dir.join("prefix"), dir.join("prefix/lib"));
    let _lock = archive::lock(&dir)?;
    // The key is written last, so it marks a complete installation.
    if fs::read_to_string(lib.join("key.txt")).is_ok_and(|found| found == key) {
        return Ok(lib);
    }
    if prefix.exists() {
        fs::remove_dir_all(&prefix)
            .with_context(|| format!("cannot remove {}", prefix.display()))?;
    }
    download(&prefix)?;
    let found = output(Command::new("sha256sum").current_dir(&lib).arg("librocksdb.so"))?;
    ensure!(found.starts_with(checksum), "the library has the wrong checksum: {}", found.trim());
    fs::write(lib.join("key.txt"), key).context("cannot write key.txt")?;
    Ok(lib)
}

fn download(tool: &mut Command, prefix: &Path, packages: &[&str], limit: Duration) -> Result<()> {
    // With `--quiet`, micromamba does not say why it fails.
    tool.args(["create", "--yes", "--override-channels", "--channel", "conda-forge"]);
    let ended = process::run(tool.arg("--prefix").arg(prefix).args(packages), limit)?;
    let status = ended
        .status
        .with_context(|| format!("the download timed out after {}", format_duration(limit)))?;
    ensure!(status.success(), "the download failed ({status}): {}", ended.stderr.trim());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_package_has_the_locked_version() {
        let lock = fs::read_to_string(crate::cargo::root().join("Cargo.lock")).unwrap();
        assert_eq!(archive::locked_version(&lock, "librocksdb-sys"), Some(VERSION));
        let (_, rocksdb) = VERSION.split_once('+').unwrap();
        assert!(PACKAGES[0].starts_with(&format!("rocksdb={rocksdb}=")));
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs sha256sum")]
    fn a_library_with_the_wrong_checksum_is_replaced_and_the_right_one_is_kept() {
        const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let cache = tempfile::tempdir().unwrap();
        let install_as = |content: &str| {
            install(cache.path(), ABC, |prefix| {
                assert!(!prefix.exists());
                fs::create_dir_all(prefix.join("lib"))?;
                Ok(fs::write(prefix.join("lib/librocksdb.so"), content)?)
            })
        };
        assert!(install_as("ab").unwrap_err().to_string().contains("wrong checksum"));
        let lib = install_as("abc").unwrap();
        assert_eq!(install_as("another").unwrap(), lib);
        assert_eq!(fs::read_to_string(lib.join("librocksdb.so")).unwrap(), "abc");
    }

    #[test]
    fn a_download_that_fails_or_hangs_is_an_error() {
        for (script, limit, reason) in [
            ("echo no network >&2; exit 1", LIMIT, "no network"),
            ("exec sleep 600", Duration::ZERO, "timed out"),
        ] {
            let result =
                download(Command::new("sh").args(["-c", script]), Path::new("unused"), &[], limit);
            assert!(result.unwrap_err().to_string().contains(reason), "{script}");
        }
    }
}
