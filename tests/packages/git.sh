#!/usr/bin/env bash
# Builds the program and a user of the SDK from a git URL, outside the checkout and without its compiler flags.
#
# This compiles the whole database again. CARGO_TARGET_DIR keeps the dependencies for the next run, and
# ROCKSDB_LIB_DIR names an optimized RocksDB. Both must be absolute paths.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$SCRATCH/target}
if grep -qs '^quick ' "${ROCKSDB_LIB_DIR:-}/key.txt"; then
    unset ROCKSDB_LIB_DIR ROCKSDB_STATIC
elif [ -f "${ROCKSDB_LIB_DIR:-}/librocksdb.a" ]; then
    export ROCKSDB_STATIC=1
fi

# The path is fixed, because cargo keeps a clone for every URL.
repository=$TOOLS/latitude.git
url=file://$repository
git init --quiet --bare --initial-branch main "$repository"
git -C "$ROOT" push --quiet --force "$repository" HEAD:refs/heads/main

step "cargo install"
# Cargo does not look for changes in its own clone, so it would link our crates from a build of any other commit.
cargo clean --release --workspace --manifest-path "$ROOT/Cargo.toml"
cargo install --locked --git "$url" --root installed latitude-server 2>&1 | tee install.out
grep -q 'Compiling.* latitude-node ' install.out || fail "cargo reused an earlier build"
latitude=installed/bin/latitude

step "version, playground --help"
"$latitude" version | tee version.out
expect "$("$RELEASE/latitude" --version)" head -n 1 version.out
"$latitude" playground --help > /dev/null || fail "the installed program has no playground"

step "the SDK as a git dependency"
mkdir -p project/src project/server/src
cat > project/Cargo.toml << END
[package]
name = "sdk-user"
edition = "2024"

[dependencies]
latitude-client = { git = "$url" }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }

[workspace]
members = ["server"]
END
cat > project/src/main.rs << 'END'
#[tokio::main]
async fn main() -> latitude_client::Result<()> {
    let address = std::env::args().nth(1).expect("the address of a node");
    let client = latitude_client::Client::builder().seeds([address]).build();
    let keys = client.keyspace("default");
    keys.put("sdk", "from git").await?;
    let value = keys.get("sdk").await?.value.expect("the key exists");
    println!("{}", value.bytes.escape_ascii());
    Ok(())
}
END
# This member is never built. With it and the lock file, the dependencies have the same features and versions as in
# the installation, so cargo reuses them.
cat > project/server/Cargo.toml << END
[package]
name = "server"
edition = "2024"

[dependencies]
latitude-server = { git = "$url" }
END
touch project/server/src/lib.rs
git -C "$repository" show main:Cargo.lock > project/Cargo.lock
cargo build --release --manifest-path project/Cargo.toml --workspace --bin sdk-user

step "the SDK puts and gets on the installed program"
start_node "$latitude"
put_and_get "$latitude"
expect "from git" "$CARGO_TARGET_DIR/release/sdk-user" "$ADDRESS"
stop node
