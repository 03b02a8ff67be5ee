# shellcheck shell=bash
# The shared start of the packaging scripts. `cargo xtask release` runs each as:
#
#   VERSION=0.7.0 GLIBC=2.34 ARCH=x86_64 MANUAL=DIR SCRIPT PROGRAM OUT_DIR
#
# The script puts its files into $STAGE, and writes one package into $OUT.
set -euo pipefail
umask 022

: "${VERSION:?}" "${GLIBC:?}" "${ARCH:?}"
# shellcheck disable=SC2034 # The scripts use these variables.
{
    ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
    PROGRAM=$(realpath "$1")
    OUT=$(realpath "$2")
    SUMMARY="A geo-replicated key-value database with a consistency level for each request"
    STAGE=$(mktemp -d)
}
trap 'rm -rf "$STAGE"' EXIT
chmod 755 "$STAGE"
cd "$STAGE"

# completions SHELL FILE: writes the completion script of a shell.
completions() {
    local emulator=()
    [ "$ARCH" = "$(uname -m)" ] || emulator=("qemu-$ARCH" -L "/usr/$ARCH-linux-gnu")
    mkdir -p "$(dirname "$2")"
    "${emulator[@]}" "$PROGRAM" completions "$1" > "$2"
}
