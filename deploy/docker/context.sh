#!/usr/bin/env bash
# Assembles the build context of the container image: the program, its libraries and their licences, CA certificates,
# a user, its directories and the Dockerfile. Run it on the Debian or Ubuntu system that built the program. The file
# THIRD-PARTY must be next to the program.
set -euo pipefail
shopt -s inherit_errexit
umask 022
# shellcheck source=deploy/cross/apt.sh
source "$(dirname "$0")/../cross/apt.sh"

fail() {
    echo "error: $*" >&2
    exit 1
}

# package_of FILE: prints the package that installed the file. dpkg may know it with or without the prefix /usr.
package_of() {
    local file
    file=$(realpath "$1")
    { dpkg-query --search "$file" || dpkg-query --search "${file#/usr}"; } 2> /dev/null |
        sed -n '/^diversion /!s/: .*//p'
}

# Copies the libraries that the program loads on this system, and their licences. Prints their source packages.
copy_installed_libraries() {
    local libraries library package
    libraries=$(ldd "$program") || fail "$program is not a program for this system"
    [[ $libraries != *'not found'* ]] || fail "$program needs a library that is not installed: $libraries"
    while read -r library; do
        copy_library "$library"
        package=$(package_of "$library") || fail "$library belongs to no package, so its licence is unknown"
        copy_licence "/usr/share/doc/${package%:*}"
        dpkg-query --show --showformat "$source_format" "$package"
    done < <(grep -o '/[^ ]*' <<< "$libraries")
}

# Does the same for an ARM program on x86-64, with the libraries that `cargo xtask release` allows. They come from
# Debian's packages for ARM, because the copies of the cross compiler get no security updates.
copy_arm_libraries() (
    downloads=$(mktemp -d)
    trap 'rm -rf "$downloads"' EXIT
    cd "$downloads"
    download {libc6,libgcc-s1}:arm64 >&2
    # This package has the licence of libgcc.
    download "$(dependency libgcc-s1_*.deb 'gcc-[0-9]+-base'):arm64" >&2
    unpack files
    for library in "${loader##*/}" libc.so.6 libm.so.6 libgcc_s.so.1; do
        copy_library "$(find files -type f -name "$library")"
    done
    for package in libc6 libgcc-s1; do
        copy_licence "files/usr/share/doc/$package"
        dpkg-deb --show --showformat "$source_format" "$package"_*.deb
    done
)

copy_library() {
    if [ "${1##*/}" = "${loader##*/}" ]; then
        install -m 755 "$1" "$out$loader"
    else
        install -m 644 "$1" "$out/usr/lib/"
    fi
}

copy_licence() {
    install -D -m 644 "$1/copyright" "$out/usr/share/doc/${1##*/}/copyright"
}

[ $# = 2 ] || fail "usage: $0 PROGRAM OUT_DIR"
program=$1 out=$(realpath --canonicalize-missing "$2") here=$(dirname "$0")
[ -f "$program" ] || fail "$program is not a file"
[ ! -e "$out" ] || [ -z "$(ls -A "$out")" ] || fail "$out is not empty; remove it first"
command -v dpkg-query > /dev/null || fail "dpkg-query is missing; it finds the licences of the libraries"
loader=$(LC_ALL=C readelf --program-headers "$program" | sed -n 's/.*program interpreter: \(.*\)]$/\1/p')
[ -n "$loader" ] || fail "$program is not a dynamically linked program"
# The system's own bundle may include private authorities of this machine.
authorities=(/usr/share/ca-certificates/mozilla/*.crt)
[ -f "${authorities[0]}" ] || fail "the package ca-certificates is missing; buckets and webhooks need it"

mkdir -p "$out"/{etc/ssl/certs,lib,lib64,usr/lib,usr/share/common-licenses,var/lib/latitude}
install -m 644 "$here/Dockerfile" "$out/Dockerfile"
install -D -m 755 "$program" "$out/usr/bin/latitude"
install -D -m 644 "$here/../../LICENSE" "$out/usr/share/doc/latitude/LICENSE"
install -m 644 "$(dirname "$program")/THIRD-PARTY" "$out/usr/share/doc/latitude"

echo 'latitude:x:65532:65532:Latitude:/var/lib/latitude:/sbin/nologin' > "$out/etc/passwd"
echo 'latitude:x:65532:' > "$out/etc/group"
# Since version 2.34, glibc has both sources built in, so the image needs no libnss files.
echo 'hosts: files dns' > "$out/etc/nsswitch.conf"

install -d -m 1777 "$out/tmp"
awk 1 "${authorities[@]}" > "$out/etc/ssl/certs/ca-certificates.crt"
install -D -m 644 /usr/share/doc/ca-certificates/copyright "$out/usr/share/doc/ca-certificates/copyright"

# shellcheck disable=SC2016 # dpkg expands the fields.
source_format='  ${source:Package}=${source:Version}\n'
if [[ $loader == *aarch64* && $(uname -m) != aarch64 ]]; then
    sources=$(copy_arm_libraries)
else
    sources=$(copy_installed_libraries)
fi

# The copyright files refer to these texts.
install -m 644 /usr/share/common-licenses/* "$out/usr/share/common-licenses/"
{
    echo "The libraries in /usr/lib and ${loader%/*} are unmodified files from these source packages of"
    sed -n 's/^PRETTY_NAME="\(.*\)"$/\1:/p' /etc/os-release
    echo
    sort -u <<< "$sources"
    echo
    echo "Their licences, which include the GNU LGPL, are in /usr/share/doc/*/copyright. If you distribute this image,"
    echo "you must also offer those sources. \`apt-get source NAME=VERSION\` downloads them."
} > "$out/usr/share/doc/latitude/LIBRARIES"
