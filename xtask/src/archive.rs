//! RocksDB, compiled once per machine into a static archive. All source trees and profiles link it.
//!
//! ```text
//!   ~/.cache/latitude/rocksdb/<version>-<hash of key.txt>/
//!     key.txt        the source version, compiler and flags of the archive
//!     librocksdb.a   complete, if it exists
//!     units.log      the compiler's output; `files.log` has that of a retry file by file
//!     lock           held during the compilation
//!     build-<pid>/   the build directory; removed after a success
//! ```
//!
//! Two concurrent setups would each compile for minutes and slow each other down, so the second one waits for
//! the lock. The kernel releases the lock when its holder dies, so the lock is never stale. The archive is
//! renamed into place at the end, so a reader without the lock never sees a partial archive.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::{env, fmt, process};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::cargo::{self, Metadata, cargo, output};
use crate::programs::cores;
use crate::progress::Progress;
use crate::setup::Build;
use crate::target::Target;
use crate::unity;

const NAME: &str = "librocksdb.a";
/// The section of the cargo configuration that applies to every target.
const ALL_TARGETS: &str = "'cfg(all())'";
/// The number of translation units for RocksDB. Each unit parses the headers again, so there are only enough
/// to use all cores of a workstation.
const UNITS: usize = 24;
/// The units of the quick archive. The compiler needs 2 GB of memory for each.
const QUICK_UNITS: usize = 4;

/// The features of RocksDB that our crates request; `None` if no crate uses it.
pub(crate) fn features(metadata: &Metadata) -> Option<BTreeSet<String>> {
    let mut uses = metadata
        .packages()
        .flat_map(|(_, dependencies)| dependencies)
        .filter(|to| to.name == "rocksdb")
        .peekable();
    uses.peek()?;
    Some(uses.flat_map(|to| to.features).map(str::to_owned).collect())
}

/// The inputs that determine the content of the archive. The versions of lz4 and zstd are not included:
/// RocksDB uses only their stable functions, and they are linked from their own crates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Key {
    /// The version of the package `librocksdb-sys`, which contains the source.
    pub(crate) version: String,
    /// The compiler's name and version.
    compiler: String,
    /// The target triple.
    pub(crate) target: String,
    /// The features of the package `rocksdb`.
    features: BTreeSet<String>,
    /// The flags for rustc. Those that select a processor also apply to the C++ compiler.
    rustflags: Vec<String>,
    /// The user's flags for the C++ compiler; usually empty.
    cxxflags: String,
    build: Build,
}

impl Key {
    /// The key of the optimized archive for the current source tree on this machine.
    pub(crate) fn of_workspace(features: &BTreeSet<String>, target: Target) -> Result<Self> {
        let read = |path| {
            fs::read_to_string(cargo::root().join(path))
                .with_context(|| format!("cannot read {path}"))
        };
        let (triple, config) = (target.triple()?, read(".cargo/config.toml")?);
        Ok(Self {
            version: locked_version(&read("Cargo.lock")?, "librocksdb-sys")
                .context("librocksdb-sys is not in Cargo.lock")?
                .to_owned(),
            compiler: Compiler::find(target)?.name,
            rustflags: [rustflags(&config, &triple), rustflags(&config, ALL_TARGETS)].concat(),
            target: triple,
            features: features.clone(),
            cxxflags: env::var("CXXFLAGS").unwrap_or_default(),
            build: Build::Optimized,
        })
    }

    /// The key of the quick archive from the same source.
    pub(crate) fn quick(&self) -> Self {
        Self { build: Build::Quick, ..self.clone() }
    }

    /// The name of the archive's directory.
    pub(crate) fn dir_name(&self) -> String {
        format!("{}-{:016x}", self.version, fnv1a(self.to_string().as_bytes()))
    }
}

/// The content of `key.txt`. A change to this format changes the directory of every archive.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let features: Vec<_> = self.features.iter().map(String::as_str).collect();
        writeln!(f, "librocksdb-sys {}", self.version)?;
        writeln!(f, "compiler {}", self.compiler)?;
        writeln!(f, "target {}", self.target)?;
        writeln!(f, "features {}", features.join(" "))?;
        writeln!(f, "rustflags {}", self.rustflags.join(" "))?;
        if !self.cxxflags.is_empty() {
            writeln!(f, "cxxflags {}", self.cxxflags)?;
        }
        if self.build == Build::Quick {
            writeln!(f, "quick -O1")?;
        }
        Ok(())
    }
}

/// The C++ compiler that build scripts use.
pub(crate) struct Compiler {
    /// The first line of its version output.
    name: String,
}

impl Compiler {
    /// Finds the compiler for a target.
    pub(crate) fn find(target: Target) -> Result<Self> {
        let text = output(target.cxx().arg("--version"))?;
        let name = text.lines().next().context("the C++ compiler printed no version")?;
        Ok(Self { name: name.to_owned() })
    }
}

/// The version of a package in a lock file.
pub(crate) fn locked_version<'a>(lock: &'a str, package: &str) -> Option<&'a str> {
    let name = format!("name = \"{package}\"");
    let mut lines = lock.lines().skip_while(|line| *line != name);
    lines.nth(1)?.strip_prefix("version = \"")?.strip_suffix('"')
}

/// The flags that a cargo configuration gives to rustc for a target: the strings of the array `rustflags` in
/// the target's section. Comments must be on lines of their own.
fn rustflags(config: &str, target: &str) -> Vec<String> {
    let section = config
        .lines()
        .map(str::trim)
        .skip_while(|line| *line != format!("[target.{target}]"))
        .skip(1)
        .take_while(|line| !line.starts_with('['));
    let text: String = section.filter(|line| !line.starts_with('#')).collect();
    let array = text.split_once("rustflags").and_then(|(_, rest)| rest.split_once(']'));
    let strings = array.map_or("", |(array, _)| array).split('"').skip(1).step_by(2);
    strings.map(str::to_owned).collect()
}

/// A hash that is the same for all compilers and machines. The standard library does not guarantee that for its own.
///
/// Source: Fowler, Noll, Vo: FNV-1a, 64 bits.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Whether `dir` contains a complete archive.
pub(crate) fn exists(dir: &Path) -> bool {
    dir.join(NAME).exists()
}

/// Ensures that `dir` contains the archive for `key`. If it is missing, calls `compile` with a build
/// directory. `compile` creates the archive there and returns its path.
pub(crate) fn ensure(
    dir: &Path,
    key: &Key,
    compile: impl FnOnce(&Path, &Key) -> Result<PathBuf>,
) -> Result<()> {
    let archive = dir.join(NAME);
    if archive.exists() {
        return Ok(());
    }
    let _lock = lock(dir)?;
    if archive.exists() {
        return Ok(());
    }
    remove_builds(dir)?;
    fs::write(dir.join("key.txt"), key.to_string())?;
    // One directory per process, because the cargo of a killed setup may still be writing to the last one.
    let built = compile(&dir.join(format!("build-{}", process::id())), key)?;
    // Sync the content before the rename: after a crash the name must not exist without the content.
    File::open(&built)?.sync_all()?;
    fs::rename(&built, &archive).with_context(|| format!("cannot move {}", built.display()))?;
    remove_builds(dir)
}

/// Creates the directory of a library, and waits until no other setup works in it.
pub(crate) fn lock(dir: &Path) -> Result<File> {
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let path = dir.join("lock");
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => return Ok(file),
        Err(TryLockError::WouldBlock) => {}
        Err(TryLockError::Error(error)) => return Err(error).context("cannot lock the archive"),
    }
    println!("setup: another setup is preparing {}, waiting for it", dir.display());
    file.lock().context("cannot lock the archive")?;
    Ok(file)
}

fn remove_builds(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            fs::remove_dir_all(&path)
                .with_context(|| format!("cannot remove {}", path.display()))?;
        }
    }
    Ok(())
}

/// Compiles RocksDB as the workspace would, but in its own directory. Returns the archive.
pub(crate) fn compile(dir: &Path, key: &Key, target: Target) -> Result<PathBuf> {
    let (kind, units, minutes) = match key.build {
        Build::Quick => ("quick", QUICK_UNITS, "3 to 5"),
        Build::Optimized => ("optimized", UNITS, "8 to 15"),
    };
    println!(
        "setup: the {kind} RocksDB is compiled once per machine, in {minutes} minutes on two cores"
    );
    // The logs are outside `dir`, so that they outlive it.
    let attempt = |name: &str, units_max| {
        let log = dir.with_file_name(format!("{name}.log"));
        compile_in(&dir.join(name), &log, key, target, units_max)
    };
    attempt("units", units).or_else(|error| {
        println!(
            "setup: {error:#}\nsetup: retrying file by file, which takes about fifteen minutes"
        );
        attempt("files", usize::MAX)
    })
}

fn compile_in(
    dir: &Path,
    log: &Path,
    key: &Key,
    target: Target,
    units_max: usize,
) -> Result<PathBuf> {
    let package = unity::write(dir, &key.features, units_max)?;
    let target_dir = dir.join("target");
    let mut build = cargo(&["build", "--release", "-p", "librocksdb-sys", "--manifest-path"]);
    build.arg(package.manifest);
    build.args(["--message-format", "json-render-diagnostics", "--target-dir"]).arg(&target_dir);
    // Compile RocksDB even if an older `.cargo/rocksdb.toml` points to an archive.
    build.env("ROCKSDB_COMPILE", "1");
    // Use only the flags in the key, regardless of the environment and the user's cargo configuration.
    build.env("CARGO_ENCODED_RUSTFLAGS", key.rustflags.join("\x1f"));
    target.configure(&mut build)?;
    build.env("CARGO_BUILD_BUILD_DIR", &target_dir);
    if key.build == Build::Quick {
        build.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1");
        if units_max == QUICK_UNITS {
            let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
            build.arg("--jobs").arg(quick_jobs(&meminfo).min(cores()).to_string());
        }
    }

    let messages = dir.join("messages.json");
    build.stdout(File::create(&messages)?);
    let count_done = || objects(&target.dir(&target_dir).join("release/build"));
    Progress::stdout("setup: compiling RocksDB", package.units).run(&mut build, log, count_done)?;
    let out_dir = out_dir(&fs::read_to_string(messages)?);
    Ok(out_dir.context("cargo did not report the directory of RocksDB's archive")?.join(NAME))
}

/// How many quick units the available memory can compile at once. Two on a system without `/proc/meminfo`.
fn quick_jobs(meminfo: &str) -> usize {
    const UNIT_KIB: usize = 2 << 20;
    let kib =
        meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.strip_suffix("kB"));
    kib.and_then(|kib| kib.trim().parse::<usize>().ok()).map_or(2, |kib| (kib / UNIT_KIB).max(1))
}

/// The number of objects that the build script of `librocksdb-sys` has created.
fn objects(build: &Path) -> usize {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    entries(&build.join("librocksdb-sys"))
        .flat_map(|entry| entries(&entry.path().join("out")))
        .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "o"))
        .count()
}

/// The output directory of the build script of `librocksdb-sys`, from cargo's messages (one JSON object per line).
fn out_dir(messages: &str) -> Option<PathBuf> {
    messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()).find_map(
        |message| {
            let is =
                |name: &str, part: &str| message[name].as_str().is_some_and(|v| v.contains(part));
            let found = is("reason", "build-script-executed") && is("package_id", "librocksdb-sys");
            found.then(|| message["out_dir"].as_str().map(PathBuf::from))?
        },
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use anyhow::bail;

    use super::*;

    pub(crate) fn key() -> Key {
        Key {
            version: "0.19.0+11.8.1".into(),
            compiler: "c++ 12.2.0".into(),
            target: "x86_64-unknown-linux-gnu".into(),
            features: ["lz4".into(), "zstd".into()].into(),
            rustflags: vec!["-C".into(), "target-cpu=x86-64-v3".into()],
            cxxflags: String::new(),
            build: Build::Optimized,
        }
    }

    /// A compiler that creates an archive with this content.
    pub(crate) fn compile_as(content: &str) -> impl FnOnce(&Path, &Key) -> Result<PathBuf> {
        move |dir, _| {
            fs::create_dir_all(dir)?;
            let built = dir.join("made");
            fs::write(&built, content)?;
            Ok(built)
        }
    }

    fn names(dir: &Path) -> BTreeSet<String> {
        let entries = fs::read_dir(dir).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn the_archive_is_compiled_once_and_its_build_directory_removed() {
        let cache = tempfile::tempdir().unwrap();
        let dir = cache.path().join("of-this-key");
        ensure(&dir, &key(), compile_as("first")).unwrap();
        ensure(&dir, &key(), compile_as("second")).unwrap();
        assert_eq!(fs::read_to_string(dir.join(NAME)).unwrap(), "first");
        assert_eq!(fs::read_to_string(dir.join("key.txt")).unwrap(), key().to_string());
        let expected = ["key.txt", NAME, "lock"].map(str::to_owned);
        assert_eq!(names(&dir), expected.into());
    }

    #[test]
    fn a_failed_compilation_leaves_no_archive_and_the_next_one_starts_clean() {
        let cache = tempfile::tempdir().unwrap();
        let dir = cache.path();
        let result = ensure(dir, &key(), |build, key| {
            compile_as("half")(build, key)?;
            bail!("out of memory")
        });
        assert_eq!(result.unwrap_err().to_string(), "out of memory");
        assert!(!dir.join(NAME).exists());
        ensure(dir, &key(), |build, key| {
            assert!(!build.exists(), "the failed build must be removed");
            compile_as("whole")(build, key)
        })
        .unwrap();
        assert_eq!(fs::read_to_string(dir.join(NAME)).unwrap(), "whole");
    }

    #[test]
    fn each_field_of_the_key_changes_the_directory() {
        let changes: [fn(&mut Key); 7] = [
            |key| key.build = Build::Quick,
            |key| key.version = "0.20.0".into(),
            |key| key.compiler = "c++ 13.0.0".into(),
            |key| key.target = "aarch64-unknown-linux-gnu".into(),
            |key| key.features = ["lz4".into()].into(),
            |key| key.rustflags.clear(),
            |key| key.cxxflags = "-g".into(),
        ];
        let mut dirs = BTreeSet::from([key().dir_name()]);
        for change in changes {
            let mut key = key();
            change(&mut key);
            assert!(dirs.insert(key.dir_name()), "{key}");
        }
    }

    #[test]
    fn memory_limits_the_quick_units_that_compile_at_once() {
        let with_gib = |gib: usize| quick_jobs(&format!("MemAvailable:  {} kB\n", gib << 20));
        assert_eq!([with_gib(1), with_gib(3), with_gib(8), quick_jobs("")], [1, 1, 4, 2]);
    }

    #[test]
    fn the_hash_matches_the_published_test_vectors() {
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn the_flags_of_this_workspace_are_found() {
        let config = fs::read_to_string(cargo::root().join(".cargo/config.toml")).unwrap();
        let flags = rustflags(&config, ALL_TARGETS);
        assert_eq!(flags, ["--cfg", "tokio_unstable"]);
    }

    #[test]
    fn flags_of_other_targets_and_in_comments_are_ignored() {
        let config = "\
            [target.one]\nlinker = \"ld\"\nrustflags = [\n  # \"-no\"\n  \"-a\", \"b c\",\n]\n\
            [target.two]\nrustflags = [\"-d\"]\n[alias]\nrustflags = [\"-e\"]\n";
        assert_eq!(rustflags(config, "one"), ["-a", "b c"]);
        assert_eq!(rustflags(config, "two"), ["-d"]);
        assert!(rustflags(config, "three").is_empty());
    }

    #[test]
    fn the_locked_version_is_found_by_the_exact_package_name() {
        let lock = "[[package]]\nname = \"rocksdb-sys\"\nversion = \"1.0.0\"\n\n\
                    [[package]]\nname = \"rocksdb\"\nversion = \"2.0.0\"\nsource = \"x\"\n";
        assert_eq!(locked_version(lock, "rocksdb"), Some("2.0.0"));
        assert_eq!(locked_version(lock, "librocksdb"), None);
    }

    #[test]
    fn features_are_collected_from_all_crates_and_none_means_unused() {
        let json = |dependency: &str| {
            format!(
                r#"{{"packages": [
                    {{"name": "a", "dependencies": [{{"name": "{dependency}",
                        "uses_default_features": false, "features": ["zstd", "lz4"]}}]}},
                    {{"name": "b", "dependencies": [{{"name": "{dependency}",
                        "uses_default_features": false, "features": ["lz4", "snappy"]}}]}}
                ]}}"#
            )
        };
        let of = |dependency| features(&Metadata::parse(&json(dependency)).unwrap());
        assert_eq!(of("rocksdb").unwrap(), ["lz4", "snappy", "zstd"].map(str::to_owned).into());
        assert_eq!(of("sled"), None);
    }

    #[test]
    fn the_output_directory_of_rocksdb_is_found_in_cargo_messages() {
        let messages = r#"{"reason":"build-script-executed","package_id":"x#zstd-sys@2","out_dir":"/z"}
{"reason":"compiler-artifact","package_id":"x#librocksdb-sys@0.19.0"}
not json
{"reason":"build-script-executed","package_id":"x#librocksdb-sys@0.19.0","out_dir":"/r"}"#;
        assert_eq!(out_dir(messages), Some("/r".into()));
        assert_eq!(out_dir("{}"), None);
    }
}
