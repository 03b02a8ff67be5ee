#!/usr/bin/env bash
# debian-rust.sh DIR: unpacks Debian 12's newest Rust with its standard library for ARM, and writes DIR/rustc.
set -euo pipefail
# shellcheck source=deploy/cross/apt.sh
source "$(dirname "$0")/apt.sh"

cd "$1"
rm -rf apt usr
mkdir apt
cd apt
download rustc-web libstd-rust-web-dev:{amd64,arm64} libz3-4
runtime=$(dependency libstd-rust-web-dev_*_amd64.deb 'libstd-rust-web-[0-9.]+')
download "$runtime"
download "$(dependency "$runtime"_*.deb 'libllvm[0-9]+')"
unpack ..
cd ..
rm -rf apt

cat > rustc.partial << 'END'
#!/bin/sh
LD_LIBRARY_PATH=${0%/*}/usr/lib/x86_64-linux-gnu${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH} exec "${0%/*}/usr/bin/rustc" "$@"
END
chmod +x rustc.partial
./rustc.partial --version
mv rustc.partial rustc
