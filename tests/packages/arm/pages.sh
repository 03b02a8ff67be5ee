#!/usr/bin/env bash
# Runs a node with each page size of ARM Linux. jemalloc aborts if pages are larger than its build assumed.
# shellcheck source=tests/packages/arm/lib.sh
source "$(dirname "$0")/lib.sh"

for kib in 64 16 4; do
    step "pages of $kib KiB"
    export QEMU_PAGESIZE=$((kib * 1024))
    QEMU_SET_ENV=LD_SHOW_AUXV=1 "${ARM[@]}" --version > loader.out
    grep -qx "AT_PAGESZ: *$QEMU_PAGESIZE" loader.out || fail "this qemu does not emulate the page size; Debian 12's does"
    start_node "${ARM[@]}"
    client put "$kib" written > /dev/null
    expect written client get 64
    stop node
done
