#!/usr/bin/env bash
# Verifies the checksums, unpacks the archive and runs its program.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"

step "SHA256SUMS matches the program, its notices and the three packages"
(cd "$RELEASE" && sha256sum --check --strict --quiet SHA256SUMS) || fail "a checksum does not match"
expect 5 grep --count '' "$RELEASE/SHA256SUMS"
expect 5 grep --count --extended-regexp '  (latitude|THIRD-PARTY|latitude.*\.(tar\.gz|deb|whl))$' "$RELEASE/SHA256SUMS"

step "unpack"
tar --extract --file "$RELEASE"/latitude-*.tar.gz
dirs=(latitude-*)
dir=${dirs[0]}
check_archive "$dir"

smoke_test "$dir/latitude"

step "the program has the version of the archive"
expect "latitude $(cut -d - -f 2 <<< "$dir")" "$dir/latitude" --version
