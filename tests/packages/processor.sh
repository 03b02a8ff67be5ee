#!/usr/bin/env bash
# Runs the program on an emulated Nehalem, a processor from 2008 without AVX or carry-less multiplication.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"

if [ "$(uname -m)" != x86_64 ]; then
    step "skipped: this is not an x86-64 release"
    exit
fi
need_debian qemu-x86_64 qemu-user
latitude=(qemu-x86_64 -cpu Nehalem "$RELEASE/latitude")

step "version"
expect "$("$RELEASE/latitude" version)" "${latitude[@]}" version
smoke_test "${latitude[@]}"

step "a restart reads the store"
start_node "${latitude[@]}"
get_greeting "${latitude[@]}"
stop node
