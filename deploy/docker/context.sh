#!/usr/bin/env bash
# Assembles the build context of the container image: the program, its libraries and their licences, CA certificates,
# a user, its directories and the Dockerfile. Run it on the Debian or Ubuntu system that built the program. The file
# THIRD-PARTY must be next to the program.
set -euo pipefail
umask 022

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

[ $# = 2 ] || fail "usage: $0 PROGRAM OUT_DIR"
program=$1 out=$2 here=$(dirname "$0")
[ -f "$program" ] || fail "$program is not a file"
[ ! -e "$out" ] || [ -z "$(ls -A "$out")" ] || fail "$out is not empty; remove it first"
command -v dpkg-query > /dev/null || fail "dpkg-query is missing; it finds the licences of the libraries"
libraries=$(ldd "$program") || fail "$program is not a dynamically linked program for this system"
[[ $libraries != *'not found'* ]] || fail "$program needs a library that is not installed: $libraries"
# The system's own bundle may include private authorities of this machine.
authorities=(/usr/share/ca-certificates/mozilla/*.crt)
[ -f "${authorities[0]}" ] || fail "the package ca-certificates is missing; buckets and webhooks need it"

mkdir -p "$out"/{etc/ssl/certs,lib64,usr/lib,usr/share/common-licenses,var/lib/latitude}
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

packages=()
while read -r library; do
    case $library in
        /lib64/ld-*) install -m 755 "$library" "$out/lib64/" ;;
        *) install -m 644 "$library" "$out/usr/lib/" ;;
    esac
    package=$(package_of "$library") || fail "$library belongs to no package, so its licence is unknown"
    packages+=("$package")
    install -D -m 644 "/usr/share/doc/${package%:*}/copyright" "$out/usr/share/doc/${package%:*}/copyright"
done < <(grep -o '/[^ ]*' <<< "$libraries")

# The copyright files refer to these texts.
install -m 644 /usr/share/common-licenses/* "$out/usr/share/common-licenses/"
{
    echo "The libraries in /usr/lib and /lib64 are unmodified files from these source packages of"
    sed -n 's/^PRETTY_NAME="\(.*\)"$/\1:/p' /etc/os-release
    echo
    dpkg-query --show --showformat '  ${source:Package}=${source:Version}\n' "${packages[@]}" | sort -u
    echo
    echo "Their licences, which include the GNU LGPL, are in /usr/share/doc/*/copyright. If you distribute this image,"
    echo "you must also offer those sources. \`apt-get source NAME=VERSION\` downloads them."
} > "$out/usr/share/doc/latitude/LIBRARIES"
