# shellcheck shell=bash
# The set-up of the scripts in this directory. Each shows a fault that is not fixed yet:
#
#     tests/known-faults/NAME.sh target/debug/latitude
#
# A script exits with 1 while its fault exists, and with 2 if its set-up fails. Delete it with the fix.

latitude=$(realpath "${1:?give the path of the program latitude}")
repository=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
export latitude repository
work=$(mktemp -d)
cd "$work" || exit 2

finish() {
    local running
    mapfile -t running < <(jobs -p)
    kill "${running[@]}" 2> /dev/null
    wait
    rm -rf "$work"
}
trap finish EXIT

# Repeats a command until it succeeds, for up to 30 s.
eventually() {
    local end=$((SECONDS + 30))
    until "$@" > /dev/null 2>&1; do
        ((SECONDS < end)) || { echo "the set-up failed: $*" >&2; exit 2; }
        sleep 0.2
    done
}

# Takes the right result and the observed one, and ends the script.
verdict() {
    printf 'expected: %s\ngot:      %s\n' "$1" "$2"
    [ "$1" = "$2" ]
    exit
}
