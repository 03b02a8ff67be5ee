#!/usr/bin/env bash
# Checks that each package is labelled for ARM and has the program, and runs the file system of the image.
# shellcheck source=tests/packages/arm/lib.sh
source "$(dirname "$0")/lib.sh"

# shellcheck source=tests/packages/containers.sh
source "$ROOT/tests/packages/containers.sh"

step "SHA256SUMS"
(cd "$RELEASE" && sha256sum --check --strict --quiet SHA256SUMS) || fail "a checksum does not match"

step "the archive"
mkdir archive
tar --extract --strip-components 1 --directory archive --file "$RELEASE"/latitude-*-aarch64-linux.tar.gz
check_archive archive

step "the Debian package"
expect arm64 dpkg-deb --field "$RELEASE"/latitude_*_arm64.deb Architecture
dpkg-deb --extract "$RELEASE"/latitude_*_arm64.deb deb
cmp deb/usr/bin/latitude "$RELEASE/latitude" || fail "the Debian package has another program"

step "pip accepts the wheel only for ARM"
create_venv
refused 'not a supported wheel' venv/bin/pip install --no-index "$RELEASE"/*.whl
venv/bin/pip install --quiet --no-index --no-deps --platform manylinux_2_34_aarch64 --target wheel "$RELEASE"/*.whl
cmp wheel/bin/latitude "$RELEASE/latitude" || fail "the wheel has another program"

BUILD_PLATFORM=linux/arm64 build_image
# The kernel, unlike qemu, needs a loader that is executable.
[ -x rootfs/lib/ld-linux-aarch64.so.1 ] || fail "the image has no loader"
smoke_test qemu-aarch64 -L "$SCRATCH/rootfs" rootfs/usr/bin/latitude
