# shellcheck shell=bash
# The shared start of the packaging scripts. `cargo xtask release` runs each as:
#
#   VERSION=0.4.0 GLIBC=2.34 SCRIPT PROGRAM OUT_DIR
#
# The script puts its files into $STAGE, and writes one package into $OUT.
set -euo pipefail
umask 022

: "${VERSION:?}" "${GLIBC:?}"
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
    mkdir -p "$(dirname "$2")"
    "$PROGRAM" completions "$1" > "$2"
}
