//! Rejects a RocksDB archive whose version differs from the one in `Cargo.lock`: its functions would be
//! called with the wrong declarations. `cargo xtask setup` builds the archives and points cargo to them.
//! After a version change, a plain `cargo build` would still link the old archive.

use std::path::Path;
use std::{env, fs};

fn main() {
    println!("cargo::rerun-if-changed=../../Cargo.lock");
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let Some(dir) = env::var_os("ROCKSDB_LIB_DIR") else { return };
    // A library that the user supplies has no such file.
    let Ok(key) = fs::read_to_string(Path::new(&dir).join("key.txt")) else { return };
    let archive =
        key.lines().find_map(|line| line.strip_prefix("librocksdb-sys ")).unwrap_or_default();
    let lock = fs::read_to_string("../../Cargo.lock").unwrap_or_default();
    if !lock.contains(&format!("name = \"librocksdb-sys\"\nversion = \"{archive}\"\n")) {
        println!(
            "cargo::error=the prebuilt RocksDB has version {archive}, but Cargo.lock needs another; \
                  run `cargo xtask setup`"
        );
    }
}
