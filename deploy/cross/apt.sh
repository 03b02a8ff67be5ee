# shellcheck shell=bash
# Downloads Debian's packages for x86-64 and ARM into the working directory. It needs no root, and changes neither the
# system's packages nor its architectures.

# download PACKAGE...: the first call in a directory also downloads the lists of packages.
download() {
    local apt=(apt-get -qq -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD" -o "APT::Sandbox::User=$(id -un)"
        -o APT::Architectures::=amd64 -o APT::Architectures::=arm64)
    if [ ! -d lists ]; then
        mkdir -p lists/partial
        "${apt[@]}" update
    fi
    "${apt[@]}" download "$@"
}

# dependency FILE PATTERN: prints the dependency of a downloaded package that matches a regular expression.
dependency() {
    dpkg-deb --field "$1" Depends | grep -oE "$2"
}

# unpack DIR: extracts the files of all downloaded packages.
unpack() {
    local file
    for file in *.deb; do dpkg-deb --extract "$file" "$1"; done
}
