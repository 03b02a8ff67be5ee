# shellcheck shell=bash
# The shared start of the tests of an ARM release on x86-64. It adds these variables to those of ../lib.sh:
#
#   ARM       the command that runs the program under qemu, with the libraries of the release's image
#   X86       the program of the x86-64 release; PACKAGE_TEST_X86 overrides it
#
# On x86-64, qemu orders memory accesses more strictly than an ARM processor. These tests cannot find a missing barrier.
X86=$(realpath --canonicalize-missing "${PACKAGE_TEST_X86:-${1:-}/../../dist/latitude}")
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/../lib.sh"

need_debian qemu-aarch64 qemu-user
# This processor has only ARMv8.0. The default one has every extension, some of which qemu emulates slowly.
export QEMU_CPU=cortex-a72
ARM=(qemu-aarch64 -L "$RELEASE/image" "$RELEASE/latitude")

need_x86() {
    [ -x "$X86" ] || fail "$X86 is missing; run \`cargo xtask release\` without --target first, or set PACKAGE_TEST_X86"
}

# client ARGUMENT...: runs the ARM program as a client of the node at $ADDRESS.
client() {
    "${ARM[@]}" "$@" --to "$ADDRESS" --timeout 60s
}
