//! Checks the RocksDB library of this build, and lets programs find it if it is shared.
//! `latitude-server` runs this script too.

use std::path::Path;
use std::{env, fs};

fn main() {
    println!("cargo::rerun-if-changed=../../Cargo.lock");
    let Some(dir) = variable("ROCKSDB_LIB_DIR") else { return require_full_sync() };
    if !Path::new(&dir).is_dir() {
        // Cargo would keep the result of a successful run, even after the library has returned.
        println!("cargo::error=RocksDB is missing from {dir}; run `cargo xtask setup --quick`");
    }
    // `cargo xtask setup` writes this file. A library that the user supplies has none.
    let Ok(key) = fs::read_to_string(Path::new(&dir).join("key.txt")) else { return };
    let field = |name: &str| key.lines().find_map(|line| line.strip_prefix(name));
    require_locked_version(field("librocksdb-sys ").unwrap_or_default());
    if variable("ROCKSDB_STATIC").is_none() {
        // `-Wl` would split the path at a comma.
        println!("cargo::rustc-link-arg=-Xlinker\ncargo::rustc-link-arg=-rpath={dir}");
    }
    if field("quick ").is_some() && env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!(
            "cargo::warning=this build links the RocksDB of the quick build; \
             run `cargo xtask setup` before you measure or deploy it"
        );
    }
}

/// The functions of another version would be called with the wrong declarations. After a version change, a plain
/// `cargo build` would still link the old library.
fn require_locked_version(version: &str) {
    let lock = fs::read_to_string("../../Cargo.lock").unwrap_or_default();
    if !lock.contains(&format!("name = \"librocksdb-sys\"\nversion = \"{version}\"\n")) {
        println!(
            "cargo::error=the prebuilt RocksDB has version {version}, but Cargo.lock needs another; \
             run `cargo xtask setup`"
        );
    }
}

/// `.cargo/config.toml` sets the macro, but `cargo install --git` does not read that file.
fn require_full_sync() {
    let target = env::var("TARGET").unwrap_or_default().replace('-', "_");
    let has_macro =
        |name: &str| variable(name).is_some_and(|flags| flags.contains("-DHAVE_FULLFSYNC"));
    if target.ends_with("darwin")
        && !has_macro("CXXFLAGS")
        && !has_macro(&format!("CXXFLAGS_{target}"))
    {
        println!(
            "cargo::error=without F_FULLFSYNC, a power failure on macOS loses acknowledged writes; \
             set CXXFLAGS=-DHAVE_FULLFSYNC and build again"
        );
    }
}

fn variable(name: &str) -> Option<String> {
    println!("cargo::rerun-if-env-changed={name}");
    env::var(name).ok()
}
