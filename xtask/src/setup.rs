//! Prepares this machine for builds: installs system packages, gets a RocksDB library, and writes its path to
//! `.cargo/rocksdb.toml`.
//!
//! With that file, every cargo call in the source tree uses the library, including a plain `cargo build` and
//! an editor's. Without it cargo compiles RocksDB from source, which takes much longer.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use crate::archive::{self, Key};
use crate::cargo::{self, Metadata};
use crate::target::Target;
use crate::{conda, packages};

/// The kind of build that a command needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Build {
    /// For the demo and the tests.
    Quick,
    /// For releases and measurements.
    Optimized,
}

/// The directory of a RocksDB library.
#[derive(PartialEq, Eq, Debug)]
enum Library {
    Static(PathBuf),
    Shared(PathBuf),
}

/// `cargo xtask setup [--quick]`.
pub(crate) fn command(args: &[String]) -> Result<()> {
    match args {
        [] => setup(Build::Optimized),
        [flag] if flag == "--quick" => setup(Build::Quick),
        _ => bail!("takes only --quick, got `{}`", args.join(" ")),
    }
}

/// Prepares the machine. Returns quickly if it is already prepared.
pub(crate) fn setup(build: Build) -> Result<()> {
    let metadata = Metadata::load()?;
    let Some(features) = archive::features(&metadata) else {
        println!("setup: no crate uses RocksDB, nothing to prepare");
        return Ok(());
    };
    packages::ensure()?;

    let (cache, key) = (cache_dir()?.join("rocksdb"), Key::of_workspace(&features, Target::Host)?);
    let compile = |dir: &Path, key: &Key| archive::compile(dir, key, Target::Host);
    let library = obtain(build, &cache, &key, conda::ensure, compile)?;
    let config = cargo::root().join(".cargo/rocksdb.toml");
    if cargo::write_if_different(&config, &config_text(&library)?)? {
        println!("setup: wrote .cargo/rocksdb.toml");
    }
    let (Library::Static(dir) | Library::Shared(dir)) = library;
    println!("setup: RocksDB is at {}", dir.display());
    Ok(())
}

/// Returns the directory of a static RocksDB for another machine. `.cargo/rocksdb.toml` keeps the host's library.
pub(crate) fn cross_archive(build: Build, target: Target) -> Result<PathBuf> {
    packages::ensure()?;
    let features = archive::features(&Metadata::load()?).context("no crate uses RocksDB")?;
    let optimized = Key::of_workspace(&features, target)?;
    let key = if build == Build::Quick { optimized.quick() } else { optimized };
    let dir = cache_dir()?.join("rocksdb").join(key.dir_name());
    archive::ensure(&dir, &key, |dir, key| archive::compile(dir, key, target))?;
    Ok(dir)
}

/// Returns the library that is ready soonest among those that the build accepts.
///
/// Once the optimized archive exists, every build uses it. So commands that alternate do not link again.
fn obtain(
    build: Build,
    cache: &Path,
    optimized: &Key,
    download: impl FnOnce(&Path, &Key) -> Result<PathBuf>,
    compile: impl FnOnce(&Path, &Key) -> Result<PathBuf>,
) -> Result<Library> {
    let is_quick = build == Build::Quick && !archive::exists(&cache.join(optimized.dir_name()));
    let key = if is_quick { &optimized.quick() } else { optimized };
    let dir = cache.join(key.dir_name());
    if is_quick && !archive::exists(&dir) {
        match download(cache, key) {
            Ok(dir) => return Ok(Library::Shared(dir)),
            Err(error) => println!("setup: cannot get RocksDB from conda-forge: {error:#}"),
        }
    }
    archive::ensure(&dir, key, compile)?;
    Ok(Library::Static(dir))
}

/// Latitude's directory in the user's cache.
pub(crate) fn cache_dir() -> Result<PathBuf> {
    // The XDG base directory specification requires that a relative path is ignored.
    let xdg = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    let home = || Some(PathBuf::from(env::var_os("HOME")?).join(".cache"));
    let base = xdg.or_else(home).context("neither XDG_CACHE_HOME nor HOME is set")?;
    Ok(base.join("latitude"))
}

fn config_text(library: &Library) -> Result<String> {
    let (dir, linkage) = match library {
        Library::Static(dir) => (dir, "ROCKSDB_STATIC = \"1\"\n"),
        Library::Shared(dir) => (dir, ""),
    };
    let dir = dir.to_str().context("the cache directory is not UTF-8")?;
    ensure!(
        !dir.contains(['"', '\\']),
        "the cache path {dir} contains a quote or backslash; set XDG_CACHE_HOME to another directory"
    );
    Ok(format!(
        "# Written by `cargo xtask setup`: where this machine keeps its compiled RocksDB.\n\
         [env]\n\
         ROCKSDB_LIB_DIR = \"{dir}\"\n\
         {linkage}"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::archive::tests::{compile_as, key};

    fn never(_: &Path, _: &Key) -> Result<PathBuf> {
        unreachable!()
    }

    #[test]
    fn a_quick_build_downloads_and_compiles_only_after_a_failed_download() {
        let cache = tempfile::tempdir().unwrap();
        let (cache, key) = (cache.path(), &key());
        let downloaded = obtain(Build::Quick, cache, key, |_, _| Ok("/lib".into()), never).unwrap();
        assert_eq!(downloaded, Library::Shared("/lib".into()));
        assert!(!config_text(&downloaded).unwrap().contains("ROCKSDB_STATIC"));

        let compiled =
            obtain(Build::Quick, cache, key, |_, _| bail!("offline"), compile_as("")).unwrap();
        assert_eq!(compiled, Library::Static(cache.join(key.quick().dir_name())));
        assert_eq!(obtain(Build::Quick, cache, key, never, never).unwrap(), compiled);
    }

    #[test]
    fn an_optimized_build_takes_no_quick_library_but_shares_its_own() {
        let cache = tempfile::tempdir().unwrap();
        let (cache, key) = (cache.path(), &key());
        obtain(Build::Quick, cache, key, |_, _| bail!("offline"), compile_as("")).unwrap();
        let optimized = obtain(Build::Optimized, cache, key, never, compile_as("")).unwrap();
        assert_eq!(optimized, Library::Static(cache.join(key.dir_name())));
        assert!(config_text(&optimized).unwrap().contains("ROCKSDB_STATIC"));
        assert_eq!(obtain(Build::Quick, cache, key, never, never).unwrap(), optimized);
    }

    #[test]
    fn a_path_with_a_quote_is_rejected() {
        assert!(config_text(&Library::Static("/cache".into())).unwrap().contains("\"/cache\"\n"));
        assert!(config_text(&Library::Static("/ca\"che".into())).is_err());
    }

    #[test]
    fn the_cargo_configuration_includes_the_generated_file() {
        let config = fs::read_to_string(cargo::root().join(".cargo/config.toml")).unwrap();
        assert!(config.contains("path = \"rocksdb.toml\", optional = true"), "{config}");
    }
}
